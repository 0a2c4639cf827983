"""Data that passes for a volume's own: an earlier copy, an import, another volume at its path. Its backups displace no good one."""

import io
import json
import mmap
import os
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import WORKERS, Cluster
from support.programs import environment_with, expect
from support.projects import IDLE, Project, project_cluster, service
from support.restic import PASSWORD, restic
from support.terminal import on_terminal
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic")]

NOW = ["--monitor", "0"]
DUMP = ["--dump", "cat /data/db", "--load", "sh -c 'cat >/data/db'", "--keep-last", "1"]
VOLUMES = {"data": {"name": "data"}, "new": {"name": "new"}}


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    return shared_cluster.reset()


@pytest.fixture
def project(cluster: Cluster, directory: Path) -> Project:
    return Project(cluster, directory / "shop", "shop")


def deploy(project: Project, db: dict[str, object], rows: str) -> None:
    project.write({"db": db}, volumes=VOLUMES)
    project.apply("--force")
    project.inside("db", f"echo -n {rows} >/data/db")


def backup(store: Path, *options: str) -> list[object]:
    return ["volume", "backup", "data", "--store", store, "--password-secret", "password", *NOW, *options]


def dumps(store: Path) -> list[str]:
    return [restic(store, "dump", snapshot["id"], "dump") for snapshot in json.loads(restic(store, "snapshots", "--json"))]


def other_node(cluster: Cluster) -> str:
    return next(worker for worker in WORKERS if worker != cluster.node_of("data"))


def test_an_earlier_copy_displaces_no_backup_of_the_newer_data(cluster: Cluster, project: Project, directory: Path) -> None:
    store = directory / "store"
    deploy(project, service("data:/data"), "old")
    target = other_node(cluster)
    cluster.goatctl("volume", "move", "data", "--to", target, *NOW)
    project.inside("db", "echo -n new >/data/db")
    cluster.goatctl(*backup(store, *DUMP))
    cluster.remove_services()
    cluster.goatctl("volume", "rm", "data", "--node", target)
    expect(project.apply(), "data has only earlier copies")
    expect(cluster.refusal(*backup(directory / "other-store")), "--confirm")
    cluster.goatctl(*backup(directory / "other-store", "--schedule", "0 3 29 2 *"))
    expect(cluster.refusal("volume", "backup", "data"), "--confirm")
    cluster.goatctl("volume", "backup", "data", "--forget")
    expect(cluster.refusal(*backup(store, *DUMP)), "--confirm")
    cluster.goatctl(*backup(store, *DUMP, "--confirm"))
    assert dumps(store) == ["new", "old"]


def test_imported_files_are_saved_only_after_a_confirmation(cluster: Cluster, project: Project, directory: Path) -> None:
    deploy(project, service("data:/data"), "rows")
    cluster.goatctl(*backup(directory / "store", *DUMP))
    project.put("wrong/db", "none")
    expect(cluster.attempt("volume", "import", "data", project.directory / "wrong", "--force", *NOW).stderr, "--confirm")
    expect(cluster.refusal("volume", "backup", "data"), "--confirm")


def test_a_dump_is_not_filed_under_the_volume_that_its_program_has_left(cluster: Cluster, project: Project, directory: Path) -> None:
    deploy(project, service("data:/data"), "rows")
    cluster.goatctl(*backup(directory / "store", *DUMP))
    deploy(project, service("new:/data", "data:/old:ro"), "none")
    expect(cluster.refusal("volume", "backup", "data"), 'has "new" at "/data"')
    cluster.goatctl("volume", "restore", "data", "--as", "new", "--load", "sh -c 'cat >/data/db'", "--force", *NOW)
    assert project.inside("db", "cat /data/db") == "rows"


def test_a_step_prepares_an_emptied_volume_on_request(cluster: Cluster, project: Project, directory: Path) -> None:
    step = {"command": ["touch", "/data/prepared"]}
    deploy(project, service("data:/data", script=f"[ -e /data/prepared ] || exit 1; {IDLE}", pre_start=[step]), "rows")
    (directory / "empty").mkdir()
    cluster.goatctl("service", "scale", "shop-db", 0, *NOW)
    remedy = "service restart shop-db-pre-start-1"
    expect(cluster.attempt("volume", "import", "data", directory / "empty", "--force", *NOW).stderr, f"`goatctl {remedy}`")
    assert list(cluster.files("data").iterdir()) == []
    cluster.goatctl(*remedy.split(), *NOW)
    wait_until("the step has run", (cluster.files("data") / "prepared").exists)
    cluster.goatctl("service", "scale", "shop-db", 1, *NOW)
    assert project.inside("db", "ls /data") == "prepared"


