"""Changes that would give a mount other data, or data a second writer, and drains that would stop a service for its data."""

import itertools
import json
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import SHELL, WORKERS, Cluster
from support.programs import TIMEOUT_SECONDS, environment_with, expect
from support.projects import (
    IDLE,
    Project,
    project_cluster,
    service,
    writer,
    writers_in_turn,
)
from support.terminal import on_terminal
from support.waiting import wait_until

pytestmark = pytest.mark.docker

STACK_NUMBERS = itertools.count(1)
AT_ONCE = ["--update-monitor", "0s", "--rollback-monitor", "0s"]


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


def test_a_volume_passes_to_another_service_after_its_writer(project: Project) -> None:
    # The volume `home` keeps both services on one node.
    volumes: dict[str, object] = {"data": {}, "home": {}}
    project.write({"db": writer("db", "data:/data", "home:/home:ro"), "next": service("home:/home:ro")}, volumes=volumes)
    project.apply()
    project.write({"db": service("home:/home:ro"), "next": writer("next", "data:/data", "home:/home:ro")}, volumes=volumes)
    project.apply("--force")
    assert writers_in_turn(project, "next") == ["db", "next"]
    rollback = ["service", "rollback", f"{project.name}-db"]
    expect(project.cluster.refusal(*rollback), f"would both write the volume {project.name}_data")
    project.cluster.goatctl("service", "scale", f"{project.name}-db", 0)
    expect(project.cluster.refusal(*rollback), f"would both write the volume {project.name}_data")


def test_services_that_share_a_volume_do_not_wait_for_each_other(cluster: Cluster, project: Project) -> None:
    lingering = service("data:/data", script="until [ -e /data/end ]; do sleep 0.1; done", stop_grace_period="10m")
    project.write({"web": service("data:/data"), "jobs": lingering}, volumes={"data": {}})
    project.apply()
    cluster.goatctl("service", "rm", f"{project.name}-jobs", "--detach")
    cluster.goatctl("service", "restart", f"{project.name}-web", "--monitor", "0", "--wait-timeout", "1m")
    project.inside("web", "touch /data/end")
    wait_until("the removal ends", lambda: f"{project.name}-jobs" not in cluster.goatctl("service", "ls"))


def test_a_moved_directory_keeps_its_data_by_the_remedy(project: Project) -> None:
    (project.directory / "pgdata").mkdir()
    project.write({"db": service("./pgdata:/data")})
    project.apply()
    project.inside("db", "echo rows >/data/db")
    project.write({"db": service("./volumes/pgdata:/data")})
    old = f"{project.name}__data.pgdata"
    for options in [["--dry-run"], []]:
        expect(project.refusal(*options), f"{project.name}__data.volumes.pgdata", f'kept: {{name: "{old}"}}')
    project.write({"db": service("kept:/data")}, volumes={"kept": {"name": old}})
    project.apply()
    assert project.inside("db", "cat /data/db") == "rows"


def test_a_mount_gets_other_data_only_with_force(cluster: Cluster, project: Project) -> None:
    volumes: dict[str, object] = {"data": {}, "dtaa": {}}
    project.write({"db": service("data:/data")}, volumes=volumes)
    project.apply()
    project.inside("db", "echo rows >/data/db")
    for mounts in [["dtaa:/data"], [], ["data:/dtaa"], ["/srv/db:/data"], ["/data"], ["./data:/data"]]:
        project.write({"db": service(*mounts)}, volumes=volumes)
        expect(project.refusal(), f"from the volume {project.name}_data to")
    project.write({"renamed": service("dtaa:/data")}, volumes=volumes)
    expect(project.refusal("--prune"), f"{project.name}_data", f"{project.name}_dtaa")
    assert project.inside("db", "cat /data/db") == "rows"
    project.write({"db": service("dtaa:/data")}, volumes=volumes)
    expect(project.apply("--force"), f"from the volume {project.name}_data to the new volume {project.name}_dtaa")
    assert project.inside("db", "ls /data") == ""
    assert (cluster.files(f"{project.name}_data") / "db").read_text() == "rows\n"


