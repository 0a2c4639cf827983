"""A command reports the result that its user wants, and not only its own step."""

import json
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
from support.cluster import SHELL, Cluster, docker_cluster
from support.programs import attempt, environment_with, expect, started
from support.projects import Project, service
from support.waiting import wait_until

pytestmark = pytest.mark.docker

# More than the buffers between goatctl and Docker hold.
LARGE_BYTES = 256 << 20


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with docker_cluster(programs) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    return shared_cluster.reset()


def apply_words(directory: Path, service: Mapping[str, object]) -> list[object]:
    """Writes a stack with the service `shop-app`, and returns the command that applies it."""
    app = {"image": SHELL, "command": ["sleep", "600"], "stop_grace_period": "0s", "volumes": ["data:/data"], **service}
    file = directory / "compose.yaml"
    file.write_text(json.dumps({"name": "shop", "services": {"app": app}, "volumes": {"data": {}}}))
    return ["apply", "-f", file, "--resolve-image", "never", "--monitor", "0"]


def test_a_service_without_replicas_has_no_address(cluster: Cluster, directory: Path) -> None:
    stopped = {"deploy": {"replicas": 0}, "x-goat": {"routes": ["shop.example.org=8000"]}}
    ended = cluster.attempt(*apply_words(directory, stopped))
    assert ended.returncode == 0, ended.stderr
    assert "answers at" not in ended.stdout
    expect(ended.stderr, "shop-app has 0 replicas")


def test_the_restart_of_a_migration_ends_with_its_result(cluster: Cluster, directory: Path) -> None:
    script = "if [ -e /data/table ]; then sleep 3; echo already exists; exit 1; fi; : >/data/table"
    migration = {"restart": "no", "command": ["sh", "-c", script], "deploy": {"update_config": {"monitor": "0s"}}}
    cluster.goatctl(*apply_words(directory, migration))
    wait_until("it has completed", lambda: "complete" in cluster.goatctl("service", "ps", "shop-app"))
    expect(cluster.refusal("service", "restart", "shop-app", "--monitor", "0"), "already exists")


@pytest.mark.parametrize("name", ["shop-migrate", "shop-web-pre-start-1"])
def test_the_restart_of_a_migration_that_has_never_worked_ends_with_its_result(cluster: Cluster, directory: Path, name: str) -> None:
    # The second run outlasts the default monitor time of a step.
    script = "[ ! -e /data/tried ] || sleep 7; : >/data/tried; echo no such table; exit 1"
    web = service("data:/data", pre_start=[{"command": ["sh", "-c", script]}])
    services = {"web": web}
    if name == "shop-migrate":
        awaiting = service(depends_on={"migrate": {"condition": "service_completed_successfully"}})
        services = {"web": awaiting, "migrate": service("data:/data", script=script)}
    project = Project(cluster, directory, "shop")
    project.write(services, volumes={"data": {}})
    project.refusal()
    expect(cluster.refusal("service", "restart", name, "--monitor", "0"), "no such table")


def test_another_directory_for_postgresql_needs_force(cluster: Cluster, directory: Path) -> None:
    cluster.goatctl(*apply_words(directory, {"environment": {"PGDATA": "/data"}}))
    changed = apply_words(directory, {"environment": {"PGDATA": "/data/pgdata"}})
    expect(cluster.refusal(*changed), "another PGDATA", "leave the variable as it was")
    cluster.goatctl(*changed, "--force")
    wait_until("the update has completed", lambda: cluster.goatctl("service", "history", "shop-app").count("completed") == 2)
    expect(cluster.refusal("service", "rollback", "shop-app"), "another PGDATA")


def test_a_new_log_for_redis_needs_force(cluster: Cluster, directory: Path) -> None:
    script = ["sh", "-c", "trap exit TERM; while sleep 0.1; do :; done", "redis-server"]
    cluster.goatctl(*apply_words(directory, {"command": script}))
    changed = apply_words(directory, {"command": [*script, "--appendonly", "yes"]})
    expect(cluster.refusal(*changed), "Redis ignores its dump.rdb", "config set appendonly yes")
    cluster.goatctl(*changed, "--force")
    cluster.goatctl(*apply_words(directory, {"command": script}))
    wait_until("the update has completed", lambda: cluster.goatctl("service", "history", "shop-app").count("completed") == 3)
    expect(cluster.refusal("service", "rollback", "shop-app"), "config set appendonly yes")


def test_a_volume_of_another_driver_gets_a_warning_unless_its_service_has_a_constraint(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory, "shop")
    for constraints, driver, warns in [([], "lvm", True), (["node.name==w1"], "lvm", False), ([], "local", False)]:
        placed = service("data:/data", deploy={"placement": {"constraints": constraints}})
        project.write({"db": placed}, volumes={"data": {"driver": driver}})
        assert ("shop-db can run on any node" in project.apply("--dry-run")) == warns, (constraints, driver)