def test_a_restore_names_the_step_that_its_files_may_lack(cluster: Cluster, project: Project, directory: Path) -> None:
    deploy(project, service("data:/data"), "rows")
    cluster.goatctl(*backup(directory / "store", "--pause"))
    deploy(project, service("data:/data", pre_start=[{"command": ["touch", "/data/migrated"]}]), "rows")
    remedy = "service restart shop-db-pre-start-1"
    expect(cluster.attempt("volume", "restore", "data", "--force", *NOW).stderr, f"`goatctl {remedy}`")
    assert project.inside("db", "ls /data") == "db"
    cluster.goatctl(*remedy.split(), *NOW)
    wait_until("the step has run", lambda: "migrated" in project.inside("db", "ls /data"))


def test_a_step_that_runs_during_a_restore_is_named_by_both_commands(cluster: Cluster, project: Project, directory: Path) -> None:
    deploy(project, service("data:/data"), "rows")
    load = "sh -c 'touch /data/waits; until [ -e /data/go ]; do sleep 0.1; done; cat >/data/db'"
    cluster.goatctl(*backup(directory / "store", "--dump", "cat /data/db", "--load", load))
    with cluster.in_background("volume", "restore", "data", "--force", *NOW, log=directory / "restore.log") as restore:
        wait_until("the load has begun", (cluster.files("data") / "waits").exists)
        project.write({"db": service("data:/data"), "web": service(pre_start=[{"command": ["true"]}])}, volumes=VOLUMES)
        expect(project.apply(), "the load of data has not ended")
        project.inside("db", "touch /data/go")
        assert restore.wait(60) == 0
    expect((directory / "restore.log").read_text(), "shop-web-pre-start-1 has completed during the load")


@pytest.mark.parametrize("is_renamed", [True, False], ids=["rename", "stack rm"])
def test_a_removal_names_the_load_that_it_breaks_off(cluster: Cluster, project: Project, directory: Path, is_renamed: bool) -> None:
    deploy(project, service("data:/data"), "rows")
    cluster.goatctl(*backup(directory / "store", "--dump", "cat /data/db", "--load", "sh -c 'touch /data/waits; sleep 600'"))
    cluster.goatctl("volume", "restore", "data", "--force", "--detach")
    wait_until("the load has begun", (cluster.files("data") / "waits").exists)
    project.write({"postgres": service("data:/data")}, volumes=VOLUMES)
    said = project.apply("--prune") if is_renamed else cluster.attempt("stack", "rm", "shop").stderr
    expect(said, "the load of data has not ended, and the removal of shop-db can break it off")
    wait_until("the load has failed", lambda: cluster.read("volume", "transfers")[-1]["phase"] == "failed")
    expect(project.apply(), "data does not have the data of its backups")


@pytest.mark.parametrize(("method", "at_risk"), [(DUMP, "shop-web"), (["--pause"], "shop-db, shop-web")], ids=["dump", "files"])
def test_a_restore_names_the_services_that_a_paused_update_has_not_reached(
    cluster: Cluster, project: Project, directory: Path, method: list[str], at_risk: str
) -> None:
    deploy(project, service("data:/data"), "rows")
    cluster.goatctl(*backup(directory / "store", *method))
    start_first = {"update_config": {"order": "start-first", "monitor": "1s"}}
    project.write({"db": service("data:/data"), "web": service(deploy=start_first)}, volumes=VOLUMES)
    project.apply()
    project.write({"db": service("data:/data"), "web": service(script="exit 1", deploy=start_first)}, volumes=VOLUMES)
    expect(project.refusal(), "was paused")
    assert on_terminal(cluster, "n", "volume", "restore", "data", "--force", *NOW) == 1
    assert max(cluster.read("volume", "transfers"), key=lambda it: it["started_at"])["kind"] == "backup"
    expect(cluster.attempt("volume", "restore", "data", "--force", *NOW).stderr, f"shop-web has not ended, so {at_risk} may use")