def test_a_removed_stack_names_the_volume_that_it_leaves(cluster: Cluster, project: Project) -> None:
    project.write({"db": service("old:/data")}, volumes={"old": {}})
    project.apply()
    cluster.goatctl("stack", "rm", project.name)
    project.write({"db": service("new:/data")}, volumes={"new": {}})
    expect(project.apply("--dry-run"), f"{project.name}_new is new and starts empty", f"{project.name}_old")
    project.write({"db": service("new:/data")}, volumes={"new": {"driver_opts": {"type": "none", "o": "bind", "device": "/srv/db"}}})
    expect(project.apply("--dry-run"), f"{project.name}_new is new and starts with only the files of /srv/db", f"{project.name}_old")


def test_a_fresh_checkout_does_not_replace_sent_files(cluster: Cluster, project: Project) -> None:
    for path in ["certs/key", "dist/page", "site.conf", "src/code"]:
        project.put(path, "sent\n")
    project.write({"web": service("./certs:/etc/certs", "./dist:/www:ro", "./site.conf:/site.conf", "./src:/src")})
    project.apply()
    checkout = Project(cluster, project.directory / "checkout", project.name)
    checkout.put("dist/.gitkeep", "")
    shutil.copy(project.directory / "compose.yaml", checkout.directory)
    expect(checkout.refusal(), "/etc/certs of", "/www of", "/site.conf of", "/src of")
    assert project.inside("web", "cat /etc/certs/key /www/page /site.conf /src/code").split() == ["sent"] * 4
    expect(project.apply(), "nothing to do")


def test_a_fresh_checkout_gets_the_volume_that_an_import_still_fills(cluster: Cluster, project: Project) -> None:
    project.put("saved/photo", "row\n" * 500_000)
    archive = subprocess.check_output(["tar", "-c", "-C", project.directory / "saved", "."])
    project.write({"web": service("./uploads:/up")})
    command = cluster.command("volume", "import", f"{project.name}__copy.uploads", "-", "--to", "w1")
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=environment_with(cluster.environment)) as importing:
        assert importing.stdin
        importing.stdin.write(archive[:1_000_000])
        wait_until("the import has begun", cluster.active_transfers)
        project.apply("--detach")
        importing.communicate(archive[1_000_000:], timeout=TIMEOUT_SECONDS)
    assert importing.returncode == 0
    wait_until("web runs", lambda: cluster.running(f"{project.name}-web"))
    assert project.inside("web", "grep -c row /up/photo") == "500000"


def test_a_later_writer_of_a_data_directory_leaves_its_owner(project: Project, directory: Path) -> None:
    (directory / "db").mkdir()
    project.write({"db": service("./db:/db")})
    project.apply()
    project.inside("db", "echo row >/db/rows && chown 999:999 /db && chmod 700 /db")
    project.write({"db": service("./db:/db"), "tool": service("./db:/data")})
    project.apply()
    assert project.inside("tool", "stat -c %u:%a /data") == "999:700"
    expect(project.apply(), "nothing to do")


def test_a_reader_of_a_data_directory_gets_a_file_inside_it(project: Project) -> None:
    project.put("robots.txt", "none")
    services = {"app": service("./public:/p")}
    project.write(services)
    project.apply()
    project.inside("app", "echo page >/p/index")
    project.write(services | {"www": service("./public:/p:ro", "./robots.txt:/p/robots.txt")})
    project.apply()
    assert project.inside("www", "cat /p/robots.txt") == "none"


def test_a_deployer_is_checked_alike(cluster: Cluster, project: Project) -> None:
    deployer = cluster.issue_client("ci", "--role", "deployer", "--stack", project.name)
    project.write({"db": service("data:/data")}, volumes={"data": {}})
    cluster.goatctl(*deployer, *project.words())
    project.write({"db": service("other:/data")}, volumes={"other": {}})
    expect(cluster.refusal(*deployer, *project.words()), f"{project.name}_data")
    cluster.goatctl(*deployer, *project.words("--force"))
    expect(cluster.refusal(*deployer, "service", "rollback", f"{project.name}-db"), f"{project.name}_other")


def create_with_rows(cluster: Cluster, volume: str, *options: str) -> None:
    cluster.create_container_service("pg", ":", "--mount", f"{volume}:/data", *AT_ONCE, *options)
    cluster.goatctl("exec", "pg.1", "--", "sh", "-c", "echo rows >/data/db")


