"""Services that get another name, and their return if the new one fails."""

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support.cluster import WORKERS, Cluster
from support.programs import expect, run
from support.projects import (
    IDLE,
    Project,
    project_cluster,
    service,
    writer,
    writers_in_turn,
)
from support.restic import PASSWORD, restic
from support.waiting import wait_until

pytestmark = pytest.mark.docker

STACK_NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    shared_cluster.remove_services()
    for worker in WORKERS:
        shared_cluster.goatctl("node", "activate", worker)
    return shared_cluster


@pytest.fixture
def project(cluster: Cluster, directory: Path) -> Project:
    """A project whose name no volume has yet."""
    return Project(cluster, directory, f"shop{next(STACK_NUMBERS)}")


@pytest.mark.parametrize("options", [[], ["--detach"]], ids=["waiting", "detached"])
def test_a_renamed_service_writes_only_after_the_old_one(project: Project, options: list[str]) -> None:
    project.write({"db": writer("db", "data:/data")}, volumes={"data": {}})
    project.apply()
    project.write({"postgres": writer("postgres", "data:/data")}, volumes={"data": {}})
    expect(project.refusal(), f"{project.name}-db", f"{project.name}_data", "--prune")
    assert ("is not rolled back" in project.apply("--prune", *options)) == bool(options)
    assert writers_in_turn(project, "postgres") == ["db", "postgres"]


def assert_rename_waits_for_migration(project: Project, write: Callable[[str, str], None], mended: str) -> None:
    """`write` gets the key of the service, and the command of its migration."""
    write("web", "true")
    project.apply()
    write("app", "false")
    expect(project.refusal("--prune"), "not applied")
    assert writers_in_turn(project, "web") == ["web"]
    write("app", mended)
    project.apply("--prune")
    assert writers_in_turn(project, "app") == ["web", "app"]


def test_a_renamed_service_runs_on_if_the_migration_of_its_new_name_fails(project: Project) -> None:
    def write(key: str, migration: str) -> None:
        migrated = {"migrate": {"condition": "service_completed_successfully"}}
        web = writer(key, "data:/data") | {"depends_on": migrated}
        project.write({key: web, "migrate": service(script=migration, restart="no")}, volumes={"data": {}})

    assert_rename_waits_for_migration(project, write, mended="echo mended")


def test_a_renamed_service_runs_on_if_its_step_fails(cluster: Cluster, project: Project) -> None:
    def write(key: str, step: str) -> None:
        project.write({key: writer(key, "data:/data") | {"pre_start": [{"command": [step]}]}}, volumes={"data": {}})

    assert_rename_waits_for_migration(project, write, mended="true")
    cluster.goatctl("service", "scale", f"{project.name}-app", 0)
    write("site", "true")
    expect(project.apply("--prune", "--dry-run"), "the replicas change from 0")


@pytest.mark.parametrize(
    "fault",
    [
        {"image": "absent:1", "pull_policy": "never"},
        {"command": ["false"], "healthcheck": {"test": ["CMD", "false"]}},
        {"pre_start": [{"command": ["false"]}]},
    ],
    ids=["image", "command", "step"],
)
def test_a_failed_rename_is_rolled_back(cluster: Cluster, project: Project, fault: dict[str, object]) -> None:
    project.put("nodes/path/file", "")
    mounts = ["data:/data", f"{project.directory}/nodes/path:/path"]
    project.write({"web": writer("web", *mounts) | {"pre_start": [{"command": ["true"]}]}}, volumes={"data": {}})
    project.apply()
    project.inside("web", "echo rows >/data/db")
    project.write({"app": writer("app", *mounts) | fault}, volumes={"data": {}})
    failed = cluster.attempt(*project.words("--prune"))
    expect(failed.stderr, f"the rename was rolled back to {project.name}-web")
    assert failed.returncode == 6
    assert [row["name"] for row in cluster.read("service", "ls")] == [f"{project.name}-web"]
    assert project.inside("web", "cat /data/db") == "rows"
    project.write({"app": writer("app", *mounts)}, volumes={"data": {}})
    project.apply("--prune")
    assert writers_in_turn(project, "app") == ["web", "app"]