def test_the_manual_leads_back_from_a_release_that_migrates_at_its_start(cluster: Cluster, project: Project, directory: Path) -> None:
    earlier = service("data:/data", script=f"[ -e /data/migrated ] && exit 1; {IDLE}")
    earlier["deploy"]["update_config"]["monitor"] = "2s"
    deploy(project, earlier, "rows")
    cluster.goatctl(*backup(directory / "store", "--pause"))
    deploy(project, service("data:/data", script=f"touch /data/migrated; {IDLE}"), "later")
    project.write({"db": earlier}, volumes=VOLUMES)
    expect(project.refusal(), "was paused")
    cluster.goatctl("service", "scale", "shop-db", 0, *NOW)
    expect(cluster.attempt("volume", "restore", "data", "--force", *NOW).stderr, "has not ended; before you scale up")
    expect(project.apply(), "`goatctl service resume shop-db`")
    cluster.goatctl("service", "resume", "shop-db", *NOW)
    assert "warning" not in cluster.attempt("service", "scale", "shop-db", 1, *NOW).stderr
    assert project.inside("db", "ls /data; cat /data/db").split() == ["db", "rows"]


def test_a_scale_up_names_the_release_that_a_paused_update_starts(cluster: Cluster, project: Project) -> None:
    deploy(project, service("data:/data"), "rows")
    project.write({"db": service("data:/data", script="exit 1", deploy={"update_config": {"monitor": "2s"}})}, volumes=VOLUMES)
    expect(project.refusal(), "was paused")
    cluster.goatctl("service", "scale", "shop-db", 0, *NOW)
    assert on_terminal(cluster, "n", "service", "scale", "shop-db", 1, *NOW) == 1
    # A service that has replicas gets no warning, so this also shows that the answer has kept it at 0.
    expect(cluster.attempt("service", "scale", "shop-db", 1, *NOW).stderr, "get the release from before it")
    assert project.inside("db", "cat /data/db") == "rows"


def test_no_import_goes_into_a_local_twin_of_a_volume_on_a_server(cluster: Cluster, directory: Path) -> None:
    mount = "type=volume,source=data,target=/data,volume-opt=type=nfs,volume-opt=device=:/export"
    cluster.create_container_service("db", ":", "--mount", mount, "--replicas", 0)
    expect(cluster.refusal("volume", "import", "data", directory, "--force"), "db mounts data from a server")


def test_the_last_copy_is_named_and_not_removed_unasked(cluster: Cluster, project: Project) -> None:
    deploy(project, service("data:/data"), "rows")
    source = cluster.node_of("data")
    target = other_node(cluster)
    cluster.goatctl("volume", "move", "data", "--to", target, *NOW)
    cluster.testcluster("kill", target, "--with-tasks")
    wait_until("status names the copy", lambda: f"the earlier copy on {source}" in cluster.goatctl("status"))
    expect(cluster.refusal("volume", "rm", "data", "--node", source), "may be the last one")
    cluster.goatctl("volume", "prune", "--force")
    cluster.goatctl("service", "rm", "shop-db", "--detach")
    wait_until("prune names the copy", lambda: "may be the last one" in cluster.attempt("volume", "prune", "--force").stderr)
    assert (cluster.files("data", source) / "db").read_text() == "rows"
    cluster.goatctl("volume", "rm", "data", "--node", source, "--force")


def test_files_for_a_volume_with_a_node_in_its_name_go_to_that_node(cluster: Cluster, directory: Path) -> None:
    (directory / "db").write_text("rows")
    cluster.create_container_service("db", ":", "--replicas", 0, "--mount", "data-{{.Node.Hostname}}:/data")
    for worker in WORKERS:
        cluster.goatctl("volume", "import", f"data-{worker}", directory, *NOW)
        assert cluster.node_of(f"data-{worker}") == worker
    expect(cluster.attempt("volume", "import", "data-w4", directory, *NOW).stderr, "data-w4 has another node than")


