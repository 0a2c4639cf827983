"""Checks which sent files a directory has after the end of a task that is not restarted."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster
from support.programs import expect
from support.projects import project_cluster
from support.sent_project import Project, service, step
from support.waiting import wait_until

pytestmark = pytest.mark.docker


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


def test_a_failed_step_leaves_the_old_files_and_the_owners_of_an_earlier_step_return(project: Project) -> None:
    def define(last: str) -> None:
        project.define(web=service("./src:/src", pre_start=[step("chown -R 472 /src"), step(last)]))

    define("grep 1 /src/code")
    project.write("src/code", "1")
    project.apply()
    project.write("src/code", "2")
    project.write("src/new/added", "")
    expect(project.refusal(), "app-web-pre-start-2")
    assert project.inside("web", "ls /src; cat /src/code").split() == ["code", "1"]
    # The first step has not changed, so it does not run again.
    define("true")
    project.apply()
    assert project.inside("web", "cd /src; stat -c %u code new new/added; cat code").split() == ["472", "472", "472", "2"]


def test_a_server_with_a_route_keeps_its_files_when_it_fails(project: Project) -> None:
    script = "trap exit TERM; httpd -p 8080; until [ -e /src/crash ]; do sleep 0.1; done; exit 1"
    web = service("./src:/src", script=script, restart="no") | {"x-goat": {"routes": ["http://app.example.org=8080"]}}
    del web["network_mode"]
    project.define(web=web, reader=service("./src:/src:ro"))
    for code in "12":
        project.write("src/code", code)
        project.apply()
    project.inside("web", "echo own >>/src/code")
    (project.cluster.files("app__copy.src") / "crash").touch()
    wait_until("the server has failed", lambda: not project.cluster.running("app-web"))
    assert project.inside("reader", "cat /src/code") == "2own"


@pytest.mark.parametrize("mode", [0o755, 0o775])
def test_a_new_directory_keeps_the_setgid_bit_of_a_step(project: Project, mode: int) -> None:
    project.define(web=service("./src:/src", pre_start=[step("[ ! -d /src/new ] || chmod 2775 /src/new")]))
    project.write("src/code", "1")
    project.apply()
    project.write("src/new/added", "").parent.chmod(mode)
    project.apply()
    assert project.inside("web", "stat -c %a /src/new") == "2775"


def test_an_empty_directory_keeps_the_owner_that_a_step_gives_it(project: Project) -> None:
    project.write("data/.gitkeep", "")
    project.define(web=service("./data:/data", pre_start=[step("chown 472 /data; chmod 770 /data")]))
    project.apply()
    assert project.inside("web", "stat -c %u:%a /data; ls -A /data") == "472:770"


def test_a_conflict_stops_a_migration_before_it_replaces_a_file(project: Project) -> None:
    web = service("./src:/src", depends_on={"migrate": {"condition": "service_completed_successfully"}})
    project.define(web=web, migrate=service("./src:/src", script="echo ran >>/src/runs", restart="no"))
    project.write("src/orders", "1")
    project.apply()
    project.inside("web", "echo own >>/src/orders; ln /src/orders /src/link")
    project.write("src/orders", "2")
    expect(project.refusal(), "orders has changed in the project and in the task", "repeat the `apply`")
    assert project.inside("web", "cd /src; stat -c %h orders; cat orders runs").split() == ["2", "1own", "ran"]
    project.inside("web", "rm /src/orders")
    project.cluster.goatctl("service", "restart", "app-migrate", "--monitor", "0")
    project.apply()
    assert project.inside("web", "cat /src/runs /src/orders").split() == ["ran", "ran", "2"]


def start_conversion(project: Project) -> None:
    """Leaves a step running that has converted the program's rows into a new file of the project. Its second attempt does nothing."""
    project.write("src/code", "1")
    project.define(web=service("./src:/src", pre_start=[step("true")]))
    project.apply()
    project.write("src/users", "none")
    script = "cd /src; [ -e busy ] && exit; echo rows >users; touch busy; until [ -e go ]; do sleep 0.1; done"
    project.define(web=service("./src:/src", pre_start=[step(script)]))
    project.apply("--detach")
    wait_until("the step has converted the rows", (project.cluster.files("app__copy.src") / "busy").exists)


def test_the_import_of_an_export_during_a_step_has_the_work_of_that_step(project: Project, directory: Path) -> None:
    start_conversion(project)
    project.cluster.goatctl("volume", "export", "app__copy.src", directory / "src.tar")
    (project.cluster.files("app__copy.src") / "go").touch()
    project.apply()
    imported = project.cluster.attempt("volume", "import", "app__copy.src", directory / "src.tar", "--force", "--monitor", "0s")
    assert project.inside("web", "cat /src/users") == "rows"
    expect(imported.stderr, "were saved while a step or an update was changing them")


def test_apply_names_a_server_that_has_ended(project: Project) -> None:
    script = "trap exit TERM; until [ -e /src/end ]; do sleep 0.1; done"
    check = {"healthcheck": {"test": ["CMD", "sh", "-c", "true"], "interval": "0.2s"}}
    project.write("src/code", "1")
    project.define(web=service("./src:/src", script=script, restart="no") | check)
    assert "has ended" not in project.apply()
    (project.cluster.files("app__copy.src") / "end").touch()
    wait_until("the server has ended", lambda: not project.cluster.running("app-web"))
    expect(project.apply(), "app-web has ended", "`goatctl service restart app-web`")


@pytest.mark.parametrize(("journal", "expected"), [("commits", "code rows rows-wal"), ("", "code rows-wal")])
def test_a_rollback_does_not_part_a_database_from_its_journal(project: Project, journal: str, expected: str) -> None:
    project.define(web=service("./src:/src"))
    project.write("src/code", "1")
    project.apply()
    project.write("src/rows", "")
    project.apply()
    files = project.cluster.files("app__copy.src")
    (files / "rows").write_bytes(b"SQLite format 3\0")
    (files / "rows-wal").write_text(journal)
    project.change("rollback", "web")
    assert project.inside("web", "ls /src").split() == expected.split()
    project.apply()
    assert (files / "rows").read_bytes() == (b"SQLite format 3\0" if journal else b"")
