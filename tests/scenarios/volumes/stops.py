"""A service that is healthy before a backup or a move is healthy after it, with its data."""

import contextlib
import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import SHELL, WORKERS, Cluster, docker_cluster
from support.programs import expect, output_of_failure, run, started
from support.projects import Project, service
from support.restic import PASSWORD, locked, locks, restic
from support.sample_data import count, create_db, other_than, wait_for_writer
from support.stopped_tasks import backup, db_in_local_network, transfer
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic")]

PAIR = """
services:
  vpn:
    image: {image}
    command: [sh, -c, "trap exit TERM; httpd -p 8000 -h /bin; while sleep 0.1; do :; done"]
    environment: {{VERSION: "{version}"}}
  app:
    image: {image}
    command: [sh, -c, "trap exit TERM; while sleep 0.1; do :; done"]
    network_mode: service:vpn
    volumes: [data:/data]
volumes:
  data:
"""


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with docker_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    return shared_cluster.reset()


def test_a_task_starts_again_on_a_paused_node(cluster: Cluster, directory: Path) -> None:
    create_db(cluster)
    wait_for_writer(cluster)
    cluster.goatctl("node", "pause", cluster.node_of("data"))
    cluster.goatctl(*backup(directory, "--stop"))
    wait_for_writer(cluster)
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    wait_for_writer(cluster)


def test_a_move_stops_nothing_if_the_target_cannot_create_the_container(cluster: Cluster, directory: Path) -> None:
    (directory / "settings").mkdir()
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--mount", f"{directory}/settings:/settings:ro")
    (task,) = cluster.running("db")
    (directory / "settings").rmdir()
    target = other_than(task["node"])
    expect(cluster.refusal("volume", "move", "data", "--to", target), "nothing was stopped", "settings")
    assert [row["id"] for row in cluster.running("db")] == [task["id"]]
    wait_until("the target has no volume", lambda: cluster.docker_volumes(target) == [])


def test_a_freeze_names_a_running_backup(cluster: Cluster, directory: Path) -> None:
    create_db(cluster)
    cluster.goatctl(*backup(directory, "--pause"))
    with locked(directory / "store"):
        cluster.goatctl(*backup(directory, "--stop", "--detach"))
        warnings = cluster.attempt("cluster", "freeze", "--for", "1s").stderr
        cluster.goatctl("volume", "cancel", "data")
    expect(warnings, "the backup of data has not ended")