def test_a_schedule_that_returns_names_the_method_of_a_backup_by_hand(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", "echo rows >/data/db", "--mount", "data:/data")
    store, yearly = directory / "store", ["--schedule", "0 3 1 1 *"]
    cluster.goatctl(*backup(store, *DUMP, *yearly, "--time-zone", "Europe/Berlin"))
    expect(cluster.attempt(*backup(store, "--schedule", "")).stderr, "--time-zone Europe/Berlin again")
    by_hand = cluster.attempt(*backup(store, "--dump", "echo part")).stderr
    expect(by_hand, "is now the stored one", "the earlier one was --dump 'cat /data/db' --load ")
    expect(cluster.attempt(*backup(store, *yearly)).stderr, "the schedule takes the stored method, --dump 'echo part'")


def test_a_schedule_for_another_store_does_not_make_emptied_data_good(cluster: Cluster, project: Project, directory: Path) -> None:
    never = ["--schedule", "0 3 29 2 *"]
    deploy(project, service("data:/data"), "many-rows")
    cluster.goatctl(*backup(directory / "first", *DUMP))
    project.inside("db", "echo >/data/db")
    cluster.goatctl("volume", "backup", "data")
    cluster.goatctl(*backup(directory / "second", *never))
    expect(cluster.goatctl("status"), "the last backup of data has 1 B")
    expect(cluster.refusal("volume", "backup", "data"), "the last backup of data has 1 B")
    cluster.goatctl("volume", "backup", "data", "--confirm")
    saved = cluster.read("volume", "backups")
    for store in ("mistyped", "second"):
        cluster.goatctl(*backup(directory / store, *never))
    assert cluster.read("volume", "backups") == saved
    cluster.goatctl(*backup(directory / "third", *never))
    cluster.remove_services()
    cluster.remove_volumes()
    deploy(project, service("data:/data"), "none")
    expect(cluster.refusal("volume", "backup", "data"), "as after an empty start")


def test_a_load_names_the_migration_that_does_not_mount_the_volume(cluster: Cluster, project: Project, directory: Path) -> None:
    project.write({"db": service("data:/data"), "web": service(pre_start=[{"command": ["true"]}])}, volumes=VOLUMES)
    project.apply()
    project.inside("db", "echo rows >/data/db")
    cluster.goatctl(*backup(directory / "store", *DUMP))
    expect(cluster.attempt("volume", "restore", "data", "--force", *NOW).stderr, "`goatctl service restart shop-web-pre-start-1`")


def test_a_failed_step_shows_its_output(project: Project) -> None:
    project.write({"web": service(pre_start=[{"command": ["sh", "-c", "echo no such column; exit 1"]}])})
    expect(project.refusal(), "has not completed", "| no such column")


def test_a_new_subpath_has_the_owner_of_its_volume(cluster: Cluster, directory: Path) -> None:
    cluster.goatctl("volume", "import", "data", directory, "--owner", "999:998")
    cluster.create_container_service("db", ":", "--mount", "type=volume,source=data,target=/data,volume-subpath=a/b")
    assert cluster.goatctl("exec", "db.1", "--", "stat", "-c", "%u:%g", "/data") == "999:998\n"


def test_an_import_empties_a_subpath_only_on_purpose(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "type=volume,source=data,target=/data,volume-subpath=pg")
    (cluster.files("data") / "pg/rows").touch()
    source = directory / "source"
    source.mkdir()
    (source / "rows").touch()
    expect(cluster.refusal("volume", "import", "data", source, "--force", *NOW), "lack the subpath pg")
    assert cluster.goatctl("exec", "db.1", "--", "ls", "/data") == "rows\n"
    (source / "rows").unlink()
    expect(cluster.attempt("volume", "import", "data", source, "--force", *NOW).stderr, "finds it empty")
    assert cluster.goatctl("exec", "db.1", "--", "ls", "/data") == ""


@pytest.mark.parametrize("is_server", [False, True])
def test_new_files_start_a_given_up_server_but_no_migration(cluster: Cluster, project: Project, directory: Path, is_server: bool) -> None:
    db = service("data:/data") | {"command": ["sh", "-c", "test -e /data/rows && exec sleep 600"], "restart": "on-failure:1"}
    if is_server:
        db["healthcheck"] = {"test": "test -e /data/rows", "interval": "1s"}
    project.write({"db": db}, volumes=VOLUMES)
    project.apply("--detach")
    expect(cluster.attempt("service", "scale", "shop-db", "1", "--monitor", "5s").stderr, "does not restart it")
    source = directory / "source"
    source.mkdir()
    (source / "rows").touch()
    imported = cluster.attempt("volume", "import", "data", source, "--force", *NOW)
    if not is_server:
        expect(imported.stderr, "data was imported", "`goatctl service restart shop-db`")
    else:
        assert imported.returncode == 0, imported.stderr
        project.inside("db", "test -e /data/rows")


def test_an_export_cuts_no_name(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    (cluster.files("data") / f"{'a' * 120}\nb").touch()
    expect(cluster.refusal("volume", "export", "data", directory / "files"), "ends with .tar")


@pytest.mark.full
def test_an_export_arrives_whole_at_a_reader_that_pauses(cluster: Cluster) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    rows = os.urandom(40_000_000)
    (cluster.files("data") / "rows").write_bytes(rows)
    command = cluster.command("volume", "export", "data", "-")
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment_with(cluster.environment)) as export:
        # A manager pings after 5 s, and waits 5 s for the answer.
        with pytest.raises(subprocess.TimeoutExpired):
            export.wait(timeout=25)
        packed, _ = export.communicate(timeout=60)
    assert export.returncode == 0
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        file = archive.extractfile("./rows")
        assert file is not None
        is_whole = file.read() == rows
    assert is_whole


@pytest.mark.parametrize(("written", "code"), [(b"old", 0), (b"new", 1)])
def test_an_export_fails_if_a_mapped_file_changes(cluster: Cluster, written: bytes, code: int) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    path = cluster.files("data") / "rows"
    # More than all buffers on the way take.
    path.write_bytes(bytes(60_000_000))
    command = cluster.command("volume", "export", "data", "-")
    environment = environment_with(cluster.environment)
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
        pages[:3] = pages[-3:] = b"old"
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment) as export:
            assert export.stdout is not None
            export.stdout.read(100_000)
            if written != pages[:3]:
                pages[:3] = pages[-3:] = written
            _, errors = export.communicate(timeout=60)
    assert (export.returncode, b"rows" in errors) == (code, code != 0), errors