def test_a_rename_that_works_stays_if_another_service_fails(project: Project) -> None:
    project.write({"web": writer("web", "data:/data")}, volumes={"data": {}})
    project.apply()
    broken = service(script="false", healthcheck={"test": ["CMD", "false"]}, depends_on=["app"])
    project.write({"app": writer("app", "data:/data"), "broken": broken}, volumes={"data": {}})
    assert "the rename" not in project.refusal("--prune")
    assert writers_in_turn(project, "app") == ["web", "app"]


def failing(*volumes: object) -> dict[str, object]:
    return service(*volumes, script="exit 1", healthcheck={"test": ["CMD", "false"]})


def service_keys(project: Project) -> set[str]:
    return {row["name"].removeprefix(f"{project.name}-") for row in project.cluster.read("service", "ls")}


def test_a_rename_is_finished_if_an_unrelated_service_fails(project: Project) -> None:
    project.write({"db": writer("db", "data:/data")}, volumes={"data": {}})
    project.apply()
    project.write({"pg": writer("pg", "data:/data"), "broken": failing()}, volumes={"data": {}})
    assert "the rename" not in project.refusal("--prune")
    assert writers_in_turn(project, "pg") == ["db", "pg"]


def test_a_rename_that_is_rolled_back_has_its_earlier_files(project: Project) -> None:
    project.put("src/code", "good")
    project.write({"web": service("./src:/src", "data:/data")}, volumes={"data": {}})
    project.apply()
    project.put("src/code", "broken")
    project.write({"app": failing("./src:/src", "data:/data")}, volumes={"data": {}})
    expect(project.refusal("--prune"), "the rename was rolled back")
    assert project.inside("web", "cat /src/code") == "good"


def test_a_rename_stays_if_the_step_of_another_service_fails(project: Project) -> None:
    project.write({"web": service()})
    project.apply()
    other = failing() | {"pre_start": [{"command": ["false"]}], "image": "absent:1", "pull_policy": "never"}
    project.write({"app": service(), "other": other})
    assert "rolling back" not in project.refusal("--prune")
    # A failed step ends the command while the removal goes on.
    wait_until("only the new name is left", lambda: service_keys(project) & {"web", "app"} == {"app"})


def test_a_restore_names_the_failed_step_that_holds_up_a_service(cluster: Cluster, project: Project) -> None:
    web, snapshot = f"{project.name}-web", project.directory / "snapshot"
    project.write({"web": service(pre_start=[{"command": ["true"]}])})
    project.apply()
    cluster.goatctl("operator", "snapshot", "save", snapshot)
    project.write({"web": service(pre_start=[{"command": ["false"]}])})
    project.refusal()
    cluster.goatctl("service", "rm", web)
    expect(cluster.attempt("operator", "snapshot", "restore", snapshot, web, "--yes").stderr, f"wait for {web}-pre-start-1")


def test_a_pruned_service_does_not_return_for_another_program(project: Project) -> None:
    project.write({"web": service()})
    project.apply()
    project.write({"other": failing()})
    assert "the rename" not in project.refusal("--prune")
    assert service_keys(project) == {"other"}


def test_only_the_failed_one_of_two_renames_is_rolled_back(project: Project) -> None:
    volumes: dict[str, object] = {"data": {}, "pages": {}}
    project.write({"db": service("data:/data"), "web": service("pages:/pages")}, volumes=volumes)
    project.apply()
    project.write({"pg": service("data:/data"), "app": failing("pages:/pages"), "proxy": service(depends_on=["app"])}, volumes=volumes)
    expect(project.refusal("--prune"), f"rolled back to {project.name}-web", f"{project.name}-proxy depends on {project.name}-app")
    assert service_keys(project) == {"pg", "web", "proxy"}


