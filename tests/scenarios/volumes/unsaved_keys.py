"""Redis saves its keys as it stops. If it cannot, it goes on until it is killed, so no transfer stops it then."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster, docker_cluster
from support.programs import expect, run
from support.restic import PASSWORD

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
        cluster.add_image("redis:1", [*files, *{Path(path) for path in re.findall(r"(/\S+) \(0x", run("ldd", *files))}])
        run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES},nr_inodes={INODES}", "small", disk_of(cluster))
        try:
            yield cluster
        finally:
            run("umount", "--lazy", disk_of(cluster))


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    shutil.rmtree(filler_of(shared_cluster), ignore_errors=True)
    filler_of(shared_cluster).mkdir()
    return shared_cluster.reset()


def disk_of(cluster: Cluster) -> Path:
    return cluster.daemon_of("w1") / "root/volumes"


def filler_of(cluster: Cluster) -> Path:
    return disk_of(cluster) / ".filler"


def start_redis(cluster: Cluster, arguments: str) -> None:
    """Starts it on w1, with one key."""
    start = f"ln -s /usr/bin/redis-check-rdb /dev/shm/redis-server; exec /dev/shm/redis-server {arguments}"
    options = ["--monitor", "0", "--no-resolve-image", "--pull", "never", "--user", USER, "--health-cmd", "redis-cli ping"]
    place = ["--mount", "keys:/data", "--constraint", "node.name==w1"]
    cluster.goatctl("service", "create", "--name", "redis", *options, *place, "redis:1", "--", "sh", "-c", start)
    cluster.goatctl("service", "update", "redis", "--monitor", "0", "--constraint-rm", "node.name==w1")
    shutil.chown(cluster.files("keys"), USER)
    cluster.goatctl("exec", "redis.1", "redis-cli", "set", "order", "paid")


def take_space(cluster: Cluster) -> None:
    disk = shutil.disk_usage(disk_of(cluster))
    assert disk.total == DISK_BYTES, "the machine's own disk must not be filled"
    run("fallocate", "--length", disk.free - (64 << 10), filler_of(cluster) / "file")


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