def test_a_backup_waits_for_an_awaited_migration_that_may_restart(cluster: Cluster, project: Project, directory: Path) -> None:
    script = "trap 'exit 1' TERM; echo run >>/data/runs; until [ -e /data/go ]; do sleep 0.1; done"
    web = service("data:/data", depends_on={"migrate": {"condition": "service_completed_successfully"}})
    project.write({"migrate": service("data:/data", script=script, restart="on-failure"), "web": web}, volumes=VOLUMES)
    with cluster.in_background(*project.words(), log=directory / "log") as applying:
        wait_until("the migration runs", lambda: project.inside("migrate", "cat /data/runs"))
        cluster.goatctl("volume", "backup", "data", "--stop", "--store", directory / "store", "--password-secret", "password", "--detach")
        wait_until("the backup waits", lambda: "shop-migrate to complete" in str(cluster.active_transfers()))
        (cluster.files("data") / "go").touch()
        assert applying.wait(timeout=120) == 0
    wait_until("the backup has ended", lambda: not cluster.active_transfers())
    assert (cluster.files("data") / "runs").read_text() == "run\n"


def test_the_plan_shows_a_shorter_retention(project: Project, directory: Path) -> None:
    for keep_last in (30, 1):
        backup = {"store": str(directory / "store"), "password_secret": "password", "pause": True, "keep_last": keep_last}
        project.write({"db": service("data:/data")}, volumes={"data": {"name": "data", "x-goat": {"backup": backup}}})
        plan = project.apply()
    expect(plan, "~ backups of the volume data: keep_last 30 -> 1")


def test_apply_warns_of_backups_for_a_volume_of_another_driver(project: Project, directory: Path) -> None:
    backup = {"store": str(directory / "store"), "password_secret": "password", "dump": "cat /data/db"}
    for driver, is_warned in [("other", True), ("local", False)]:
        project.write({"db": service("data:/data")}, volumes={"data": {"driver": driver, "x-goat": {"backup": backup}}})
        assert ("they may all fail" in project.apply("--dry-run")) == is_warned, driver


def test_two_volumes_behind_one_route_get_a_warning(cluster: Cluster, project: Project) -> None:
    routed = {"x-goat": {"routes": ["shop.example.org=8080"]}}
    warning = "share the route shop.example.org, but write different volumes"
    project.write({"old": service("a:/data") | routed}, volumes={"a": {}})
    assert warning not in project.apply("--detach")
    project.write({"new": service("b:/data") | routed}, volumes={"b": {}})
    assert warning not in project.apply("--force", "--prune", "--dry-run")
    expect(project.apply("--force", "--detach"), warning)
    expect(cluster.goatctl("status"), warning)