@pytest.mark.parametrize("words", [["scale", "1"], ["update", "--replicas", "1"]], ids=["scale", "update"])
def test_an_earlier_name_becomes_a_second_writer_with_a_warning(cluster: Cluster, project: Project, words: list[str]) -> None:
    project.write({"db": service("data:/data")}, volumes={"data": {}})
    project.apply()
    cluster.goatctl("service", "scale", f"{project.name}-db", 0)
    project.write({"postgres": service("data:/data")}, volumes={"data": {}})
    project.apply()
    scaled = cluster.attempt("service", words[0], f"{project.name}-db", *words[1:], "--detach")
    assert scaled.returncode == 0
    expect(scaled.stderr, f"would both write the volume {project.name}_data")


def test_a_renamed_stack_writes_only_after_the_old_one(cluster: Cluster, project: Project) -> None:
    volumes = {"data": {"name": "named"}}
    project.write({"db": writer("db", "data:/data")}, volumes=volumes)
    project.apply()
    renamed = Project(cluster, project.directory, "store")
    renamed.write({"pg": writer("pg", "data:/data")}, volumes=volumes)
    expect(renamed.refusal(), f"goatctl service rm {project.name}-db")
    cluster.goatctl("service", "rm", f"{project.name}-db", "--detach")
    renamed.apply()
    assert writers_in_turn(renamed, "pg") == ["db", "pg"]


def test_a_returning_service_has_its_own_files_and_none_of_its_heir(project: Project) -> None:
    project.put("src/conf", "one")
    project.write({"web": service("./src:/src")})
    project.apply()
    project.inside("web", "echo own >/src/conf")
    project.put("src/conf", "two")
    project.put("src/plugin", "broken")
    project.write({"app": failing("./src:/src") | {"command": ["sh", "-c", "echo more >>/src/plugin; exit 1"]}})
    expect(project.refusal("--prune"), "the rename was rolled back", "/src/.goat-kept/")
    assert project.inside("web", "ls /src; cat /src/conf").split() == ["conf", "own"]


def test_a_service_returns_on_the_node_to_which_its_volume_has_moved(cluster: Cluster, project: Project) -> None:
    def define(key: str, script: str, *constraints: str) -> None:
        defined = service("data:/data", script=script, healthcheck={"test": ["CMD", "test", "-e", f"/data/{key}"], "interval": "1s", "retries": 600})
        defined["deploy"]["placement"] = {"constraints": constraints}
        project.write({key: defined}, volumes={"data": {}})

    define("db", f"touch /data/db; {IDLE}", "node.hostname==w1")
    project.apply()
    project.inside("db", "echo rows >/data/db")
    define("pg", f"[ $$GOAT_NODE = w1 ] || exit 1; touch /data/begun; {IDLE}")
    log = project.directory / "log"
    with cluster.in_background(*project.words("--prune"), log=log) as renaming:
        wait_until("the new service has begun", (cluster.files(f"{project.name}_data") / "begun").exists)
        cluster.goatctl("volume", "move", f"{project.name}_data", "--to", "w2", "--detach")
        renaming.wait(120)
    expect(log.read_text(), f"the rename was rolled back to {project.name}-db", "returns with the constraints of")
    assert project.inside("db", "cat /data/db; echo $GOAT_NODE").split() == ["rows", "w2"]


@pytest.mark.parametrize("mounts", [[], ["other:/other"], ["other:/data"]], ids=["none", "elsewhere", "mistyped"])
def test_a_rename_that_drops_its_mount_is_refused(project: Project, mounts: list[str]) -> None:
    queue = service("data:/data", script=f"true; {IDLE}")
    project.write({"db": service("data:/data"), "queue": queue}, volumes={"data": {}})
    project.apply()
    project.inside("db", "echo rows >/data/db")
    project.write({"pg": service(*mounts), "queue": queue}, volumes={"data": {}, "other": {}})
    expect(project.refusal("--prune"), f"{project.name}_data", "--force")
    assert project.inside("db", "cat /data/db") == "rows"