def test_a_rollback_finds_its_volume_after_a_prune(cluster: Cluster) -> None:
    create_with_rows(cluster, "pg16")
    updated = cluster.attempt("service", "update", "pg", "--monitor", "0", "--mount", "pg17:/data")
    expect(updated.stderr, "from the volume pg16 to")
    expect(cluster.attempt("volume", "prune", "--force").stderr, "pg16 stays, since revision 1 of pg mounts it")
    expect(cluster.refusal("service", "rollback", "pg"), "from the volume pg17 to the volume pg16", "--to 1 --force")
    cluster.goatctl("service", "rollback", "pg", "--to", 1, "--force", "--monitor", "0")
    assert cluster.goatctl("exec", "pg.1", "cat", "/data/db") == "rows\n"


def test_a_rollback_to_a_removed_volume_is_refused(cluster: Cluster) -> None:
    create_with_rows(cluster, "removed")
    cluster.goatctl("service", "update", "pg", "--monitor", "0", "--mount-rm", "/data")
    cluster.goatctl("volume", "rm", "removed", "--forget")
    task = cluster.running("pg")[0]["id"]
    expect(cluster.refusal("service", "rollback", "pg"), "the volume removed of revision 1 does not exist")
    assert cluster.running("pg")[0]["id"] == task


def test_a_snapshot_changes_a_volume_only_with_force(cluster: Cluster, directory: Path) -> None:
    create_with_rows(cluster, "saved")
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    cluster.goatctl("service", "update", "pg", "--monitor", "0", "--mount", "newer:/data")
    restore = ["operator", "snapshot", "restore", directory / "snapshot", "--yes"]
    expect(cluster.refusal(*restore), "from the volume newer to the volume saved")
    cluster.goatctl(*restore, "--force")
    wait_until("the task has the saved volume", lambda: cluster.goatctl("exec", "pg.1", "cat", "/data/db") == "rows\n")


def test_a_snapshot_from_before_a_rename_gives_a_volume_no_second_writer(cluster: Cluster, project: Project) -> None:
    project.write({"db": service("data:/data")}, volumes={"data": {}})
    project.apply()
    cluster.goatctl("operator", "snapshot", "save", project.directory / "snapshot")
    project.write({"postgres": service("data:/data")}, volumes={"data": {}})
    project.apply("--prune")
    for names in ([], [f"{project.name}-db"]):
        refusal = cluster.refusal("operator", "snapshot", "restore", project.directory / "snapshot", *names, "--yes")
        expect(refusal, f"would both write the volume {project.name}_data")


def test_a_path_with_data_is_given_up_only_with_force(project: Project) -> None:
    for name in ("old", "new"):
        project.put(f"nodes/{name}/db", name)
    project.write({"db": service(f"{project.directory}/nodes/old:/data")})
    project.apply()
    project.write({"db": service(f"{project.directory}/nodes/new:/data")})
    wait_until("the node has reported the path", lambda: "data is at stake" in project.cluster.attempt(*project.words("--dry-run")).stderr)
    expect(project.refusal(), "nodes/old to the path")
    assert project.inside("db", "cat /data/db") == "old"


def test_a_step_has_the_volume_of_its_owner_although_that_has_the_service_in_its_name(project: Project) -> None:
    steps = [{"command": ["touch", "/data/migrated"]}]
    project.write({"db": service("data:/data", pre_start=steps)}, volumes={"data": {"name": "{{.Service.Name}}-rows"}})
    project.apply()
    assert project.inside("db", "ls /data") == "migrated"


def test_a_reader_keeps_generated_files_when_their_writer_is_left_out(project: Project) -> None:
    project.put("site/index", "sent")
    project.write({"web": service("./site:/www:ro"), "generator": service("./site:/site", profiles=["tools"])})
    project.apply("--profile", "tools")
    project.inside("generator", "touch /site/page")
    expect(project.refusal(), "/www of", "to read-only files")


def test_a_second_stack_does_not_write_the_same_directory_of_a_server(cluster: Cluster, project: Project) -> None:
    volumes: dict[str, object] = {"data": {"driver_opts": {"type": "nfs", "o": "addr=192.0.2.99", "device": ":/pg"}}}
    # No node has this name, so nothing mounts the directory.
    unplaced = service("data:/data", deploy={"placement": {"constraints": ["node.name==none"]}}, restart="always")
    project.write({"db": unplaced}, volumes=volumes)
    project.apply("--detach")
    checkout = Project(cluster, project.directory, "checkout")
    checkout.write({"db": unplaced}, volumes=volumes)
    expect(checkout.refusal("--detach"), "would both write")