def test_apply_names_what_happens_to_backups(cluster: Cluster, project: Project, directory: Path) -> None:
    def volumes(store: str) -> dict[str, object]:
        return {"data": {"name": "data", "x-goat": {"backup": {"store": str(directory / store), "password_secret": "password", "pause": True}}}}

    project.write({"db": service("data:/data")}, volumes=volumes("nas"))
    applied = project.apply()
    assert "starts empty" not in applied
    expect(applied, "has no schedule, so only `goatctl volume backup data` saves it")
    cluster.goatctl("volume", "backup", "data", *NOW)
    project.write({"db": service("data:/data")}, volumes=volumes("laptop"))
    expect(project.apply("--dry-run"), f'store "{directory}/nas" -> "{directory}/laptop"')
    other = Project(cluster, directory / "report", "report")
    other.write({"reader": service("data:/data:ro")}, volumes={"data": {"external": True, "x-goat": {"backup": False}}})
    expect(other.apply(), "the backups of data stay, since the stack shop has set them up")
    other.write({"reader": service("data:/data:ro")}, volumes=volumes("nas"))
    expect(other.apply("--dry-run"), "replaces the settings with which the stack shop saves data")
    cluster.remove_services()
    cluster.remove_volumes()
    project.write({"db": service("data:/data")}, volumes=volumes("nas"))
    expect(project.apply("--dry-run"), "the volume data starts empty, although it has backups")
    cluster.goatctl("volume", "backup", "data", "--store", directory / "other", "--schedule", "0 3 1 1 *")
    expect(project.apply(), "the volume data starts empty, although it has backups")


def create_with_docker(cluster: Cluster, name: str, rows: str, worker: str = "w1") -> None:
    cluster.docker(worker, "/volumes/create", "--json", json.dumps({"Name": name}))
    (cluster.files(name, worker) / "db").write_text(rows)


def test_a_second_volume_of_compose_displaces_no_backup_of_the_first(cluster: Cluster, project: Project, directory: Path) -> None:
    create_with_docker(cluster, "data", "production")
    project.write({"db": service("data:/data")}, volumes=VOLUMES)
    project.apply()
    store = ["--store", directory / "store", "--password-secret", "password"]
    cluster.goatctl("volume", "backup", "data", "--pause", "--keep-last", 1, *store, *NOW)
    cluster.remove_services()
    cluster.remove_volumes()
    create_with_docker(cluster, "data", "trial")
    project.apply()
    expect(cluster.refusal("volume", "backup", "data"), "--confirm")
    cluster.goatctl(*backup(directory / "other-store", "--schedule", "0 3 29 2 *"))
    expect(cluster.refusal("volume", "backup", "data"), "--confirm")
    assert restic(directory / "store", "dump", "latest", "_data/db") == "production"


def test_backups_that_get_an_outdated_password_are_named(project: Project, directory: Path) -> None:
    backup = {"store": str(directory / "store"), "password_secret": "shop-key", "pause": True}
    for password, options in [("first", {}), ("second", {}), ("second", {"x-goat": {"backup": backup}})]:
        project.put("key", password)
        volumes = {"data": {"name": "data", **options}}
        project.write({"db": service("data:/data", secrets=["key"])}, volumes=volumes, secrets={"key": {"file": "key"}})
        output = project.apply()
    expect(output, "the first content of the secret shop-key; the new one is shop-key.v2")

    project.write({"db": service("data:/data", secrets=["key"])}, volumes={"data": {"name": "data"}}, secrets={"key": {"file": "key"}})
    project.put("key", "third")
    project.apply()
    for number, (secret, content) in enumerate([("shop-key", "the first"), ("shop-key.v2", "an earlier")]):
        words = ["volume", "backup", "data", "--store", directory / f"store-{number}", "--password-secret", secret, "--schedule", "0 3 29 2 *"]
        for output in (project.cluster.attempt(*words).stderr, project.apply()):
            expect(output, f"{content} content of the secret {secret}; the new one is shop-key.v3")


