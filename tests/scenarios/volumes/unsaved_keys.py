"""Redis saves its keys as it stops, and reads them as it starts. A transfer is refused if either would fail, or else it warns."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import WORKERS, Cluster, docker_cluster
from support.programs import expect, libraries_of
from support.projects import Project, service
from support.restic import PASSWORD
from support.small_disk import disk_of, fill, small_disk
from support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.docker, pytest.mark.requires("restic", "redis-cli", "redis-check-rdb")]

DISK_BYTES = 256 << 20
INODES = 1_000
USER = 1000
MOVE = ["volume", "move", "keys", "--to", "w2", "--monitor", "0"]


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    """The volumes of w1 are on a small disk."""
    with docker_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        # Debian's redis-server is a link to the first program.
        files = [Path("/usr/bin/redis-check-rdb"), Path("/usr/bin/redis-cli")]
        script = cluster.root / "start.sh"
        script.write_text('#!/bin/sh\n"$@"\necho ended\n')
        script.chmod(0o755)
        cluster.add_image("redis:1", [*files, *libraries_of(files), script])
        with small_disk(cluster, f"size={DISK_BYTES},nr_inodes={INODES}"):
            yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    shutil.rmtree(filler_of(shared_cluster), ignore_errors=True)
    filler_of(shared_cluster).mkdir()
    return shared_cluster.reset()


def filler_of(cluster: Cluster) -> Path:
    return disk_of(cluster) / ".filler"


def script(arguments: str, prefix: str = "exec") -> str:
    return f"ln -s /usr/bin/redis-check-rdb /dev/shm/redis-server; {prefix} /dev/shm/redis-server {arguments}"


def creation(arguments: str, prefix: str = "exec") -> list[str]:
    """Returns the command that creates the service on w1."""
    options = ["--monitor", "0", "--no-resolve-image", "--pull", "never", "--user", str(USER), "--health-cmd", "redis-cli ping"]
    place = ["--mount", "keys:/data", "--constraint", "node.name==w1"]
    return ["service", "create", "--name", "redis", *options, *place, "redis:1", "--", "sh", "-c", script(arguments, prefix)]


def start_redis(cluster: Cluster, arguments: str, prefix: str = "exec") -> None:
    """Starts it on w1, with one key."""
    cluster.goatctl(*creation(arguments, prefix))
    cluster.goatctl("service", "update", "redis", "--monitor", "0", "--constraint-rm", "node.name==w1")
    shutil.chown(cluster.files("keys"), USER)
    cluster.goatctl("exec", "redis.1", "redis-cli", "set", "order", "paid")


def backup_command(directory: Path, method: str) -> list[str]:
    return ["volume", "backup", "keys", method, "--store", str(directory / "store"), "--password-secret", "password", "--monitor", "0"]


def warnings_of(cluster: Cluster, *words: str) -> str:
    ended = cluster.attempt(*words)
    assert ended.returncode == 0, ended.stderr
    return ended.stderr


def turn_on_log(cluster: Cluster) -> None:
    cluster.goatctl("exec", "redis.1", "redis-cli", "config", "set", "appendonly", "yes")
    state = ["exec", "redis.1", "redis-cli", "info", "persistence"]
    wait_until("the log is written", lambda: {"aof_enabled:1", "aof_rewrite_in_progress:0"} <= set(cluster.goatctl(*state).split()))


def take_space(cluster: Cluster, free_bytes: int = 64 << 10) -> None:
    fill(filler_of(cluster) / "file", DISK_BYTES, free_bytes)


def take_inodes(cluster: Cluster) -> None:
    with pytest.raises(OSError, match="No space"):
        for number in range(INODES):
            (filler_of(cluster) / str(number)).touch()


@pytest.mark.parametrize("obstacle", ["free some space", "takes no new file", "may not write"])
def test_a_redis_that_cannot_save_is_not_stopped(cluster: Cluster, directory: Path, obstacle: str) -> None:
    start_redis(cluster, "--dir /data")
    if obstacle == "free some space":
        take_space(cluster)
    elif obstacle == "takes no new file":
        take_inodes(cluster)
    else:
        shutil.chown(cluster.files("keys"), 0)
    backup = ["volume", "backup", "keys", "--stop", "--store", directory / "store", "--password-secret", "password"]
    for command in (MOVE, backup):
        expect(cluster.refusal(*command), "could not save its keys", obstacle)
        assert cluster.goatctl("exec", "redis.1", "redis-cli", "get", "order").strip() == "paid"
    shutil.rmtree(filler_of(cluster))
    shutil.chown(cluster.files("keys"), USER)
    cluster.goatctl(*MOVE)
    assert cluster.node_of("keys") == "w2"
    assert cluster.goatctl("exec", "redis.1", "redis-cli", "get", "order").strip() == "paid"


def test_a_cache_outside_of_the_volume_prevents_no_move(cluster: Cluster) -> None:
    start_redis(cluster, "--dir / --save ''")
    cluster.goatctl(*MOVE)
    assert cluster.node_of("keys") == "w2"


@pytest.mark.parametrize("is_in_file", [False, True])
def test_a_redis_that_would_get_no_signal_is_not_stopped(cluster: Cluster, is_in_file: bool) -> None:
    if is_in_file:
        start_redis(cluster, "--dir /data", prefix=f"exec {cluster.root}/start.sh")
    else:
        start_redis(cluster, "--dir /data; echo ended", prefix="")
    expect(cluster.refusal(*MOVE), "could not save its keys", "passes on no signal")
    assert cluster.goatctl("exec", "redis.1", "redis-cli", "get", "order").strip() == "paid"


def test_a_shell_with_a_trap_prevents_no_move(cluster: Cluster) -> None:
    start_redis(cluster, "--dir /data & wait; wait", prefix="trap 'kill $!' TERM;")
    cluster.goatctl(*MOVE)
    assert cluster.goatctl("exec", "redis.1", "redis-cli", "get", "order").strip() == "paid"


@pytest.mark.parametrize("cause", ["none", "no save points", "a trap that does not wait"])
def test_a_stop_without_a_new_dump_gets_a_warning(cluster: Cluster, directory: Path, cause: str) -> None:
    if cause == "a trap that does not wait":
        start_redis(cluster, "--dir /data & wait", prefix="trap : TERM;")
    else:
        start_redis(cluster, "--dir /data" if cause == "none" else "--dir /data --save ''")
    for command in (backup_command(directory, "--stop"), MOVE):
        cluster.goatctl("exec", "redis.1", "redis-cli", "save")
        cluster.goatctl("exec", "redis.1", "redis-cli", "set", "late", "key")
        warnings = warnings_of(cluster, *command)
        is_lost = cluster.goatctl("exec", "redis.1", "redis-cli", "get", "late").strip() != "key"
        assert is_lost == (cause != "none")
        assert ("has not saved as it stopped" in warnings) == is_lost, warnings


def test_an_import_into_another_volume_warns_of_the_keys_that_its_stop_has_cost(cluster: Cluster, directory: Path) -> None:
    start_redis(cluster, "--dir /data --save ''")
    cluster.goatctl("service", "update", "redis", "--monitor", "0", "--mount", "keys:/data", "--mount", "settings:/settings")
    (directory / "redis.conf").write_text("# new")
    expect(warnings_of(cluster, "volume", "import", "settings", str(directory), "--force", "--monitor", "0"), "has not saved as it stopped")


@pytest.mark.parametrize("path", ["backup.rdb", "data/dump.rdb"])
def test_a_dump_that_the_server_would_not_find_is_not_imported(cluster: Cluster, directory: Path, path: str) -> None:
    start_redis(cluster, "--dir /data")
    cluster.goatctl("exec", "redis.1", "redis-cli", "save")
    (directory / path).parent.mkdir(exist_ok=True)
    shutil.copy(cluster.files("keys") / "dump.rdb", directory / path)
    command = ["volume", "import", "keys", directory, "--owner", f"{USER}:{USER}", "--force", "--monitor", "0"]
    expect(cluster.refusal(*command), 'Redis reads "dump.rdb" in keys', f'have only "{path}"')
    (directory / path).rename(directory / "dump.rdb")
    cluster.goatctl(*command)
    assert cluster.goatctl("exec", "redis.1", "redis-cli", "get", "order").strip() == "paid"


def test_a_pause_warns_of_the_keys_in_memory(cluster: Cluster, directory: Path) -> None:
    start_redis(cluster, "--dir /data")
    expect(warnings_of(cluster, *backup_command(directory, "--pause")), "lacks all its keys; use --stop")
    turn_on_log(cluster)
    assert "Redis" not in warnings_of(cluster, *backup_command(directory, "--pause"))


@pytest.mark.parametrize("has_dump", [False, True])
def test_a_log_is_not_restored_unnoticed_for_a_server_that_reads_none(cluster: Cluster, directory: Path, has_dump: bool) -> None:
    start_redis(cluster, "--dir /data")
    if has_dump:
        cluster.goatctl("exec", "redis.1", "redis-cli", "save")
    turn_on_log(cluster)
    cluster.goatctl("exec", "redis.1", "redis-cli", "set", "order", "shipped")
    cluster.goatctl(*backup_command(directory, "--pause"))
    cluster.goatctl("service", "restart", "redis", "--monitor", "0")
    restore = ["volume", "restore", "keys", "--force", "--monitor", "0"]
    if has_dump:
        expect(warnings_of(cluster, *restore), "their append-only file is newer")
    else:
        expect(cluster.refusal(*restore), "an append-only file of Redis and no dump")
    cluster.goatctl("service", "scale", "redis", "0")
    cluster.goatctl(*restore)
    cluster.goatctl("service", "update", "redis", "--force", "--", "sh", "-c", script("--dir /data --appendonly yes"))
    cluster.goatctl("service", "scale", "redis", "1")
    assert cluster.goatctl("exec", "redis.1", "redis-cli", "get", "order").strip() == "shipped"


def test_an_update_turns_on_no_log_in_a_directory_that_the_command_does_not_name(cluster: Cluster) -> None:
    cluster.goatctl(*[word.replace("keys:/data", "keys:/srv") for word in creation("", prefix="cd /srv; exec")])
    shutil.chown(cluster.files("keys"), USER)
    cluster.goatctl("exec", "redis.1", "redis-cli", "set", "order", "paid")
    with_log = ["--", "sh", "-c", script("--appendonly yes", prefix="cd /srv; exec")]
    expect(cluster.refusal("service", "update", "redis", "--monitor", "0", *with_log), "writes no append-only file in keys")
    assert cluster.goatctl("exec", "redis.1", "redis-cli", "get", "order").strip() == "paid"


def test_a_dump_does_not_replace_the_log_that_a_server_reads(cluster: Cluster, directory: Path) -> None:
    start_redis(cluster, "--dir /data")
    cluster.goatctl("volume", "backup", "keys", "--stop", "--store", directory / "store", "--password-secret", "password", "--monitor", "0")
    turn_on_log(cluster)
    expect(cluster.refusal("volume", "restore", "keys", "--force"), "no append-only file")
    cluster.goatctl("volume", "backup", "keys", "--pause")
    cluster.goatctl("volume", "restore", "keys", "--force", "--monitor", "0")


def test_a_log_that_was_set_aside_is_none(cluster: Cluster, directory: Path) -> None:
    start_redis(cluster, "--dir /data")
    turn_on_log(cluster)
    cluster.goatctl("exec", "redis.1", "redis-cli", "save")
    files = cluster.files("keys")
    shutil.copy(files / "dump.rdb", directory)
    shutil.copytree(files / "appendonlydir", directory / "appendonlydir.bak")
    expect(cluster.refusal("volume", "import", "keys", directory, "--force"), "no append-only file that its server reads")
    cluster.goatctl("service", "scale", "redis", "0")
    (files / "appendonlydir").rename(files / "appendonlydir.bak")
    cluster.goatctl("service", "rm", "redis")
    expect(cluster.refusal(*creation("--dir /data --appendonly yes")), "Redis would ignore its dump in keys")


def test_a_server_with_a_new_log_does_not_start_on_a_dump(cluster: Cluster) -> None:
    start_redis(cluster, "--dir /data")
    cluster.goatctl("service", "rm", "redis")
    wait_until("the dump is written", (cluster.files("keys") / "dump.rdb").exists)
    expect(cluster.refusal(*creation("--dir /data --appendonly yes")), "Redis would ignore its dump in keys")
    cluster.goatctl("service", "rm", "redis")
    cluster.goatctl(*creation("--dir /data"))
    turn_on_log(cluster)
    cluster.goatctl("service", "rm", "redis")
    cluster.goatctl(*creation("--dir /data --appendonly yes"))
    assert cluster.goatctl("exec", "redis.1", "redis-cli", "get", "order").strip() == "paid"


def test_an_update_does_not_bring_back_a_log_that_the_running_server_has_left(cluster: Cluster) -> None:
    start_redis(cluster, "--dir /data")
    turn_on_log(cluster)
    cluster.goatctl("service", "update", "redis", "--monitor", "0", "--env", "ANY=change")
    cluster.goatctl("exec", "redis.1", "redis-cli", "set", "order", "shipped")
    with_log = ["--", "sh", "-c", script("--dir /data --appendonly yes")]
    expect(cluster.refusal("service", "update", "redis", "--monitor", "0", *with_log), "writes no append-only file in keys")
    assert cluster.goatctl("exec", "redis.1", "redis-cli", "get", "order").strip() == "shipped"


def test_a_rollback_does_not_bring_back_the_log_of_a_config_file(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory / "shop", "shop")
    redis = service("keys:/data", "./redis.conf:/etc/redis.conf", script=script("/etc/redis.conf"), image="redis:1")
    project.write({"redis": {**redis, "healthcheck": {"test": ["CMD", "redis-cli", "ping"]}}}, volumes={"keys": {}})
    for setting in ("yes", "no"):
        project.put("redis.conf", f"dir /data\nappendonly {setting}\n")
        project.apply()
    project.inside("redis", "redis-cli set order paid")
    expect(cluster.refusal("service", "rollback", "shop-redis", "--monitor", "0"), "writes no append-only file in shop_keys")
    assert project.inside("redis", "redis-cli get order") == "paid"


def test_a_server_that_has_left_the_log_of_its_command_is_not_stopped(cluster: Cluster) -> None:
    cluster.create_container_service("owner", f"chown {USER} /data", "--mount", "keys:/data", "--constraint", "node.name==w1")
    wait_until("the volume has its owner", lambda: cluster.files("keys").stat().st_uid == USER)
    cluster.goatctl("service", "rm", "owner")
    start_redis(cluster, "--dir /data --appendonly yes")
    cluster.goatctl("exec", "redis.1", "redis-cli", "config", "set", "appendonly", "no")
    cluster.goatctl("exec", "redis.1", "redis-cli", "set", "order", "shipped")
    expect(cluster.refusal(*MOVE), "has stopped writing the append-only file")
    turn_on_log(cluster)
    cluster.goatctl(*MOVE)
    assert cluster.goatctl("exec", "redis.1", "redis-cli", "get", "order").strip() == "shipped"


def test_a_log_that_the_next_task_ignores_hides_no_lost_keys(cluster: Cluster) -> None:
    start_redis(cluster, "--dir /data --save ''")
    turn_on_log(cluster)
    expect(warnings_of(cluster, *MOVE), "has not saved as it stopped")


def test_a_dump_is_not_imported_for_a_server_with_a_log_on_another_node(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("redis", ": redis-server --appendonly yes", "--mount", "keys:/data")
    other = next(worker for worker in WORKERS if worker != cluster.node_of("keys"))
    (directory / "dump.rdb").write_text("keys")
    expect(cluster.refusal("volume", "import", "keys", directory, "--to", other, "--force"), "no append-only file")


def test_a_dump_does_not_move_to_a_disk_without_room_for_the_next(cluster: Cluster) -> None:
    cluster.create_container_service("db", ":", "--mount", "keys:/data", "--constraint", "node.name!=w1")
    cluster.goatctl("service", "update", "db", "--monitor", "0", "--constraint-rm", "node.name!=w1")
    (cluster.files("keys") / "dump.rdb").write_bytes(os.urandom(40 << 20))
    take_space(cluster, free_bytes=70 << 20)
    expect(cluster.refusal("volume", "move", "keys", "--to", "w1"), "no space for the next dump")


def test_a_config_file_in_a_writable_directory_does_not_bring_back_an_old_log(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory / "shop", "shop")
    check = {"test": "redis-cli ping", "interval": "200ms"}
    db = service("keys:/data", "./etc:/redis", script=script("/redis/redis.conf"), image="redis:1", healthcheck=check)
    project.write({"db": db}, volumes={"keys": {}})
    for setting, order in (("yes", "new"), ("no", "paid")):
        project.put("etc/redis.conf", f"dir /data\nappendonly {setting}\n")
        project.apply()
        project.inside("db", f"redis-cli set order {order}")
    project.put("etc/redis.conf", "dir /data\nappendonly yes\n")
    expect(project.refusal(), "the running Redis writes no append-only file")
    assert project.inside("db", "redis-cli get order") == "paid"


def test_a_redis_restarts_with_the_config_file_that_it_has_rewritten(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory / "shop", "shop")
    check = {"test": "redis-cli ping", "interval": "200ms"}
    db = service("keys:/data", "./etc:/redis", script=script("/redis/redis.conf"), image="redis:1", healthcheck=check)
    project.write({"db": db}, volumes={"keys": {}})
    project.put("etc/redis.conf", "dir /data\nappendonly yes\n")
    project.apply()
    project.inside("db", "redis-cli config set appendonly no && redis-cli config rewrite && redis-cli set order paid")
    cluster.goatctl("service", "restart", "shop-db", "--monitor", "0")
    assert project.inside("db", "redis-cli get order") == "paid"


def test_a_transfer_does_not_stop_a_redis_whose_config_file_has_got_a_log(cluster: Cluster, directory: Path) -> None:
    config = directory / "redis.conf"
    config.write_text("dir /data\n")
    words = creation("/redis.conf")
    cluster.goatctl(*words[:2], "--mount", f"{config}:/redis.conf:ro", *words[2:])
    cluster.goatctl("service", "update", "redis", "--monitor", "0", "--constraint-rm", "node.name==w1")
    shutil.chown(cluster.files("keys"), USER)
    cluster.goatctl("exec", "redis.1", "redis-cli", "set", "order", "paid")
    config.write_text("dir /data\nappendonly yes\n")
    for command in (backup_command(directory, "--stop"), MOVE):
        expect(cluster.refusal(*command), "writes no append-only file")
        assert cluster.goatctl("exec", "redis.1", "redis-cli", "get", "order").strip() == "paid"