def test_a_drain_asks_on_a_terminal_before_it_stops_a_service(cluster: Cluster) -> None:
    # Another scenario leaves a volume that the managers have forgotten.
    cluster.remove_volumes(keep=["removed"])
    create_with_rows(cluster, "tied")
    home = cluster.node_of("tied")
    task = cluster.running("pg")[0]["id"]
    assert on_terminal(cluster, "", "node", "drain", home, "--quiet") == 1
    assert cluster.running("pg")[0]["id"] == task
    assert on_terminal(cluster, "m", "node", "drain", home, "--quiet") == 0
    assert cluster.running("pg")[0]["node"] != home
    assert cluster.goatctl("exec", "pg.1", "cat", "/data/db") == "rows\n"


def test_a_drain_in_a_script_warns_and_goes_on(cluster: Cluster) -> None:
    # The task records what goatctl has printed by the time of its signal.
    script = "trap 'cp /data/log /data/seen; exit' TERM; touch /data/ready; sleep 9999 & wait"
    cluster.create_container_service("pg", script, "--mount", "scripted:/data")
    home = cluster.node_of("scripted")
    files = cluster.files("scripted")
    wait_until("pg handles the signal", (files / "ready").exists)
    with cluster.in_background("node", "drain", home, log=files / "log") as drain:
        assert drain.wait(TIMEOUT_SECONDS) == 0
    expect((files / "seen").read_text(), "the drain stops tasks of pg", f"goatctl node drain {home} --move-volumes")
    assert not cluster.running("pg")


def test_a_move_drops_no_files_of_a_task_that_only_shares_a_namespace(cluster: Cluster, project: Project) -> None:
    cluster.add_image_with_volumes("cache", "/data")
    project.write({"app": service("data:/data"), "cache": service(image="cache", network_mode="service:app")}, volumes={"data": {}})
    project.apply()
    name = f"{project.name}-cache"
    wait_until("the node has reported the image", lambda: "/data" in cluster.attempt("service", "scale", name, "1").stderr)
    for key in ("app", "cache"):
        project.inside(key, "touch /data/rows")
    move = ["volume", "move", f"{project.name}_data", "--all", "--monitor", "0"]
    expect(cluster.refusal(*move), 'keeps files in "/data"')
    project.inside("cache", "rm /data/rows")
    cluster.goatctl(*move)


def test_a_removal_names_the_volume_of_an_image(cluster: Cluster, project: Project) -> None:
    cluster.add_image_with_volumes("declaring", "/data")
    project.write({"db": service(image="declaring")})
    project.apply()
    project.write({"web": service()})
    # A prune takes all names but one from an image that is in use.
    node = cluster.running(f"{project.name}-db")[0]["node"]
    cluster.docker(node, "/images/declaring/tag?repo=another", "-X", "POST")
    cluster.docker(node, "/images/declaring", "-X", "DELETE")
    wait_until("the node has noticed that", lambda: "declaring:latest (untagged)" in cluster.goatctl("node", "inspect", node))
    for other in set(WORKERS) - {node}:
        cluster.docker(other, "/images/declaring?force=1", "-X", "DELETE")
    expect(project.apply("--prune", "--dry-run"), 'deletes its data in "/data"')
    expect(cluster.attempt("task", "stop", f"{project.name}-db.1").stderr, 'loses its data in "/data"')
    expect(cluster.attempt("stack", "rm", project.name).stderr, 'loses its data in "/data"')


def test_the_volume_of_an_image_gets_a_name_without_losing_its_data(cluster: Cluster, project: Project, directory: Path) -> None:
    cluster.add_image_with_volumes("declaring", "/data")
    project.write({"db": service(image="declaring")})
    project.apply()
    name = f"{project.name}-db"
    wait_until("the node has reported the image", lambda: "/data" in cluster.attempt("service", "scale", name, "1").stderr)
    project.inside("db", "echo row >/data/db")
    project.write({"db": service(image="declaring", environment={"CHANGED": "1"})})
    expect(project.apply("--dry-run"), 'starts without the data in "/data"')
    project.write({"db": service("data:/data", image="declaring")}, volumes={"data": {}})
    expect(project.refusal(), f"goatctl cp {name}.1:/data ~/{project.name}_data", f"goatctl volume import {project.name}_data")
    cluster.goatctl("cp", f"{name}.1:/data", directory / "saved")
    cluster.goatctl("volume", "import", f"{project.name}_data", directory / "saved", "--owner", "0:0")
    project.apply()
    assert project.inside("db", "cat /data/db") == "row"