def test_a_restore_names_each_copy_of_an_earlier_cluster(cluster: Cluster, project: Project, directory: Path) -> None:
    deploy(project, service("data:/data"), "rows")
    cluster.goatctl(*backup(directory / "store", "--pause"))
    for node in ("w2", "w3"):
        create_with_docker(cluster, "twice", f"rows of {node}", node)
    restore = ["volume", "restore", "data", "--as", "twice", *NOW]
    expect(cluster.refusal(*restore), "w2", "w3", "have a Docker volume twice")
    warnings = cluster.attempt(*restore, "--to", "w2", "--force").stderr
    assert "w2 also has" not in warnings
    expect(warnings, "w3 also has a Docker volume twice", "`goatctl volume export twice twice-w3.tar --node w3`")
    cluster.goatctl("volume", "export", "twice", directory / "copy", "--node", "w3")
    assert ((directory / "copy/db").read_text(), (cluster.files("twice") / "db").read_text()) == ("rows of w3", "rows")
    cluster.docker("w3", "/volumes/twice", "--request", "DELETE")


def test_the_volumes_of_an_earlier_cluster_are_found_under_each_kind_of_name(cluster: Cluster, project: Project, directory: Path) -> None:
    for name in ("shop__copy.uploads", "own-1", "own-2", "shop-queue.1_data", "shop-mail-files"):
        create_with_docker(cluster, name, name, "w3")
    store = ["--store", directory / "store", "--password-secret", "password"]
    expect(cluster.refusal("volume", "restore", "own-1", *store), "w3 has a Docker volume own-1")
    services = {"web": service("./uploads:/data"), "db": service("own:/data", deploy={"replicas": 2})}
    services |= {"queue": service("queue:/data"), "mail": service("mail:/data")}
    names = {"own": "own-{{ .Task.Slot }}", "queue": "{{.Task.Name}}_data", "mail": "{{.Service.Name}}-files"}
    project.write(services, volumes={key: {"name": name} for key, name in names.items()})
    project.apply()
    found = [cluster.goatctl("exec", f"shop-{task}", "cat", "/data/db") for task in ("web.1", "db.1", "db.2", "queue.1", "mail.1")]
    assert found == ["shop__copy.uploads", "own-1", "own-2", "shop-queue.1_data", "shop-mail-files"]


def test_the_name_of_a_project_may_be_given_as_to_compose(cluster: Cluster, project: Project) -> None:
    create_with_docker(cluster, "my_app_data", "rows", "w3")
    project.write({"db": service("data:/data")}, volumes={"data": {}})
    project.apply("-p", "my_app")
    assert cluster.goatctl("exec", "my-app-db.1", "cat", "/data/db") == "rows"


@pytest.mark.full
def test_a_dump_that_may_lack_rows_displaces_no_other(cluster: Cluster, project: Project, directory: Path) -> None:
    store = directory / "store"
    deploy(project, service("data:/data"), "whole")
    rewriting = "sh -c 'cat /data/db; for table in /data/5/*; do rm -f $table; break; done' pg_dump"
    words = backup(store, "--dump", rewriting, "--keep-last", "1")
    cluster.goatctl(*words)
    project.inside("db", "echo -n part >/data/db; mkdir /data/5; for table in 1 2 3 4; do echo rows >/data/5/$table; done")
    cluster.goatctl(*words)
    assert dumps(store) == ["whole", "part"]
    project.inside("db", "echo -n again >/data/db")
    cluster.goatctl(*words)
    assert dumps(store) == ["again"]


def test_the_store_remembers_which_dumps_are_doubtful(cluster: Cluster, project: Project, directory: Path) -> None:
    store = directory / "store"
    deploy(project, service("data:/data"), "the-first-rows")
    cluster.goatctl(*backup(store, *DUMP))
    for text in ("hello", "again"):
        project.inside("db", rf"printf '{text}\nPGDMP\001' >/data/db")
        cluster.goatctl(*backup(store, *DUMP))
    assert dumps(store) == ["the-first-rows", "again\nPGDMP\x01"]
    sound, doubtful = cluster.read("volume", "backups", "data")
    assert (sound["doubtful"], doubtful["doubtful"]) == (False, True)
    restore = cluster.attempt("volume", "restore", "data", "--force", *NOW)
    expect(restore.stderr, "may not bring all data back", f"--backup {sound['id'][:8]}")


