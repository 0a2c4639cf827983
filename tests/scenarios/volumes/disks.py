"""A task does not start on the empty directory below a disk that is not mounted."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import SHELL, Cluster, started_cluster
from support.programs import expect, run
from support.waiting import wait_until

pytestmark = [pytest.mark.docker]

# Like a database, it initializes an empty directory.
DATABASE = "[ -e /data/db ] || echo none >/data/db"
MOUNTS = {
    "path": "{dir}:/data",
    "bound volume": "type=volume,source=data,target=/data,volume-opt=type=none,volume-opt=o=bind,volume-opt=device={dir}",
}


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with started_cluster(programs, "--daemons", "--managers", "1") as cluster:
        cluster.add_image(SHELL)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    return shared_cluster.reset()


@contextlib.contextmanager
def mounted(disk: Path, point: Path) -> Iterator[None]:
    run("mount", "--bind", disk, point)
    try:
        yield
    finally:
        run("umount", "--lazy", point)


def rows(cluster: Cluster) -> str:
    return wait_until("db answers", lambda: cluster.goatctl("exec", "db.1", "cat", "/data/db")).strip()


def wait_for_attempt(cluster: Cluster, service: str) -> None:
    def has_ended_or_started() -> bool:
        return bool(cluster.running(service)) or "which is not mounted" in str(cluster.read("service", "ps", service))

    wait_until(f"a task of {service} has tried to start", has_ended_or_started)


def start_without_disk(cluster: Cluster, directory: Path, mount: str) -> None:
    """Lets db write on `disk`, and then restarts it and its agent while nothing is mounted at `point`."""
    for name in ("disk", "point"):
        (directory / name / "db").mkdir(parents=True)
    with mounted(directory / "disk", directory / "point"):
        cluster.create_container_service("db", DATABASE, "--mount", mount.format(dir=directory / "point/db"), "--constraint", "node.name==w1")
        assert rows(cluster) == "none"
        (directory / "disk/db/db").write_text("rows")
        cluster.goatctl("service", "scale", "db", 0)
    cluster.testcluster("restart", "w1")
    cluster.goatctl("service", "scale", "db", 1, "--detach")
    wait_for_attempt(cluster, "db")
    assert list((directory / "point/db").iterdir()) == [] and not cluster.running("db")


@pytest.mark.parametrize("kind", MOUNTS)
def test_a_task_waits_for_its_disk(cluster: Cluster, directory: Path, kind: str) -> None:
    start_without_disk(cluster, directory, MOUNTS[kind])
    with mounted(directory / "disk", directory / "point"):
        assert rows(cluster) == "rows"
        cluster.remove_services()


def test_a_user_can_give_up_the_disk(cluster: Cluster, directory: Path) -> None:
    start_without_disk(cluster, directory, MOUNTS["path"])
    cluster.goatctl("service", "update", "db", "--allow-empty-volumes", "--monitor", "0")
    assert rows(cluster) == "none"


def test_a_reader_does_not_hold_the_empty_directory_for_the_writer(cluster: Cluster, directory: Path) -> None:
    start_without_disk(cluster, directory, MOUNTS["bound volume"])
    mount = MOUNTS["bound volume"].format(dir=directory / "point/db") + ",readonly"
    cluster.create_container_service("reader", ":", "--mount", mount, "--detach")
    wait_for_attempt(cluster, "reader")
    with mounted(directory / "disk", directory / "point"):
        assert rows(cluster) == "rows"
        cluster.remove_services()


@pytest.mark.parametrize("point", [".", ".."], ids=["files", "volume"])
def test_an_import_stops_no_task_for_a_disk_that_it_cannot_replace(cluster: Cluster, directory: Path, point: str) -> None:
    cluster.create_container_service("db", DATABASE, "--mount", "data:/data")
    (task,) = cluster.running("db")
    (directory / "db").write_text("rows")
    with mounted(cluster.files("data") / point, cluster.files("data") / point):
        expect(cluster.refusal("volume", "import", "data", directory, "--force"), "that directory cannot be replaced")
    assert [row["id"] for row in cluster.running("db")] == [task["id"]]


@pytest.mark.full
@pytest.mark.requires("bindfs")
def test_a_target_that_cannot_exchange_directories_is_refused_before_a_task_stops(cluster: Cluster) -> None:
    cluster.create_container_service("db", DATABASE, "--mount", "data:/data")
    (task,) = cluster.running("db")
    target = "w2" if task["node"] == "w1" else "w1"
    volumes = cluster.daemon_of(target) / "root/volumes"
    # Like NFS, this file system takes no flags of renameat2.
    run("bindfs", "-o", "nonempty", volumes, volumes)
    try:
        expect(cluster.refusal("volume", "move", "data", "--to", target), "cannot exchange two directories")
    finally:
        run("umount", "--lazy", volumes)
    assert [it["id"] for it in cluster.running("db")] == [task["id"]]