@pytest.mark.full
def test_an_old_volume_replaces_that_of_an_image_only_after_an_import(cluster: Cluster, project: Project, directory: Path) -> None:
    cluster.add_image_with_volumes("declaring", "/data")
    name, volume = f"{project.name}-db", f"{project.name}_data"
    project.write({"db": service("data:/data", image="declaring")}, volumes={"data": {}})
    project.apply()
    project.write({"db": service(image="declaring")})
    project.apply("--force")
    wait_until("the node has reported the image", lambda: "/data" in cluster.attempt("service", "scale", name, "1").stderr)
    project.inside("db", "echo row >/data/db")
    project.write({"db": service("data:/data", image="declaring")}, volumes={"data": {}})
    loss = "its files are deleted with the volume of its image"
    expect(project.refusal(), loss)
    cluster.goatctl("cp", f"{name}.1:/data", directory / "saved")
    cluster.goatctl("volume", "import", volume, directory / "saved", "--owner", "0:0", "--force")
    project.apply()
    assert project.inside("db", "cat /data/db") == "row"
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    cluster.goatctl("service", "update", name, "--mount-rm", "/data", "--monitor", "0")
    expect(cluster.refusal("service", "rollback", name), loss)
    restored = cluster.attempt("operator", "snapshot", "restore", directory / "snapshot", name, "--yes")
    assert restored.returncode == 1
    expect(restored.stdout + restored.stderr, loss)
    updated = cluster.attempt("service", "update", name, "--mount", f"{volume}:/data", "--monitor", "0")
    assert updated.returncode == 0, updated.stderr
    expect(updated.stderr, loss)


def test_a_corrected_target_does_not_delete_the_files_in_the_volume_of_the_image(cluster: Cluster, project: Project) -> None:
    cluster.add_image_with_volumes("nested", "/data/rows")
    volumes: dict[str, object] = {"data": {}, "inner": {}}
    project.write({"db": service("data:/data")}, volumes=volumes)
    project.apply()
    project.write({"db": service("data:/data", tmpfs=["/data/rows"])}, volumes=volumes)
    expect(project.apply("--dry-run"), "to a tmpfs")
    project.write({"db": service("data:/data", image="nested")}, volumes=volumes)
    project.apply()
    name = f"{project.name}-db"
    wait_until("the node has reported the image", lambda: "/data/rows" in cluster.attempt("service", "scale", name, "1").stderr)
    for mounts in (["data:/data/rows"], ["data:/data", "inner:/data/rows/inner"]):
        project.write({"db": service(*mounts, image="nested")}, volumes=volumes)
        expect(project.refusal(), "its files are deleted with the volume of its image", f"goatctl cp {name}.1:/data/rows")


def test_of_several_external_volumes_a_constraint_chooses_one(cluster: Cluster, project: Project) -> None:
    for worker in ("w2", "w3"):
        cluster.docker(worker, "/volumes/create", "--json", json.dumps({"Name": "twice"}))
        (cluster.files("twice", worker) / "db").write_text(worker)
    db = service("twice:/data")
    project.write({"db": db}, volumes={"twice": {"external": True}})
    expect(project.refusal(), "a volume twice exists on", "would start empty")
    db["deploy"]["placement"] = {"constraints": ["node.hostname != w2"]}
    project.write({"db": db}, volumes={"twice": {"external": True}})
    project.apply()
    assert project.inside("db", "cat /data/db") == "w3"


def test_a_global_service_does_not_create_its_external_volume(project: Project) -> None:
    project.write({"db": service("mistyped:/data", deploy={"mode": "global"})}, volumes={"mistyped": {"external": True}})
    expect(project.refusal(), "the external volume mistyped exists on no node")


def test_allowing_empty_volumes_names_the_other_data_of_the_service(cluster: Cluster) -> None:
    cluster.create_container_service("db", ":", "--mount", "rows:/data", "--mount", "cache:/cache", *AT_ONCE)
    warned = cluster.attempt("service", "update", "db", "--allow-empty-volumes", "--monitor", "0")
    expect(warned.stderr, "allows empty volumes for all its mounts")