def test_a_slow_reader_gets_all_output_of_a_command(cluster: Cluster) -> None:
    cluster.create_container_service("db", ":")
    # The command fills all buffers, counts its lines, and ends.
    writer = "line=$(printf %4000s); n=0; while echo \"$line\"; do n=$((n + 1)); echo $n >>/counts; done"
    command = cluster.command("exec", "db.1", "--", "sh", "-c", f"({writer}) & sleep 3; kill -9 $!; tail -n 1 /counts >/written")
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment_with(cluster.environment)) as reader:
        written = wait_until("the command has ended", lambda: cluster.goatctl("exec", "db.1", "cat", "/written"))
        # Docker waits two seconds for a reader.
        time.sleep(4)
        output, _ = reader.communicate()
    assert reader.returncode == 0
    # The writer may have been killed before it has counted its last line.
    assert output.count(b"\n") - int(written) in (0, 1)


def test_a_copy_from_or_into_a_tmpfs_is_refused(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "type=tmpfs,target=/scratch", "--mount", "data:/scratch/kept")
    (directory / "dump").write_text("rows")
    expect(cluster.refusal("cp", "db.1:/scratch", directory / "out"), 'in the tmpfs at "/scratch"')
    for path in ("/dev/shm/dump", "/dev/dump"):
        expect(cluster.refusal("cp", directory / "dump", f"db.1:{path}"), 'in the tmpfs at "/dev"')
    for path in ("/proc/dump", "/sys"):
        expect(cluster.refusal("cp", directory / "dump", f"db.1:{path}"), "which Docker cannot copy from or into")
    cluster.goatctl("exec", "db.1", "mkfifo", "/pipe")
    expect(cluster.refusal("cp", "db.1:/pipe", directory / "out"), "is a pipe or a device")
    expect(cluster.refusal("cp", directory / "dump", "db.1:/scratch/kept/../dump"), 'in the tmpfs at "/scratch"')
    cluster.goatctl("cp", directory / "dump", "db.1:/scratch/kept/dump")
    assert cluster.goatctl("exec", "db.1", "cat", "/scratch/kept/dump") == "rows"


def test_a_copy_to_a_dash_prints_an_archive(cluster: Cluster) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    (cluster.files("data") / "dump").write_text("rows")
    assert attempt("tar", "-xO", "data/dump", stdin=cluster.goatctl("cp", "db.1:/data", "-")).stdout == "rows"