def test_a_backup_does_not_drop_an_anonymous_volume(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--mount", "type=volume,target=/rows")
    cluster.goatctl("exec", "db.1", "touch", "/rows/row")
    expect(cluster.refusal(*backup(directory, "--stop")), "would lose its anonymous volume", "--pause")
    assert cluster.goatctl("exec", "db.1", "ls", "/rows") == "row\n"


def test_the_volumes_of_an_image_are_guarded_next_to_many_other_images(cluster: Cluster, directory: Path) -> None:
    cluster.add_image_with_volumes("last-by-name", "/a", "/b", "/c", "/d", "/rows/")
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    home = cluster.node_of("data")
    with contextlib.ExitStack() as stack:
        for number in range(50):
            cluster.docker(home, f"/images/{SHELL}/tag?repo=filler&tag={number}", "-X", "POST")
            stack.callback(cluster.docker, home, f"/images/filler:{number}", "-X", "DELETE")
        cluster.goatctl("service", "update", "db", "--image", "last-by-name", "--no-resolve-image", "--monitor", "0")
        wait_until("the node has reported the image", lambda: '"/a"' in cluster.attempt("service", "scale", "db", "1").stderr)
        cluster.goatctl("exec", "db.1", "touch", "/rows/row")
        expect(cluster.refusal(*backup(directory, "--stop")), 'keeps files in "/rows"')


def test_a_volume_that_an_image_declares_by_a_relative_path_is_guarded(cluster: Cluster, directory: Path) -> None:
    cluster.add_image_with_volumes("relative", "./rows")
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    cluster.goatctl("service", "update", "db", "--image", "relative", "--no-resolve-image", "--monitor", "0")
    wait_until("the node has reported the image", lambda: '"/rows"' in cluster.attempt("service", "scale", "db", "1").stderr)
    cluster.goatctl("exec", "db.1", "touch", "/rows/row")
    expect(cluster.refusal(*backup(directory, "--stop")), 'keeps files in "/rows"')


def test_no_transfer_drops_files_in_a_volume_that_only_the_image_declares(cluster: Cluster, directory: Path) -> None:
    cluster.add_image_with_volumes("declaring", "/data/rows", "/tmp", "/unused")
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    cluster.goatctl("service", "update", "db", "--image", "declaring", "--no-resolve-image", "--monitor", "0")
    wait_until("the node has reported the image", lambda: "/data/rows" in cluster.attempt("service", "scale", "db", "1").stderr)
    cluster.goatctl("exec", "db.1", "touch", "/tmp/scratch")
    cluster.goatctl(*backup(directory, "--stop"))
    cluster.goatctl("exec", "db.1", "--", "touch", "-d", "2001-01-01", "/data/rows/row")
    for words in (backup(directory, "--stop"), backup(directory, "--pause"), ["volume", "move", "data"]):
        expect(cluster.refusal(*words), 'keeps files in "/data/rows"')
    expect(cluster.refusal("volume", "restore", "data", "--force"), 'keeps files in "/data/rows"')
    assert cluster.goatctl("exec", "db.1", "ls", "/data/rows") == "row\n"


@pytest.mark.parametrize("options", ["", ",volume-subpath=part"], ids=["whole", "subpath"])
def test_nothing_stops_a_task_that_writes_around_its_empty_volume(cluster: Cluster, directory: Path, options: str) -> None:
    cluster.add_image_with_volumes("around", "/db")
    cluster.create_container_service("db", ":", "--mount", f"type=volume,source=data,target=/db/17{options}")
    cluster.goatctl("service", "update", "db", "--image", "around", "--no-resolve-image", "--monitor", "0")
    cluster.goatctl("exec", "db.1", "touch", "/db/18")
    for words in (backup(directory, "--stop"), ["volume", "move", "data"]):
        expect(cluster.refusal(*words), "data is empty", 'keeps files in "/db"')
    expect(cluster.attempt(*backup(directory, "--pause")).stderr, "data is empty; check")
    assert cluster.goatctl("exec", "db.1", "ls", "/db") == "17\n18\n"
    cluster.goatctl("exec", "db.1", "touch", "/db/17/row")
    saved = cluster.attempt(*backup(directory, "--stop"))
    assert saved.returncode == 0, saved.stderr
    expect(saved.stderr, 'has written files in "/db", around data; the backup lacks them')


@pytest.mark.parametrize(
    ("write", "refusal"),
    [
        ("mkdir /wal; echo row >/wal/1; ln -s /wal /db/wal", 'keeps files in "/wal"'),
        ("mkdir /db/rabbit@$(hostname); echo row >/db/rabbit@$(hostname)/1", "under its host name"),
    ],
    ids=["link", "host-name"],
)
def test_no_transfer_loses_the_data_of_another_volume_of_its_task(cluster: Cluster, directory: Path, write: str, refusal: str) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/exports", "--mount", "rows:/db")
    cluster.goatctl("exec", "db.1", "sh", "-c", f"touch /exports/1; {write}")
    cluster.goatctl(*backup(directory, "--pause"))
    for words in (backup(directory, "--stop"), ["volume", "restore", "data", "--force"]):
        expect(cluster.refusal(*words), "a task that has rows would stop for data", refusal)
    assert cluster.goatctl("exec", "db.1", "sh", "-c", "cat /db/wal/1 || cat /db/*@$(hostname)/1") == "row\n"


def test_no_move_takes_a_server_from_the_host_name_of_its_data(cluster: Cluster) -> None:
    cluster.add_image("rabbitmq:4")
    cluster.create_container_service("mq", ":", "--mount", "data:/data", "--hostname", "{{.Node.Hostname}}")
    cluster.goatctl("service", "update", "mq", "--image", "rabbitmq:4", "--no-resolve-image", "--monitor", "0")
    home = cluster.node_of("data")
    for words in (["volume", "move", "data"], ["node", "drain", home, "--move-volumes"]):
        expect(cluster.refusal(*words), "which follows its node")
    cluster.goatctl("service", "update", "mq", "--hostname", home, "--monitor", "0")
    cluster.goatctl("volume", "move", "data", "--to", other_than(home), "--monitor", "0")
    assert cluster.goatctl("exec", "mq.1", "hostname").strip() == home


def test_the_checks_see_a_subpath_where_its_task_does(cluster: Cluster, directory: Path) -> None:
    mounts = ["--mount", "type=volume,source=data,target=/app,volume-subpath=site", "--mount", "uploads:/app/uploads"]
    cluster.create_container_service("db", "exec 3>>/app/db", *mounts)
    cluster.goatctl("exec", "db.1", "sh", "-c", "echo row >/app/db; touch /app/uploads/1; mkdir /storage; touch /storage/1; ln -s ../storage /app/s")
    expect(cluster.attempt(*backup(directory, "--pause")).stderr, 'leaves out the volume uploads at "/app/uploads"')
    expect(cluster.refusal(*backup(directory, "--stop")), 'keeps files in "/storage"')
    cluster.goatctl(*backup(directory, "--dump", "cat /app/db", "--load", "sh -c 'cat >/app/new && mv /app/new /app/db'"))
    expect(cluster.refusal("volume", "restore", "data", "--force"), '"/app/db"')


def test_a_backup_has_the_first_file_that_a_task_writes_as_it_stops(cluster: Cluster, directory: Path) -> None:
    script = "trap 'echo row > /data/saved; exit 0' TERM; touch /ready; while sleep 0.1; do :; done"
    cluster.create_container_service("db", script, "--mount", "data:/data")
    wait_until("the task handles the signal", lambda: "ready" in cluster.goatctl("exec", "db.1", "ls", "/"))
    saved = cluster.attempt(*backup(directory, "--stop"))
    assert saved.returncode == 0 and "is empty" not in saved.stderr, saved.stderr
    expect(restic(directory / "store", "ls", "latest"), "saved")


def test_an_import_fills_an_empty_volume_and_names_the_files_around_it(cluster: Cluster, directory: Path) -> None:
    cluster.add_image_with_volumes("around", "/db")
    cluster.create_container_service("db", ":", "--mount", "data:/db/17")
    cluster.goatctl("service", "update", "db", "--image", "around", "--no-resolve-image", "--monitor", "0")
    cluster.goatctl("exec", "db.1", "touch", "/db/18")
    (directory / "row").touch()
    imported = cluster.attempt("volume", "import", "data", directory, "--force")
    expect(imported.stderr, "data was empty", 'wrote in "/db"')
    assert cluster.goatctl("exec", "db.1", "ls", "/db/17") == "row\n"


def test_a_load_that_leaves_the_volume_empty_is_no_success(cluster: Cluster, directory: Path) -> None:
    cluster.add_image_with_volumes("around", "/db")
    cluster.create_container_service("db", ":", "--mount", "data:/db/17")
    cluster.goatctl("service", "update", "db", "--image", "around", "--no-resolve-image", "--monitor", "0")
    cluster.goatctl("volume", "backup", "data", "--dump", "echo rows", "--store", directory / "store", "--password-secret", "password")
    restore = ["volume", "restore", "data", "--force", "--monitor", "0", "--load"]
    expect(cluster.refusal(*restore, "sh -c 'cat >/db/18'"), "data is still empty after the load", '"/db"')
    cluster.goatctl(*restore, "sh -c 'cat >/db/17/rows'")
    assert (cluster.files("data") / "rows").read_text() == "rows\n"


def test_an_update_warns_of_an_empty_volume_inside_that_of_the_image(cluster: Cluster) -> None:
    cluster.add_image_with_volumes("around", "/db")
    cluster.create_container_service("db", ":", "--mount", "data:/db/17")
    cluster.goatctl("service", "update", "db", "--image", "around", "--no-resolve-image", "--monitor", "0")
    update = ["service", "update", "db", "--force", "--monitor", "0"]
    wait_until("the node has reported the image", lambda: 'around it in "/db"' in cluster.attempt(*update).stderr)
    cluster.goatctl("exec", "db.1", "cp", "/bin/sh", "/db/17/row")
    warnings = cluster.attempt(*update).stderr
    assert "has no data" not in warnings
    expect(warnings, 'keeps only "/db/17" of the files in "/db"')


def test_an_import_waits_for_a_global_service(cluster: Cluster, directory: Path) -> None:
    only_w1 = ["--mode", "global", "--constraint", "node.name==w1"]
    cluster.create_container_service("db", "[ ! -e /data/junk ] || exit 1", "--mount", "data:/data", *only_w1)
    (directory / "junk").touch()
    expect(cluster.refusal("volume", "import", "data", directory, "--force"), "the tasks of db keep failing", "was imported")


def test_no_task_stops_for_a_locked_store_and_a_left_lock_is_removed(cluster: Cluster, directory: Path) -> None:
    create_db(cluster)
    cluster.goatctl(*backup(directory, "--pause"))
    (task,) = cluster.running("db")
    with locked(directory / "store"):
        cluster.goatctl(*backup(directory, "--stop", "--detach"))
        wait_until("the backup has met the lock", lambda: "has locked the store" in transfer(cluster, "note"))
        assert (transfer(cluster, "phase"), cluster.running("db")[0]["id"]) == ("preparing", task["id"])
    wait_until("the backup has ended", lambda: not cluster.active_transfers())
    assert (transfer(cluster, "phase"), locks(directory / "store")) == ("done", [])
    wait_for_writer(cluster)


def test_a_move_stops_nothing_if_the_target_lacks_a_local_network(cluster: Cluster) -> None:
    with db_in_local_network(cluster, ":") as home:
        (task,) = cluster.running("db")
        move = ["volume", "move", "data", "--to", other_than(home), "--wait-timeout", "30s"]
        expect(cluster.refusal(*move), "nothing was stopped", 'no Docker network "by-hand"')
        assert [row["id"] for row in cluster.running("db")] == [task["id"]]


@contextlib.contextmanager
def log_server(cluster: Cluster, worker: str, directory: Path) -> Iterator[None]:
    """Listens on port 514 of a node's loopback."""
    program = "import signal, socket; server = socket.create_server(('127.0.0.1', 514)); print('ready', flush=True); signal.pause()"
    log = directory / f"{worker}.log"
    with started(*cluster.in_namespace(f"d{worker[1:]}"), sys.executable, "-c", program, log=log):
        wait_until("the log server listens", lambda: "ready" in log.read_text())
        yield


def test_a_move_stops_nothing_if_the_target_cannot_reach_the_log_server(cluster: Cluster, directory: Path) -> None:
    logging = ["--log-driver", "syslog", "--log-opt", "syslog-address=tcp://127.0.0.1:514"]
    move = ["volume", "move", "data", "--to", "w2", "--monitor", "0", "--wait-timeout", "30s"]
    with log_server(cluster, "w1", directory):
        for worker in WORKERS[1:]:
            cluster.goatctl("node", "pause", worker)
        cluster.create_container_service("db", ":", "--mount", "data:/data", *logging)
        cluster.goatctl("node", "activate", "w2")
        (task,) = cluster.running("db")
        expect(cluster.refusal(*move), "nothing was stopped", "logging driver")
        assert [row["id"] for row in cluster.running("db")] == [task["id"]]
        with log_server(cluster, "w2", directory):
            cluster.goatctl(*move)
            assert [row["node"] for row in cluster.running("db")] == ["w2"]


def test_an_update_or_a_rename_stops_nothing_while_the_log_server_is_down(cluster: Cluster, directory: Path) -> None:
    for worker in WORKERS[1:]:
        cluster.goatctl("node", "pause", worker)
    project = Project(cluster, directory, "logged")
    logging = {"driver": "syslog", "options": {"syslog-address": "tcp://127.0.0.1:514"}}
    with log_server(cluster, "w1", directory):
        project.write({"db": service("data:/data", logging=logging)}, volumes={"data": {}})
        project.apply()
    (task,) = cluster.running("logged-db")
    project.write({"db": service("data:/data", logging=logging, environment={"VERSION": "2"})}, volumes={"data": {}})
    expect(project.refusal(), "logging driver")
    project.write({"pg": service("data:/data", logging=logging)}, volumes={"data": {}})
    expect(project.refusal("--prune"), "nothing was changed", "logging driver")
    assert [row["id"] for row in cluster.running("logged-db")] == [task["id"]]
    project.write({"pg": service("data:/data")}, volumes={"data": {}})
    project.apply("--prune")
    assert len(cluster.running("logged-pg")) == 1


def test_a_rename_stops_nothing_if_the_node_of_the_volume_has_just_lost_its_agent(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory, "cut")
    project.write({"db": service("data:/data")}, volumes={"data": {}})
    project.apply()
    (task,) = cluster.running("cut-db")
    cluster.testcluster("kill", task["node"])
    project.write({"pg": service("data:/data")}, volumes={"data": {}})
    expect(project.refusal("--prune"), "nothing was changed")
    cluster.testcluster("start", task["node"])
    wait_until("the old service runs", lambda: len(cluster.running("cut-db")) == 1)


def test_the_tasks_of_a_namespace_stay_with_their_volume_and_move_together(cluster: Cluster) -> None:
    def apply(version: int) -> None:
        (cluster.root / "compose.yaml").write_text(PAIR.format(image=SHELL, version=version))
        cluster.goatctl("apply", "--file", cluster.root / "compose.yaml", "--stack", "media", "--monitor", "0")

    def wait_for_pair(node: str) -> None:
        fetch = ["wget", "-q", "-O", "/dev/null", "http://127.0.0.1:8000/sh"]
        wait_until("app reaches vpn", lambda: cluster.attempt("exec", "media-app.1", "--", *fetch).returncode == 0)
        assert [task["node"] for name in ("media-vpn", "media-app") for task in cluster.running(name)] == [node, node]
        assert cluster.goatctl("exec", "media-app.1", "ls", "/data") == "row\n"

    apply(1)
    cluster.goatctl("exec", "media-app.1", "touch", "/data/row")
    home = cluster.node_of("media_data")
    apply(2)
    wait_for_pair(home)
    expect(cluster.refusal("volume", "move", "media_data"), "share a namespace with media-vpn", "--all")
    cluster.goatctl("volume", "move", "media_data", "--all", "--to", other_than(home), "--monitor", "0")
    wait_for_pair(other_than(home))


def test_a_move_or_a_rename_stops_nothing_while_the_managers_are_locked(programs: Path, directory: Path) -> None:
    with docker_cluster(programs) as cluster:
        cluster.goatctl("cluster", "autolock", "on", cluster.root / "key")
        cluster.goatctl("secret", "create", "token", "-", stdin="token")
        create_db(cluster)
        cluster.goatctl("service", "update", "db", "--secret-add", "token", "--monitor", "0")
        (task,) = cluster.running("db")
        project = Project(cluster, directory, "shop")
        keys = {"volumes": {"data": {}}, "secrets": {"token": {"external": True}}}
        project.write({"db": service("data:/data", secrets=["token"])}, **keys)
        project.apply()
        for action in ("kill", "start"):
            for manager in ("m1", "m2", "m3"):
                cluster.testcluster(action, manager)
        cluster.repair()
        expect(cluster.refusal("volume", "move", "data"), "nothing was stopped", "secrets")
        project.write({"pg": service("data:/data", secrets=["token"])}, **keys)
        expect(project.refusal("--prune"), "shop-pg cannot start while the managers are locked")
        assert len(cluster.running("shop-db")) == 1
        assert [row["id"] for row in cluster.running("db")] == [task["id"]]
        assert count(cluster.files("data")) > 0


def test_a_move_stops_nothing_if_another_program_has_the_port(cluster: Cluster) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--publish", "8080:80")
    (task,) = cluster.running("db")
    target = next(worker for worker in WORKERS if worker != task["node"])
    docker = ["docker", "--host", f"unix://{cluster.daemon_of(target)}/docker.sock"]
    run(*docker, "run", "--detach", "--name", "other", "--publish", "8080:80", SHELL, "sleep", "999")
    moved = cluster.attempt("volume", "move", "data", "--to", target)
    run(*docker, "rm", "--force", "other")
    expect(output_of_failure(moved), "nothing was stopped", "another program listens")
    assert cluster.running("db")[0]["id"] == task["id"]


@pytest.mark.parametrize("options", [[], ["--allow-empty-volumes"]], ids=["tied", "untied"])
def test_a_backup_says_that_its_task_was_killed(cluster: Cluster, directory: Path, options: list[str]) -> None:
    cluster.create_container_service("db", "trap '' TERM; touch /data/deaf", "--mount", "data:/data", "--stop-grace", "1s", *options)
    wait_until("db ignores the signal", (cluster.files("data") / "deaf").exists)
    expect(cluster.attempt(*backup(directory, "--stop")).stderr, "db.1 was killed", "--stop-grace")


def test_a_move_names_a_path_that_its_task_reads(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--mount", f"{directory}:/media:ro")
    expect(cluster.attempt("volume", "move", "data", "--monitor", "0").stderr, f'the path "{directory}" does not move')


def test_a_move_stops_nothing_if_a_port_has_an_address_of_the_old_node(cluster: Cluster, directory: Path) -> None:
    for worker in ("w2", "w3"):
        cluster.goatctl("node", "pause", worker)
    project = Project(cluster, directory, "bound")
    project.write({"db": service("data:/data", ports=["192.0.2.1:8080:80"])}, volumes={"data": {}})
    project.apply()
    cluster.goatctl("node", "activate", "w2")
    expect(cluster.refusal("volume", "move", "bound_data", "--to", "w2"), "nothing was stopped", "lacks the address")


def test_a_move_says_that_its_task_was_killed(cluster: Cluster) -> None:
    cluster.create_container_service("db", "trap '' TERM; touch /data/deaf", "--mount", "data:/data", "--stop-grace", "1s")
    wait_until("db ignores the signal", (cluster.files("data") / "deaf").exists)
    expect(cluster.attempt("volume", "move", "data", "--monitor", "0").stderr, "db.1 was killed", "--stop-grace")


def test_nothing_stops_a_task_with_own_files_behind_a_link(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", "mkdir /space; echo 1 >/space/rows; ln -s /space /data/link", "--mount", "data:/data")
    wait_until("db has made the link", (cluster.files("data") / "link").is_symlink)
    (task,) = cluster.running("db")
    expect(output_of_failure(cluster.attempt("volume", "move", "data")), 'keeps files in "/space"')
    expect(output_of_failure(cluster.attempt(*backup(directory, "--stop"))), 'keeps files in "/space"')
    assert cluster.running("db")[0]["id"] == task["id"]


@pytest.mark.full
def test_a_restore_names_the_step_for_which_it_waits(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory / "shop", "shop")
    step = {"command": ["sh", "-c", "while [ -e /data/wait ]; do sleep 0.05; done"]}
    project.write({"db": service("data:/data", pre_start=[step])}, volumes={"data": {"name": "data"}})
    project.apply()
    cluster.goatctl(*backup(directory, "--pause"))
    (cluster.files("data") / "wait").touch()
    (name,) = (row["name"] for row in cluster.read("service", "ls") if row["name"] != "shop-db")
    cluster.goatctl("service", "restart", name, "--detach")
    wait_until("the step runs", lambda: cluster.running(name))
    restore = cluster.attempt("volume", "restore", "data", "--force", "--detach")
    (cluster.files("data") / "wait").unlink()
    wait_until("the restore has ended", lambda: not cluster.active_transfers())
    expect(restore.stderr, f"goatctl service restart {name}")


def test_an_image_that_is_named_by_a_short_id_is_guarded(cluster: Cluster, directory: Path) -> None:
    cluster.add_image_with_volumes("by-id", "/rows")
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    short_id = json.loads(cluster.docker(cluster.node_of("data"), "/images/by-id/json"))["Id"].removeprefix("sha256:")[:12]
    cluster.goatctl("service", "update", "db", "--image", short_id, "--no-resolve-image", "--monitor", "0")
    # Without a reason, a node lists its images only once a minute.
    wait_until("the node has reported the image", lambda: '"/rows"' in cluster.attempt("service", "scale", "db", "1").stderr, 15)
    cluster.goatctl("exec", "db.1", "touch", "/rows/row")
    expect(cluster.refusal(*backup(directory, "--stop")), 'keeps files in "/rows"')


def test_a_service_moves_with_an_image_that_is_named_by_its_id(cluster: Cluster) -> None:
    cluster.create_container_service("db", "echo row >>/data/db", "--mount", "data:/data")
    source = cluster.node_of("data")
    target = other_than(source)
    image = json.loads(cluster.docker(source, f"/images/{SHELL}/json"))["Id"]
    cluster.docker(source, f"/images/{image}/get", "-o", cluster.root / "by-id.tar")
    cluster.docker(target, "/images/load", "-X", "POST", "-T", cluster.root / "by-id.tar")
    cluster.goatctl("service", "update", "db", "--image", image, "--no-resolve-image", "--monitor", "0")
    cluster.goatctl("volume", "move", "data", "--to", target)
    assert cluster.node_of("data") == target
    assert cluster.goatctl("exec", "db.1", "cat", "/data/db").split() == ["row"] * 3


def test_the_volumes_of_an_image_stay_guarded_after_its_tag_has_moved(cluster: Cluster, directory: Path) -> None:
    cluster.add_image_with_volumes("moving", "/rows")
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    cluster.goatctl("service", "update", "db", "--image", "moving", "--no-resolve-image", "--monitor", "0")
    cluster.goatctl("exec", "db.1", "touch", "/rows/row")
    cluster.add_image_with_volumes("moving", "/later")
    cluster.create_container_service("other", ":", "--constraint", f"node.name=={cluster.node_of('data')}")
    cluster.goatctl("service", "update", "other", "--image", "moving", "--no-resolve-image", "--monitor", "0")
    wait_until("the node has reported the new image", lambda: '"/later"' in cluster.attempt("service", "scale", "other", "1").stderr)
    expect(cluster.refusal(*backup(directory, "--stop")), 'keeps files in "/rows"')


def test_a_service_with_few_restarts_outlasts_the_start_of_its_database(cluster: Cluster, directory: Path) -> None:
    # After its first start, the database is ready only once the application has failed four times.
    database = "trap 'rm /data/socket; exit' TERM; [ ! -e /data/failures ] || until [ $(wc -l </data/failures) -ge 4 ]; do sleep 0.1; done"
    cluster.create_container_service("db", f"{database}; touch /data/socket /data/failures", "--mount", "data:/data")
    wait_until("the database is ready", (cluster.files("data") / "socket").exists)
    application = "[ -e /data/socket ] || { echo >>/data/failures; exit 1; }; touch /data/served"
    cluster.create_container_service("web", application, "--mount", "data:/data", "--restart", "on-failure", "--restart-max-attempts", 1)
    wait_until("the application serves", (cluster.files("data") / "served").exists)
    (cluster.files("data") / "served").unlink()
    cluster.attempt(*backup(directory, "--stop"))
    assert transfer(cluster, "phase") == "done"
    wait_until("the application serves again", (cluster.files("data") / "served").exists)


def test_a_server_whose_data_has_outgrown_its_health_check_returns_after_a_backup(cluster: Cluster, directory: Path) -> None:
    check = ["--health-cmd", "test -e /loaded", "--health-interval", "500ms", "--health-retries", 2, "--stop-grace", "0s"]
    load = "[ ! -e /data/large ] || for part in $(seq 30); do md5sum /data/large; sleep 0.1; done; touch /loaded"
    cluster.create_container_service("db", load, "--mount", "data:/data", *check)
    (cluster.files("data") / "large").write_bytes(bytes(4 << 20))
    cluster.attempt(*backup(directory, "--stop"))
    assert transfer(cluster, "phase") == "done"
    wait_until("the server is healthy", lambda: cluster.running("db"))


def test_a_task_with_data_that_only_hangs_is_stopped_each_time(cluster: Cluster) -> None:
    check = ["--health-cmd", "false", "--health-interval", "500ms", "--health-retries", 2, "--restart-delay", "0s", "--detach"]
    cluster.create_container_service("web", "echo >>/data/starts", "--mount", "data:/data", *check)
    # With twice the time for each attempt, this would take over eight minutes.
    wait_until("many tasks have started", lambda: len((cluster.files("data") / "starts").read_text()) >= 10)