def test_a_renamed_service_with_another_image_does_not_leave_its_data_to_a_reader(project: Project) -> None:
    volumes: dict[str, object] = {"data": {}, "new": {}}
    reader = {"saver": service("data:/source:ro")}
    project.write({"redis": service("data:/data"), **reader}, volumes=volumes)
    project.apply()
    project.write({"valkey": service("new:/data", image="other:1"), **reader}, volumes=volumes)
    expect(project.refusal("--prune", "--dry-run"), f"from the volume {project.name}_data to the new volume")


def test_services_with_a_common_volume_are_renamed_together(project: Project) -> None:
    volumes: dict[str, object] = {"logs": {}, "aa": {}, "bb": {}}
    project.write({key: service("logs:/logs", f"{key}:/{key}") for key in ("aa", "bb")}, volumes=volumes)
    project.apply()
    project.write({f"{key}2": service("logs:/logs", f"{key}:/{key}") for key in ("aa", "bb")}, volumes=volumes)
    assert "changes from" not in project.apply("--prune", "--dry-run")


def test_a_global_service_does_not_leave_the_node_with_its_data(project: Project) -> None:
    def write(node: str) -> None:
        deploy = {"mode": "global", "placement": {"constraints": [f"node.hostname == {node}"]}}
        project.write({"db": service("data:/data", deploy=deploy)}, volumes={"data": {}})

    write("w1")
    project.apply()
    write("w2")
    expect(project.refusal(), f"starts without the data of {project.name}_data")


def test_a_follower_stops_cleanly_with_its_owner_and_returns(cluster: Cluster, project: Project) -> None:
    slow = "trap 'sleep 1; exit' TERM; while sleep 0.1; do :; done"
    script = "trap 'echo flushed >>/data/log; exit' TERM; echo started >>/data/log; while sleep 0.1; do :; done"
    follower = service("data:/data", script=script, network_mode="service:vpn", restart="no")
    project.write({"vpn": service(script=slow), "db": follower}, volumes={"data": {}})
    project.apply()
    log = cluster.files(f"{project.name}_data") / "log"
    wait_until("db has started", log.exists)
    cluster.goatctl("service", "restart", f"{project.name}-vpn", "--monitor", "0")
    wait_until("db runs again", lambda: log.read_text().count("started") > 1 and cluster.running(f"{project.name}-db"))
    assert log.read_text().split() == ["started", "flushed", "started"]
    assert project.inside("db", "readlink /proc/self/ns/net") == project.inside("vpn", "readlink /proc/self/ns/net")


def test_an_apply_that_the_user_stops_waiting_for_is_no_success(cluster: Cluster, project: Project) -> None:
    project.write({"db": service(healthcheck={"test": ["CMD", "false"], "start_period": "10m"})})
    log = project.directory / "log"
    with cluster.in_background(*project.words(), log=log) as waiting:
        wait_until("apply waits", lambda: "0 of 1 running" in log.read_text())
        waiting.send_signal(signal.SIGINT)
        assert waiting.wait(TIMEOUT_SECONDS) == 1
    expect(log.read_text(), "interrupted before the result was known")


def test_a_new_service_starts_with_an_earlier_copy_with_a_warning(cluster: Cluster) -> None:
    create_with_rows(cluster, "copied")
    target = next(worker for worker in WORKERS if worker != cluster.node_of("copied"))
    cluster.goatctl("volume", "move", "copied", "--to", target, "--monitor", "0")
    cluster.remove_services()
    cluster.goatctl("volume", "rm", "copied", "--node", target)
    created = cluster.attempt("service", "create", "--name", "pg", "--replicas", 0, "--mount", "copied:/data", SHELL)
    expect(created.stderr, "copied has only earlier copies")


def test_a_reader_of_sent_files_gets_a_writer(project: Project) -> None:
    project.put("html/page", "welcome")
    reader = service("./html:/srv:ro")
    project.write({"nginx": reader})
    project.apply()
    project.write({"nginx": reader, "edge": reader | {"deploy": {"mode": "global"}}, "php": service("./html:/www")})
    expect(project.apply("--dry-run"), "edge is global, and has the files in /srv only on the node of")
    project.write({"nginx": reader, "php": service("./html:/www")})
    assert "warning" not in project.apply()
    assert project.inside("nginx", "cat /srv/page") == "welcome"