def test_a_new_subpath_has_the_files_and_the_owner_of_the_image(cluster: Cluster, project: Project, directory: Path) -> None:
    shipped = directory / "shipped"
    shipped.mkdir()
    (shipped / "settings").write_text("default")
    os.chown(shipped, 1000, 1000)
    cluster.add_image("shipping", [shipped])

    def part(subpath: str, **options: object) -> dict[str, object]:
        mount = {"type": "volume", "source": "data", "target": str(shipped), "volume": {"subpath": subpath, **options}}
        return service(mount, image="shipping", user="1000")

    project.write({"filled": part("a/b"), "empty": part("c", nocopy=True)}, volumes=VOLUMES)
    project.apply()
    assert project.inside("filled", f"touch {shipped}/new && cat {shipped}/settings") == "default"
    assert project.inside("empty", f"ls {shipped}") == ""


def test_a_drain_names_the_only_copy_of_a_global_service(cluster: Cluster) -> None:
    cluster.create_container_service("proxy", ":", "--mode", "global", "--constraint", "node.name==w1", "--mount", "data:/data")
    wait_until("the volume is recorded", lambda: cluster.read("volume", "ls"))
    expect(cluster.attempt("node", "drain", "w1", "--move-volumes").stderr, "only w1 has the volume data of the global service proxy")


def test_a_drain_names_the_volume_that_is_named_after_its_node(cluster: Cluster) -> None:
    cluster.create_container_service("db", ":", "--mount", "data-{{.Node.Hostname}}:/data")
    (volume,) = wait_until("the volume is recorded", lambda: cluster.read("volume", "ls"))
    node = volume["node"]
    expect(cluster.attempt("node", "drain", node, "--move-volumes").stderr, f"only {node} has the volume data-{node} of db")


def test_the_hint_of_a_failed_rehearsal_leaves_the_original_alone(cluster: Cluster, project: Project, directory: Path) -> None:
    project.write({"db": service("data:/data"), "trial": service("new:/data")}, volumes=VOLUMES)
    project.apply()
    project.inside("db", "echo rows >/data/db")
    cluster.goatctl(*backup(directory / "store", *DUMP))
    cluster.goatctl("service", "scale", "shop-trial", 0)
    refusal = cluster.refusal("volume", "restore", "data", "--as", "new", "--force", "--load", "cat")
    expect(refusal, "volume import new")
    assert "import data" not in refusal and "rm data" not in refusal


@pytest.mark.full
def test_a_service_that_follows_a_global_one_is_told_of_its_copies(cluster: Cluster, project: Project) -> None:
    project.write({"db": service("data:/data", deploy={"mode": "global"})}, volumes=VOLUMES)
    project.apply()
    cluster.remove_services()
    project.write({"db": service("data:/data")}, volumes=VOLUMES)
    expect(project.apply(), "shop-db gets any of them")


def test_a_service_that_replaces_a_global_one_is_told_of_its_copies(project: Project) -> None:
    project.write({"db": service("data:/data", deploy={"mode": "global"})}, volumes=VOLUMES)
    project.apply()
    project.write({"single": service("data:/data")}, volumes=VOLUMES)
    expect(project.apply("--prune"), "shop-single gets any of them")
    project.write({"single": service("data:/data", environment={"VERSION": "2"})}, volumes=VOLUMES)
    assert "any of them" not in project.apply()


@pytest.mark.full
def test_a_dump_that_has_waited_for_a_lock_is_repeated(cluster: Cluster, project: Project, directory: Path) -> None:
    deploy(project, service("data:/data"), "part")
    # Only the inner shell has the title of a waiting server.
    wait = 'state=waiting; sh -c "sleep 3; :" "postgres: LOCK TABLE $state"'
    script = f"if grep -q part /data/db; then {wait}; fi; cat /data/db; echo -n whole >/data/db"
    cluster.goatctl(*backup(directory / "store", "--dump", f"sh -c '{script}' pg_dump"))
    assert dumps(directory / "store") == ["whole"]


def test_an_import_under_the_other_spelling_of_a_project_is_named(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory / "my_app", "my_app")
    project.write({"web": service("uploads:/uploads")}, volumes={"uploads": {}})
    project.put("uploads/picture", "pixels")
    project.apply()
    ended = cluster.attempt("volume", "import", "my-app_uploads", project.directory / "uploads")
    expect(ended.stderr, "no service mounts my-app_uploads, and my-app-web mounts my_app_uploads")
    cluster.remove_services()
    expect(project.apply(), "is my_app_uploads, although a volume my-app_uploads exists")
