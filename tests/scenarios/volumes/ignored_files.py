"""What git ignores in a writable directory of a project fills a new volume, and never enters one in use."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster
from support.programs import expect, run
from support.projects import project_cluster
from support.sent_project import Project, service

pytestmark = [pytest.mark.docker, pytest.mark.requires("git")]


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        yield cluster


@pytest.fixture
def project(shared_cluster: Cluster) -> Project:
    """An empty project for the shared cluster, which is whole and has no services or volumes."""
    shared_cluster.repair()
    shared_cluster.remove_services()
    shared_cluster.remove_volumes()
    return Project(shared_cluster)


def test_files_of_a_local_run_stay_out_of_the_volume(project: Project) -> None:
    project.define(db=service("./data:/data"))
    project.write("data/README", "one")
    project.write(".gitignore", "*.log")
    run("git", "init", "-q", project.directory.parent)
    project.apply()
    project.inside("db", "echo live >/data/1.log")
    project.write("data/1.log", "local")
    project.write("data/2.log", "local")
    for path in [project.directory, *project.directory.glob("data/**/*"), project.directory / "data"]:
        os.chown(path, 1001, 1001)
    expect(project.apply(), "nothing to do")
    project.write("data/README", "two")
    expect(project.apply(), "gets from data: README\n", "not sent: data/1.log, data/2.log")
    assert project.inside("db", "cat /data/*; stat -c %u /data") == "live\ntwo0"
    (project.directory.parent / ".git/config").write_text("[damaged")
    expect(project.refusal(), "data/1.log may be a file of a local run", 'send_ignored: ["./data"]')


def write_ignored_data(project: Project, *names: str) -> None:
    project.write(".gitignore", "data/")
    run("git", "init", "-q", project.directory.parent)
    for name in names:
        project.write(f"data/{name}", "first")


@pytest.mark.parametrize("names", [["app.db"], []])
def test_an_import_gets_no_files_of_an_ignored_directory(project: Project, names: list[str]) -> None:
    project.define(db=service("./data:/data"))
    write_ignored_data(project, "app.db", "app.db-wal")
    project.apply()
    clean = project.directory / "clean"
    clean.mkdir()
    for name in names:
        (clean / name).write_text("newer")
    project.cluster.goatctl("volume", "import", "app__copy.data", clean, "--force", "--monitor", "0")
    assert project.inside("db", "ls /data").split() == names


def test_a_directory_that_git_ignores_later_sends_no_earlier_files(project: Project) -> None:
    project.define(db=service("./data:/data"))
    project.write("data/rows", "first")
    project.apply()
    project.inside("db", "echo live >/data/rows")
    project.write("data/rows", "local")
    expect(project.refusal(), "has changed in the project and in the task")
    write_ignored_data(project)
    expect(project.apply(), "git ignores data")
    expect(project.apply(), "nothing to do")
    assert project.inside("db", "cat /data/rows") == "live"
    project.cluster.goatctl("volume", "import", "app__copy.data", project.write("clean/other", "").parent, "--force", "--monitor", "0")
    assert project.inside("db", "ls /data") == "other"


@pytest.mark.parametrize(("ignored", "left"), [("data/", [".goat-files"]), ("*.db", [])])
def test_an_import_empties_a_volume_after_another_import(project: Project, ignored: str, left: list[str]) -> None:
    project.define(db=service("./data:/data"))
    write_ignored_data(project, "app.db")
    project.write(".gitignore", ignored)
    project.apply()
    project.write("full/app.db", "newer")
    (project.directory / "empty").mkdir()
    for source in ("full", "empty"):
        words = ["volume", "import", "app__copy.data", project.directory / source, "--force", "--monitor", "0"]
        project.cluster.goatctl(*words)
    assert project.inside("db", "ls -A /data").split() == left


@pytest.mark.parametrize("way", ["import", pytest.param("restore", marks=pytest.mark.requires("restic"))])
def test_the_data_of_an_earlier_first_fill_gets_no_files_of_a_later_one(project: Project, way: str) -> None:
    cluster, volume = project.cluster, "app__copy.data"
    saved = cluster.root / f"first-fill-{way}.tar"
    project.define(db=service("./data:/data"))
    write_ignored_data(project, "db")
    project.apply()
    project.inside("db", "echo rows >/data/db")
    store = ["--store", str(saved.with_suffix("")), "--password-secret", "first-fill"]
    if way == "import":
        cluster.goatctl("volume", "export", volume, saved)
    else:
        cluster.goatctl("secret", "create", "first-fill", "-", stdin="password")
        cluster.goatctl("volume", "backup", volume, "--stop", *store, "--monitor", "0")
    cluster.remove_services()
    cluster.remove_volumes()
    project.write("data/wal", "local")
    project.apply()
    cluster.goatctl("volume", way, volume, *([str(saved)] if way == "import" else store), "--force", "--monitor", "0")
    assert project.inside("db", "ls /data; cat /data/db").split() == ["db", "rows"]


def test_an_inner_mount_of_an_ignored_directory_names_the_import_that_fills_it(project: Project) -> None:
    project.define(web=service("./data:/data"), db=service("./data/db:/db"))
    write_ignored_data(project, "db/rows")
    output = project.apply()
    (volume,) = (row["name"] for row in project.cluster.read("volume", "ls"))
    expect(output, "starts empty", f"volume import {volume} data`, which needs --force")
    project.cluster.goatctl("volume", "import", volume, project.directory / "data", "--force", "--monitor", "0")
    assert project.inside("db", "cat /db/rows") == project.inside("web", "cat /data/db/rows") == "first"
    expect(project.apply(), "nothing to do")


def test_the_files_of_an_ignored_directory_follow_its_owner(project: Project) -> None:
    project.define(db=service("./data:/data"))
    write_ignored_data(project, "db/rows", "journal")
    project.apply()
    project.inside("db", "echo live >/data/db/rows; rm /data/journal")
    listing = "cd /data; stat -c %u . db db/rows; cat db/rows; ls"
    run("chown", "-R", "472:472", project.directory / "data")
    project.apply()
    assert project.inside("db", listing).split() == ["472", "472", "472", "live", "db"]
    project.change("rollback", "db")
    assert project.inside("db", listing).split() == ["0", "0", "0", "live", "db"]


def test_a_new_or_renamed_writer_brings_no_local_files_while_git_fails(project: Project) -> None:
    db = service("./data:/data")
    project.define(db=db)
    project.write("data/README", "one")
    run("git", "init", "-q", project.directory.parent)
    project.apply()
    project.write("data/1.log", "local")
    (project.directory.parent / ".git/config").write_text("[damaged")
    for services in ({"admin": db, "db": db}, {"store": db}):
        project.define(**services)
        expect(project.refusal("--prune"), "data/1.log may be a file of a local run")
    project.cluster.remove_services()
    expect(project.refusal(), "data/1.log may be a file of a local run")


def test_a_changed_file_of_an_ignored_directory_stays_out_while_git_fails(project: Project) -> None:
    project.define(db=service("./data:/data"))
    write_ignored_data(project, "rows")
    project.apply()
    project.write("data/rows", "local")
    (project.directory.parent / ".git/config").write_text("[damaged")
    expect(project.refusal(), "data/rows may be a file of a local run")
    assert project.inside("db", "cat /data/rows") == "first"


def test_the_rewritten_log_of_a_local_redis_stays_out_of_the_volume(project: Project) -> None:
    manifest = "appendonlydir/appendonly.aof.manifest"
    project.define(db=service("./data:/data"))
    project.write(f"data/{manifest}", "first parts")
    project.apply()
    project.write("data/README", "other files may change")
    project.apply()
    project.write(f"data/{manifest}", "later parts")
    expect(project.refusal(), "belongs to the log of a local Redis", "let git ignore data")
    assert project.inside("db", f"cat /data/{manifest}") == "first parts"


@pytest.mark.parametrize("mount", ["./www:/www", "./www:/www:ro", "./www/logo.png:/www/logo.png:ro"])
def test_a_pointer_of_git_lfs_does_not_replace_the_real_file(project: Project, mount: str) -> None:
    pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'4d' * 32}\nsize 7\n"
    project.define(web=service(mount))
    project.write("www/logo.png", "picture")
    project.apply()
    project.write("www/logo.png", pointer)
    expect(project.refusal(), "www/logo.png is only a pointer of Git LFS", "git lfs pull")
    assert project.inside("web", "cat /www/logo.png") == "picture"
    project.apply("--force")
    # A project that has never needed the real file goes on working.
    project.write("www/logo.png", pointer.replace("4d", "5e"))
    expect(project.apply(), "is sent as that")