@pytest.mark.full
def test_apply_warns_of_the_backups_of_a_global_writer(cluster: Cluster, project: Project) -> None:
    cluster.goatctl("secret", "create", "global-writer", "-", stdin="password")
    backup = {"store": str(project.directory / "store"), "password_secret": "global-writer", "stop": True}
    for mode, constraints, warns in [("rw", [], True), ("ro", [], False), ("rw", [f"node.hostname == {WORKERS[0]}"], False)]:
        db = service(f"data:/data:{mode}", deploy={"mode": "global", "placement": {"constraints": constraints}})
        project.write({"db": db}, volumes={"data": {"x-goat": {"backup": backup}}})
        assert ("is global" in project.apply("--dry-run")) == warns


def test_an_empty_volume_keeps_the_mode_that_a_step_has_given_it(cluster: Cluster, project: Project, directory: Path) -> None:
    spool = directory / "spool"
    spool.mkdir(0o755)
    cluster.add_image("spool:1", [spool])
    steps = [{"command": ["chmod", "777", str(spool)]}]
    project.write({"web": service(f"spool:{spool}", image="spool:1", pre_start=steps)}, volumes={"spool": {}})
    project.apply()
    assert project.inside("web", f"stat -c %a {spool}") == "777"


def test_a_tmpfs_with_options_and_a_readers_other_directory_are_noticed(project: Project) -> None:
    services = {"db": service("./data:/data"), "web": service("./data/media:/media:ro")}
    project.write(services)
    project.apply()
    project.write(services | {"db": service("./data:/data", tmpfs=["/data:rw"])})
    expect(project.refusal(), "a tmpfs covers the mount at /data", "data is at stake")
    project.write(services | {"web": service("./data/meida:/media:ro")})
    expect(project.apply("--dry-run"), f"warning: /media of {project.name}-web changes")


def test_a_volume_with_the_id_of_its_service_does_not_start_empty_in_silence(cluster: Cluster, project: Project) -> None:
    project.write({"db": service("data:/data")}, volumes={"data": {"name": "of-{{.Service.ID}}"}})
    project.apply()
    (earlier,) = [row["name"] for row in cluster.read("volume", "ls") if row["name"].startswith("of-")]
    cluster.goatctl("stack", "rm", project.name)
    expect(project.apply(), "is new and starts empty", earlier)


@pytest.mark.requires("restic")
def test_apply_warns_of_the_backups_of_a_replica(cluster: Cluster, project: Project, directory: Path) -> None:
    project.write({"db": service("data:/data", script=f"echo row >/data/db; {IDLE}")}, volumes={"data": {"name": "saved-{{.Task.Slot}}"}})
    project.apply()
    cluster.goatctl("secret", "create", "replica-password", "-", stdin="correct horse")
    cluster.goatctl("volume", "backup", "saved-1", "--pause", "--store", directory / "store", "--password-secret", "replica-password")
    cluster.remove_services()
    cluster.goatctl("volume", "rm", "saved-1")
    expect(project.apply(), "the volume saved-1 starts empty, although it has backups")


def test_the_hint_for_the_volumes_of_replicas_names_one_that_can_be_imported(cluster: Cluster, project: Project) -> None:
    cluster.add_image_with_volumes("declaring", "/data")
    project.write({"db": service(image="declaring")})
    project.apply()
    wait_until("the node has reported the image", lambda: "/data" in cluster.attempt("service", "scale", f"{project.name}-db", "1").stderr)
    project.write({"db": service("data:/data", image="declaring")}, volumes={"data": {"name": "part-{{.Task.Slot}}"}})
    expect(project.refusal(), "goatctl volume import part-1 ~/part-1", "do the same for each other replica")


def test_a_restored_service_and_a_scheduled_job_are_told_of_a_closed_node(cluster: Cluster, project: Project, directory: Path) -> None:
    job = service("data:/data", deploy={"mode": "replicated-job"}, restart="no") | {"x-goat": {"job": {"schedule": "0 3 29 2 *"}}}
    project.write({"db": service("data:/data"), "report": job}, volumes={"data": {}})
    project.apply()
    home = cluster.node_of(f"{project.name}_data")
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    cluster.goatctl("service", "rm", f"{project.name}-db")
    expect(cluster.attempt("node", "drain", home).stderr, f"runs of {project.name}-report wait until {home} is active")
    restored = cluster.attempt("operator", "snapshot", "restore", directory / "snapshot", f"{project.name}-db", "--yes")
    expect(restored.stderr, f"{project.name}-db cannot start", f"goatctl node activate {home}")
