"""A restore or an import on another node spares the tasks and keeps the rights as one in place does."""

import os
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster, docker_cluster
from support.programs import expect
from support.restic import PASSWORD
from support.sample_data import other_than

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic")]

USER = 999


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with docker_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        cluster.goatctl("config", "create", "settings", "-", stdin="text")
        cluster.add_image_with_volumes("with-keys:1", "/keys")
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    shared_cluster.remove_services()
    shared_cluster.goatctl("volume", "backup", "data", "--forget")
    shared_cluster.remove_volumes()
    return shared_cluster


def elsewhere(cluster: Cluster) -> list[object]:
    return ["--force", "--monitor", "0", "--to", other_than(cluster.node_of("data"))]


def archive_without_root(directory: Path) -> Path:
    (directory / "db").write_text("imported")
    os.chown(directory / "db", USER, USER)
    with tarfile.open(directory / "files.tar", "w") as tar:
        tar.add(directory / "db", "db")
    return directory / "files.tar"


def test_the_files_in_the_volume_of_an_image_are_not_given_up(cluster: Cluster, directory: Path) -> None:
    idle = ["with-keys:1", "--", "sleep", 9999]
    cluster.goatctl("service", "create", "--name", "db", "--monitor", "0", "--stop-grace", "0s", "--mount", "data:/data", *idle)
    cluster.goatctl("exec", "db.1", "sh", "-c", "echo rows >/data/db; echo value >/keys/key")
    cluster.goatctl("volume", "backup", "data", "--pause", "--store", directory / "store", "--password-secret", "password")
    for command in (["restore", "data"], ["import", "data", archive_without_root(directory)]):
        expect(cluster.refusal("volume", *command, *elsewhere(cluster)), 'keeps files in "/keys"')
    assert cluster.goatctl("exec", "db.1", "cat", "/keys/key") == "value\n"


def test_files_in_the_way_of_a_mount_stop_no_task(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--config", "source=settings,target=/data/app.conf")
    (task,) = cluster.running("db")
    (directory / "app.conf").mkdir()
    expect(cluster.refusal("volume", "import", "data", directory, *elsewhere(cluster)), "app.conf is a directory in the new files")
    assert [it["id"] for it in cluster.running("db")] == [task["id"]]


def test_the_volume_keeps_its_owner(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--user", USER)
    os.chown(cluster.files("data"), USER, USER)
    cluster.goatctl("volume", "import", "data", archive_without_root(directory), *elsewhere(cluster))
    assert cluster.goatctl("exec", "db.1", "sh", "-c", "cp /data/db /data/new && cat /data/new") == "imported"


def test_a_new_volume_of_root_with_the_files_of_a_user_gets_a_warning(cluster: Cluster, directory: Path) -> None:
    imported = cluster.attempt("volume", "import", "data", archive_without_root(directory), "--to", "w1")
    assert imported.returncode == 0, imported.stderr
    expect(imported.stderr, f"--owner {USER}:{USER}")


@pytest.mark.full
def test_a_node_that_the_target_cannot_reach_holds_up_no_import(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    source = cluster.node_of("data")
    cluster.testcluster("cut", source, other_than(source))
    try:
        imported = cluster.attempt("volume", "import", "data", archive_without_root(directory), *elsewhere(cluster))
    finally:
        cluster.testcluster("heal")
    assert imported.returncode == 0, imported.stderr
    expect(imported.stderr, "the node that has data could not tell")
    assert cluster.node_of("data") == other_than(source)
    assert cluster.goatctl("exec", "db.1", "cat", "/data/db") == "imported"


@pytest.mark.full
def test_the_directories_that_an_archive_lacks_hide_no_warning(cluster: Cluster, directory: Path) -> None:
    with tarfile.open(archive_without_root(directory), "a") as tar:
        tar.add(directory / "db", "base/1/table")
    imported = cluster.attempt("volume", "import", "data", directory / "files.tar", "--to", "w1")
    assert imported.returncode == 0, imported.stderr
    expect(imported.stderr, f"--owner {USER}:{USER}")