def test_a_copy_of_a_growing_file_fails_and_changes_nothing(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    (directory / "files").mkdir()
    growing = directory / "files/rows"
    with growing.open("wb") as rows:
        rows.truncate(LARGE_BYTES)
    grow = 'while truncate --size +4K "$0"; do :; done'
    with started("sh", "-c", grow, growing, log=directory / "log"):
        wait_until("the file grows", lambda: growing.stat().st_size > LARGE_BYTES)
        expect(cluster.refusal("cp", growing.parent, "db.1:/data"), f"{growing} has changed while it was read")
    assert cluster.goatctl("exec", "db.1", "ls", "/data") == ""


def freeze_during_copy(copy: subprocess.Popen[bytes], log: Path) -> None:
    """Stops goatctl when it has sent a part of LARGE_BYTES. It first writes the whole archive into a file."""

    def has_ended_or_sent() -> bool:
        return copy.poll() is not None or int(Path(f"/proc/{copy.pid}/io").read_text().split()[3]) > LARGE_BYTES + (8 << 20)

    wait_until("the copy is under way", has_ended_or_sent)
    copy.send_signal(signal.SIGSTOP)
    assert copy.poll() is None, log.read_text()


def test_an_interrupted_copy_leaves_the_file_of_the_task(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    cluster.goatctl("exec", "db.1", "--", "sh", "-c", "echo precious >/data/rows")
    with (directory / "rows").open("wb") as rows:
        rows.truncate(LARGE_BYTES)
    with cluster.in_background("cp", directory / "rows", "db.1:/data/rows", log=directory / "log") as copy:
        freeze_during_copy(copy, directory / "log")
        copy.kill()
    assert cluster.goatctl("exec", "db.1", "--", "head", "-c", "20", "/data/rows") == "precious\n"


def test_a_copy_of_the_current_directory_leaves_the_owner_of_the_target(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    cluster.goatctl("exec", "db.1", "--", "sh", "-c", "chown 999 /data; chmod 750 /data")
    (directory / "inner").mkdir()
    (directory / "rows").write_text("rows")
    cluster.goatctl("cp", directory / "inner/..", "db.1:/data")
    assert cluster.goatctl("exec", "db.1", "--", "sh", "-c", "stat -c '%u %a' /data; cat /data/rows") == "999 750\nrows"


@pytest.mark.parametrize(("redirection", "problem"), [("</", "Is a directory"), (">/dev/full", "No space left")], ids=["input", "output"])
def test_a_command_fails_with_its_input_or_its_output(cluster: Cluster, redirection: str, problem: str) -> None:
    cluster.create_container_service("db", ":")
    command = cluster.command("exec", "-i", "db.1", "--", "sh", "-c", "cat; head -c 20000000 /dev/zero")
    ended = attempt("sh", "-c", f'"$@" {redirection}', "sh", *command, env=cluster.environment)
    assert (ended.returncode, problem in ended.stderr) == (1, True), ended.stderr


def test_an_interrupted_command_does_not_see_the_end_of_its_input(cluster: Cluster) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    command = cluster.command("exec", "-i", "db.1", "--", "sh", "-c", "cat >/data/part && mv /data/part /data/whole")
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=environment_with(cluster.environment)) as client:
        wait_until("the command reads", (cluster.files("data") / "part").exists)
        client.kill()
        client.wait()
    wait_until("the command has ended", lambda: "/data/whole" not in cluster.goatctl("exec", "db.1", "ps"))
    assert not (cluster.files("data") / "whole").exists()


def test_a_dump_that_a_command_does_not_get_is_named(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":")
    (directory / "dump").write_text("rows")
    ended = attempt("sh", "-c", f'"$@" <{directory}/dump', "sh", *cluster.command("exec", "db.1", "cat"), env=cluster.environment)
    assert (ended.returncode, ended.stdout) == (0, "")
    expect(ended.stderr, "add -i")


def test_a_copy_fails_if_its_task_has_ended_meanwhile(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--on-disconnect", "keep")
    (task,) = cluster.running("db")
    with (directory / "rows").open("wb") as rows:
        rows.truncate(LARGE_BYTES)
    with cluster.in_background("cp", directory / "rows", "db.1:/rows", log=directory / "log") as copy:
        freeze_during_copy(copy, directory / "log")
        cluster.docker(task["node"], f"/containers/{task['container_id']}/kill", "-X", "POST")
        copy.send_signal(signal.SIGCONT)
        assert copy.wait() == 1
    expect((directory / "log").read_text(), "the task has ended during the copy")


def test_a_copy_from_a_sealed_task_says_why_it_fails(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", ":")
    (task,) = cluster.running("db")
    cluster.goatctl("service", "restart", "db", "--monitor", "0")
    expect(cluster.refusal("cp", f"{task['id']}:/bin/busybox", directory), "the task has ended", "volume export")


def create_with_links(cluster: Cluster, directory: Path, *tmpfs: str) -> None:
    """Deploys `shop-app`, in which /config and /storage are links into its volume, and /var/run is one to /run."""
    project = Project(cluster, directory, "shop")
    project.write({"app": service("data:/data", tmpfs=list(tmpfs))}, volumes={"data": {}})
    project.apply()
    project.inside("app", "mkdir -p /var /data/storage; ln -s ../run /var/run; ln -s data/config /data/storage /; echo old >/data/config")


def test_a_copy_follows_links_into_a_volume(cluster: Cluster, directory: Path) -> None:
    create_with_links(cluster, directory)
    (directory / "new").write_text("new")
    for path in ("/config", "/storage"):
        cluster.goatctl("cp", directory / "new", f"shop-app.1:{path}")
    assert (cluster.files("shop_data") / "config").read_text() == "new"
    cluster.goatctl("cp", "shop-app.1:/storage/.", directory / "saved")
    assert (directory / "saved/new").read_text() == "new"
    expect(cluster.attempt("cp", "shop-app.1:/storage", directory / "link").stderr, 'its files are at "/data/storage"')


def test_a_link_on_either_side_replaces_no_file(cluster: Cluster, directory: Path) -> None:
    create_with_links(cluster, directory)
    (directory / "tuesday").write_text("new")
    (directory / "config").symlink_to("tuesday")
    cluster.goatctl("cp", directory / "config", "shop-app.1:/")
    assert (cluster.files("shop_data") / "config").read_text() == "new"
    (directory / "dangling").symlink_to("nowhere")
    expect(cluster.refusal("cp", directory / "dangling", "shop-app.1:/data/config"), "No such file")
    expect(cluster.refusal("cp", "shop-app.1:/config", directory / "tuesday"), "is a link, and does not replace")
    assert (cluster.files("shop_data") / "config").read_text() == (directory / "tuesday").read_text() == "new"
    expect(cluster.refusal("cp", "shop-app.1:/data/config", directory), "is a link or a device")
    (directory / "data").mkdir()
    (directory / "data/config").symlink_to("../tuesday")
    expect(cluster.refusal("cp", "shop-app.1:/data", directory), "data/config is a link or a device")
    assert (directory / "config").is_symlink() and (directory / "data/config").is_symlink()


@pytest.mark.parametrize(("tmpfs", "path"), [("/run:exec", "/run/f"), ("/run", "/var/run/f")], ids=["options", "link"])
def test_a_copy_finds_every_tmpfs(cluster: Cluster, directory: Path, tmpfs: str, path: str) -> None:
    create_with_links(cluster, directory, tmpfs)
    expect(cluster.refusal("cp", directory / "compose.yaml", f"shop-app.1:{path}"), 'in the tmpfs at "/run"')