def test_a_rename_with_another_command_is_known_by_its_port(project: Project) -> None:
    ports = [{"target": 80, "published": 18080, "mode": "host"}]
    project.write({"db": service("data:/data", ports=ports)}, volumes={"data": {}})
    project.apply()
    project.write({"pg": service(script=f"true; {IDLE}", ports=ports)})
    expect(project.refusal("--prune"), f"{project.name}_data", "--force")


def test_a_rename_that_fits_nowhere_removes_nothing(cluster: Cluster, project: Project) -> None:
    ports = [{"target": 80, "published": 18080, "mode": "host"}]
    project.write({"db": service("data:/data", ports=ports)}, volumes={"data": {}})
    project.apply()
    project.write({"pg": service("data:/data", ports=ports)}, volumes={"data": {}})
    for worker in WORKERS:
        cluster.goatctl("node", "pause", worker)
    expect(project.refusal("--prune"), "nothing was changed", "--force")
    project.inside("db", "true")
    for worker in WORKERS:
        cluster.goatctl("node", "activate", worker)
    project.apply("--prune")


@pytest.mark.requires("restic")
@pytest.mark.parametrize("action", ["rollback", "pause"])
def test_a_failed_update_leaves_the_earlier_dump_command(cluster: Cluster, project: Project, action: str) -> None:
    def write(definition: dict[str, object], dump: str) -> None:
        backup = {"store": str(project.directory / "store"), "password_secret": project.name, "dump": dump}
        project.write({"db": definition}, volumes={"data": {"x-goat": {"backup": backup}}})

    cluster.goatctl("secret", "create", project.name, "-", stdin=PASSWORD)
    write(service("data:/data"), "echo rows")
    project.apply()
    deploy = {"update_config": {"failure_action": action, "monitor": "30s"}, "rollback_config": {"monitor": "0s"}}
    # A missing image pauses the update while the earlier task runs.
    image = {"image": "shell:typo", "pull_policy": "never"} if action == "pause" else {}
    write(service("data:/data", script="exit 1", deploy=deploy, **image), "newer-dump")
    project.refusal()
    wait_until("the earlier revision runs", lambda: project.inside("db", "echo runs"))
    cluster.goatctl("volume", "backup", f"{project.name}_data")
    assert restic(project.directory / "store", "dump", "latest", "dump") == "rows\n"


@pytest.mark.parametrize("steps", [{}, {"pre_start": [{"command": ["false"]}]}], ids=["command", "step"])
def test_a_failed_rename_leaves_the_earlier_backup_settings(cluster: Cluster, project: Project, steps: dict[str, object]) -> None:
    def write(key: str, definition: dict[str, object]) -> None:
        backup = {"store": "/srv/store", "password_secret": project.name, "service": key, "dump": f"{key}-dump"}
        project.write({key: definition}, volumes={"data": {"x-goat": {"backup": backup}}})

    cluster.goatctl("secret", "create", project.name, "-", stdin="password")
    write("db", service("data:/data"))
    project.apply()
    write("pg", failing("data:/data") | steps)
    expect(project.refusal("--prune"), "exit code 1")
    write("db", service("data:/data"))
    assert "~ backups" not in project.apply("--prune", "--dry-run")
    project.write({"pg": service("data:/data")}, volumes={"data": {}})
    expect(project.apply("--prune", "--dry-run"), f"run in {project.name}-db, which is not in the file")


@pytest.mark.requires("git")
def test_a_service_with_an_ignored_directory_is_renamed(project: Project) -> None:
    run("git", "init", "-q", project.directory)
    project.put(".gitignore", "data")
    project.put("data/db", "local")
    project.write({"db": service("./data:/data")})
    project.apply()
    project.inside("db", "echo rows >/data/db")
    project.write({"pg": service("./data:/data")})
    project.apply("--prune")
    assert project.inside("pg", "cat /data/db") == "rows"
    expect(project.apply(), "nothing to do")


