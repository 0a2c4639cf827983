"""Volumes of a project that several services, Compose or imports fill."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import SHELL, Cluster
from support.programs import expect, run
from support.projects import project_cluster
from support.sent_project import Project, service
from support.waiting import wait_until

pytestmark = pytest.mark.docker

WRITER = service("./src:/app")


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        yield cluster


@pytest.fixture
def project(shared_cluster: Cluster) -> Project:
    """Has a service that has received the file `code`."""
    shared_cluster.remove_services()
    shared_cluster.remove_volumes()
    project = Project(shared_cluster)
    project.write("src/code", "first")
    project.define(web=WRITER)
    project.apply()
    return project


def test_a_merge_leaves_the_mount_of_another_task_on_its_file(project: Project) -> None:
    project.write("own", "own")
    project.define(web=WRITER, other=service("./src:/app", "./own:/app/config"))
    project.apply()
    for content in ["default", "later"]:
        project.write("src/config", content)
        assert "warning" not in project.apply()
        assert [project.inside(name, "cat /app/config") for name in ["web", "other"]] == [content, "own"]


def test_a_rollback_leaves_the_directory_that_another_task_has_mounted(project: Project) -> None:
    project.write("src/static/style", "red")
    project.apply()
    project.define(web=WRITER, front=service("./src/static:/static:ro"))
    project.apply()
    project.change("rollback", "web")
    project.apply()
    assert project.inside("front", "cat /static/style") == "red"


def test_apply_brings_back_the_files_that_another_service_has_replaced(project: Project) -> None:
    project.write("src/code", "broken")
    project.define(queue=service("./src:/app:rw"))
    project.apply("--force")
    assert project.inside("web", "cat /app/code") == "broken"
    project.write("src/code", "first")
    project.define(web=WRITER)
    expect(project.apply("--prune"), "gets from src: code")
    assert project.inside("web", "cat /app/code") == "first"
    expect(project.apply(), "nothing to do")


def test_an_import_names_the_files_that_hide_those_of_the_project(project: Project) -> None:
    source = project.write("old/code", "imported").parent
    ended = project.cluster.attempt("volume", "import", "app__copy.src", source, "--force", "--monitor", "0")
    expect(ended.stderr, "had already: code")
    assert project.inside("web", "cat /app/code") == "imported"


def test_a_name_that_no_node_can_list_is_refused_before_a_task_stops(project: Project) -> None:
    project.write("src/caf\udce9", "")
    expect(project.refusal(), "not UTF-8")
    assert project.inside("web", "cat /app/code") == "first"


def test_the_plan_names_a_key_that_the_checkout_lacks(project: Project) -> None:
    project.define(web=WRITER, front=service("./certs:/certs:ro"))
    project.write("certs/README", "")
    key = project.write("certs/key.pem", "key")
    project.apply()
    key.unlink()
    expect(project.apply("--dry-run"), "this checkout lacks: key.pem")


@pytest.mark.parametrize(
    ("name", "inner", "warning"),
    [("renamed", [], "this checkout lacks: key.pem"), ("front", ["./src:/certs/src"], "this checkout lacks, if any")],
    ids=["rename", "inner-volume"],
)
def test_a_lost_key_gets_a_warning_also_in_a_changed_stack(project: Project, name: str, inner: list[str], warning: str) -> None:
    front = service("./certs:/certs:ro", *inner)
    project.define(web=WRITER, front=front)
    project.write("certs/README", "")
    key = project.write("certs/key.pem", "key")
    project.apply()
    key.unlink()
    project.define(web=WRITER, **{name: front})
    expect(project.apply("--dry-run", "--prune"), warning)


@pytest.mark.parametrize(("path", "target"), [("html", "/www"), ("html/page", "/www/page"), ("conf", "/conf")])
def test_a_file_that_becomes_private_gets_a_warning(project: Project, path: str, target: str) -> None:
    project.define(web=WRITER, front=service("./html:/www:ro", "./conf:/conf:ro", user="101"))
    for file in [project.write("html/page", "page"), project.write("conf", "conf")]:
        file.chmod(0o644)
        file.parent.chmod(0o755)
    assert "may lose its access" not in project.apply()
    changed = project.directory / path
    changed.chmod(changed.stat().st_mode & ~0o027)
    expect(project.apply("--dry-run"), f"app-front may lose its access to {target},")


def test_a_deployer_is_warned_of_what_it_cannot_see(project: Project) -> None:
    project.define(web=WRITER, front=service("./certs:/certs:ro"))
    project.write("certs/README", "")
    key = project.write("certs/key.pem", "key")
    project.apply()
    key.unlink()
    project.write("src/code", "second")
    ended = project.cluster.attempt(*project.cluster.issue_client("blind", "--role", "deployer", "--stack", "app"), *project.words())
    assert ended.returncode == 0, ended.stderr
    expect(ended.stderr, "this checkout lacks, if any")
    expect(ended.stderr, ".goat-kept of the volume app__copy.src")


def test_a_rollback_names_the_data_that_it_sets_aside(project: Project) -> None:
    project.write("src/orders", "")
    project.apply()
    project.inside("web", "echo row >>/app/orders")
    expect(project.cluster.attempt("service", "rollback", "app-web", "--monitor", "0").stderr, "/app/.goat-kept/")


@pytest.mark.parametrize(("name", "source"), [("app", "app_rows"), ("earlier", "earlier_rows"), ("earlier", "named"), ("app", "path")])
def test_a_task_waits_until_compose_has_left_its_data(project: Project, name: str, source: str) -> None:
    cluster = project.cluster
    labels = {"com.docker.compose.project": name, "com.docker.compose.service": "db", "com.docker.compose.container-number": "1"}
    content = {"services": {"db": service("rows:/data")}, "volumes": {"rows": {"name": source}}}
    if source == "named":
        cluster.docker("w1", "/volumes/create", "--json", json.dumps({"Name": source, "Labels": {"com.docker.compose.project": name}}))
    elif source == "path":
        source = f"{cluster.root}/rows/"
        placed = {"placement": {"constraints": ["node.hostname == w1"]}}
        content = {"services": {"db": {**service(f"{source}:/data"), "deploy": placed}}}
    former = {"Image": SHELL, "Cmd": ["sleep", "600"], "Labels": labels, "HostConfig": {"Binds": [f"{source}:/data"]}}
    cluster.docker("w1", "/containers/create?name=app-db-1", "--json", json.dumps(former))
    cluster.docker("w1", "/containers/app-db-1/start", "-X", "POST")
    project.write("compose.yaml", json.dumps(content))
    project.apply("--detach")
    wait_until("the task names its rival", lambda: "of Compose still writes" in str(cluster.read("service", "ps", "app-db")))
    assert cluster.running("app-db") == []
    cluster.docker("w1", "/containers/app-db-1?force=1", "-X", "DELETE")
    wait_until("the task starts", lambda: cluster.running("app-db"))


def test_a_file_that_cannot_be_written_restarts_nothing_until_it_is_forced(project: Project) -> None:
    project.write("own", "own")
    project.define(web=WRITER, other=service("./src:/app", "./own:/app/code"))
    project.apply()
    (project.directory / "src/code").unlink()
    (project.directory / "src/code").symlink_to("elsewhere")
    expect(project.apply(), "has not received /app/code")
    expect(project.apply(), "has not received /app/code", "nothing to do")
    project.cluster.goatctl("service", "rm", "app-other")
    project.define(web=WRITER)
    project.apply("--force")
    assert project.inside("web", "readlink /app/code") == "elsewhere"


def test_the_next_apply_names_what_an_unwatched_merge_has_set_aside(project: Project) -> None:
    project.inside("web", "echo own >/app/code")
    project.cluster.goatctl("service", "scale", "app-web", 0)
    project.write("src/code", "second")
    project.apply()
    project.cluster.goatctl("service", "scale", "app-web", 1, "--detach")
    wait_until("the task runs", lambda: project.cluster.running("app-web"))
    expect(project.apply(), "/app/.goat-kept/")
    project.inside("web", "rm -r /app/.goat-kept")
    assert "goat-kept" not in project.apply()


def test_apply_says_what_a_change_means_for_the_backups(project: Project) -> None:
    backup = {"store": str(project.directory / "store"), "password_secret": "app-password", "dump": "cat /data/rows"}
    top = {"volumes": {"rows": {"x-goat": {"backup": backup}}}, "secrets": {"password": {"file": "password"}}}
    services = {name: service("rows:/data", restart="always") for name in ["db", "queue"]}
    project.write("compose.yaml", json.dumps({"services": services, **top}))
    project.write("password", "first")
    expect(project.apply(), "several services write it")
    project.write("password", "second")
    expect(project.refusal(), "only that opens the store")


def test_imported_files_stay_although_the_project_has_gone_back_to_earlier_ones(project: Project, directory: Path) -> None:
    photo = project.write("src/photo", "photo")
    project.apply()
    project.cluster.goatctl("volume", "export", "app__copy.src", directory / "saved.tar")
    photo.unlink()
    project.apply()
    project.cluster.goatctl("volume", "import", "app__copy.src", directory / "saved.tar", "--force", "--monitor", "0")
    assert project.inside("web", "cat /app/photo") == "photo"


def test_an_export_and_an_import_name_the_volume_that_is_mounted_inside(project: Project, directory: Path) -> None:
    project.define(web=service("./src:/app", "./uploads:/app/uploads"))
    project.apply("--force")
    for verb, options in [("export", []), ("import", ["--force", "--monitor", "0"])]:
        ended = project.cluster.attempt("volume", verb, "app__copy.src", directory / "saved.tar", *options)
        assert ended.returncode == 0, ended.stderr
        expect(ended.stderr, 'app__data.uploads at "/app/uploads"')


@pytest.mark.requires("git")
def test_the_journal_of_a_local_database_stays_on_the_laptop(project: Project) -> None:
    project.write(".gitignore", "db.sqlite3")
    run("git", "init", "-q", project.directory.parent)
    project.inside("web", "echo rows >/app/db.sqlite3")
    for name in ("code", "db.sqlite3", "db.sqlite3-wal", "db.sqlite3-shm"):
        project.write(f"src/{name}", "local\n")
    output = project.apply()
    assert project.inside("web", "cat /app/code; ls /app").split() == ["local", "code", "db.sqlite3"]
    expect(output, "db.sqlite3-wal")
    (project.directory / "src/db.sqlite3").unlink()
    (project.directory / "src/db.sqlite3-wal").write_bytes(b"\x37\x7f\x06\x82pages")
    expect(project.refusal(), "db.sqlite3-wal", "a database cannot be sent")


def test_a_file_can_take_the_place_of_a_directory_that_was_mounted_inside_a_volume(project: Project) -> None:
    project.define(web=service("./src:/app", "./env:/app/env:ro"))
    project.apply("--force")
    project.write("env", "A=1")
    project.apply("--force")
    assert project.inside("web", "cat /app/env") == "A=1"
    project.change("rollback", "web")
    project.inside("web", "test -d /app/env")


def test_a_read_only_mount_over_its_own_directory_has_the_files_and_their_changes(project: Project) -> None:
    project.define(web=service("./src:/app", "./src/config:/app/config:ro"))
    for content in ["first", "later"]:
        project.write("src/config/settings", content)
        project.apply()
        assert project.inside("web", "cat /app/config/settings") == content


def test_a_mounted_file_can_move_into_a_directory_of_its_name_and_back(project: Project) -> None:
    project.write("settings", "rows")
    for target in ["/app/config", "/app/config/main", "/app/config"]:
        project.define(web=service("./src:/app", f"./settings:{target}:ro"))
        project.apply()
        assert project.inside("web", f"cat {target}") == "rows"


def test_a_reader_can_mount_a_file_that_its_volume_lacks(project: Project) -> None:
    project.write("env", "A=1")
    project.define(web=WRITER, front=service("./src:/app:ro", "./env:/app/env:ro"))
    project.apply()
    assert project.inside("front", "cat /app/env /app/code") == "A=1first"


def test_a_tmpfs_with_options_gets_its_mount_point_and_keeps_it_in_a_rollback(project: Project) -> None:
    project.write("www/index", "1")
    reader = service("./www:/www:ro", tmpfs=["/www/cache:uid=33"])
    project.define(web=WRITER, reader=reader)
    project.apply()
    project.write("src/cache/.keep", "")
    other = service("./src:/src:ro", tmpfs=["/src/cache:uid=33"], depends_on=["web"])
    project.define(web=WRITER, reader=reader, other=other)
    project.apply()
    project.inside("other", "echo own >/src/cache/file")
    project.change("rollback", "web")
    assert project.inside("other", "cat /src/cache/file") == "own"