def test_a_service_with_an_inner_data_directory_is_renamed(project: Project, directory: Path) -> None:
    (directory / "data/db").mkdir(parents=True)
    (directory / "data/settings").write_text("on")
    for key in ("db", "postgres"):
        project.write({"tool": service("./data:/all"), key: writer(key, "./data/db:/data")})
        project.apply("--prune")
    assert writers_in_turn(project, "postgres") == ["db", "postgres"]


def test_a_service_returns_next_to_another_rename_and_a_completed_job(project: Project) -> None:
    worker = service("data:/data", script=f": work; {IDLE}")
    project.write({"web": service("data:/data"), "worker": worker}, volumes={"data": {}})
    project.apply()
    saver = service("data:/data", script="true", restart="no")
    project.write({"app": failing("data:/data"), "queue": worker, "saver": saver}, volumes={"data": {}})
    expect(project.refusal("--prune"), f"was rolled back to {project.name}-web")
    assert service_keys(project) == {"web", "queue", "saver"}


def test_two_renames_are_rolled_back_if_the_steps_of_both_fail(project: Project, directory: Path) -> None:
    def services(names: list[str], **options: object) -> dict[str, object]:
        return {name: service(f"{directory}/nodes/{number}:/data") | options for number, name in enumerate(names)}

    for number in "01":
        (directory / "nodes" / number).mkdir(parents=True)
    project.write(services(["web", "worker"]))
    project.apply()
    project.write(services(["app", "queue"], pre_start=[{"command": ["false"]}]))
    expect(project.refusal("--prune"), "the rename was rolled back")
    assert service_keys(project) == {"web", "worker"}


def test_a_deployer_is_warned_of_a_rename_that_it_cannot_take_back(cluster: Cluster, project: Project) -> None:
    deployer = cluster.issue_client(project.name, "--role", "deployer", "--stack", project.name)
    cluster.goatctl("secret", "create", "licence", "-", stdin="key")
    project.write({"web": service("data:/data")}, volumes={"data": {}})
    project.apply()
    cluster.goatctl("service", "update", f"{project.name}-web", "--secret-add", "licence", "--monitor", "0")
    project.write({"app": failing("data:/data")}, volumes={"data": {}})
    expect(cluster.refusal(*deployer, *project.words("--prune")), "could not return", "licence", "has failed, too")
    assert "app" in service_keys(project)


@pytest.mark.full
def test_a_deployer_is_told_where_a_rename_has_put_changed_files(cluster: Cluster, project: Project) -> None:
    deployer = [str(word) for word in cluster.issue_client("pipeline", "--role", "deployer", "--stack", project.name)]
    project.put("site/index", "1")
    project.write({"web": service("./site:/site")})
    assert ".goat-kept" not in project.apply(*deployer)
    project.inside("web", "echo own >/site/index")
    project.put("site/index", "2")
    project.write({"app": service("./site:/site")})
    expect(project.apply("--prune", *deployer), ".goat-kept")
    assert project.inside("app", "cat /site/.goat-kept/*/index") == "own"


def test_a_rename_in_two_runs_keeps_the_old_service_until_the_new_one_works(project: Project) -> None:
    def write(key: str, check: str) -> None:
        health = {"test": ["CMD", check], "interval": "1s"}
        project.write({key: service(script=f"$$CHECK || exit 1; {IDLE}", environment={"CHECK": check}, healthcheck=health)})

    write("web", "true")
    project.apply()
    write("app", "false")
    project.refusal()
    expect(project.refusal("--prune"), "not applied")
    assert service_keys(project) == {"web", "app"}
    write("app", "true")
    project.apply("--prune")
    assert service_keys(project) == {"app"}
