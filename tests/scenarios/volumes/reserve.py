"""A transfer that does not fit ends before the disk is full, since the node's tasks would crash then."""

import contextlib
import json
import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from support.cluster import Cluster, docker_cluster
from support.programs import expect, run, temporary_directory
from support.repeating import repeated
from support.restic import PASSWORD, installed
from support.small_disk import disk_of, fill, small_disk
from support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.docker, pytest.mark.requires("restic")]

MIB = 1 << 20
# Its reserve is about 100 MiB.
DISK_BYTES = 2_048 * MIB
FREE_BYTES = 200 * MIB
LARGE_BYTES = 250 * MIB


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    """The volumes of w1 are on a small disk. The nodes have a restic that allocates a file before it writes it."""
    with temporary_directory() as tools:
        (tools / "restic").symlink_to(installed("restic"))
        with mock.patch.dict(os.environ, PATH=f"{tools}:{os.environ['PATH']}"), docker_cluster(programs) as cluster:
            cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
            with small_disk(cluster, f"size={DISK_BYTES}"):
                yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    """The shared cluster, with a service `db` on a volume `data` of w1."""
    (disk_of(shared_cluster) / "filler").unlink(missing_ok=True)
    shared_cluster.reset().create_container_service("db", ":", "--mount", "data:/data", "--constraint", "node.name==w1")
    (shared_cluster.files("data") / "db").write_text("rows")
    return shared_cluster


def leave(cluster: Cluster, free_bytes: int) -> None:
    fill(disk_of(cluster) / "filler", DISK_BYTES, free_bytes)


@contextlib.contextmanager
def never_full(cluster: Cluster) -> Iterator[None]:
    samples: list[int] = []
    with repeated(lambda: samples.append(shutil.disk_usage(disk_of(cluster)).free), 0.005):
        yield
    assert min(samples) >= MIB


def backup(store: Path, *options: object) -> list[object]:
    return ["volume", "backup", "data", "--store", store, "--password-secret", "password", "--monitor", "0", *options]


@pytest.mark.parametrize("method", [["--pause"], ["--dump", "cat /data/db"]], ids=["files", "dump"])
def test_a_backup_to_the_disk_of_its_volume(cluster: Cluster, method: list[str]) -> None:
    (cluster.files("data") / "db").write_bytes(os.urandom(LARGE_BYTES))
    store = disk_of(cluster) / f".store{method[0]}"
    leave(cluster, FREE_BYTES)
    with never_full(cluster):
        refusal = cluster.refusal(*backup(store, *method))
    expect(refusal, "there is no space for the backup")
    assert shutil.disk_usage(disk_of(cluster)).free > FREE_BYTES - 50 * MIB
    assert cluster.goatctl("exec", "db.1", "echo", "awake") == "awake\n"


def test_a_restore_of_a_file_without_holes(cluster: Cluster, directory: Path) -> None:
    (cluster.files("data") / "db").write_bytes(os.urandom(LARGE_BYTES))
    cluster.goatctl(*backup(directory / "store", "--pause"))
    leave(cluster, FREE_BYTES)
    with never_full(cluster):
        expect(cluster.refusal("volume", "restore", "data", "--as", "rehearsal", "--to", "w1"), "has no space")


def test_holes_need_no_space(cluster: Cluster, directory: Path) -> None:
    os.truncate(cluster.files("data") / "db", LARGE_BYTES)
    cluster.goatctl(*backup(directory / "store", "--pause"))
    leave(cluster, FREE_BYTES)
    cluster.goatctl("volume", "restore", "data", "--as", "rehearsal", "--to", "w1")
    assert (cluster.files("rehearsal") / "db").stat().st_size == LARGE_BYTES


def test_a_load_that_writes_more_than_its_dump(cluster: Cluster, directory: Path) -> None:
    load = f"sh -c 'while head -c {MIB} /dev/zero >>/data/log; do sleep 0.01; done; exit 1'"
    cluster.goatctl(*backup(directory / "store", "--dump", "cat /data/db", "--load", load))
    leave(cluster, FREE_BYTES)
    with never_full(cluster):
        refusal = cluster.refusal("volume", "restore", "data", "--force")
        wait_until("the command has ended", lambda: "/dev/zero" not in cluster.goatctl("exec", "db.1", "ps", "-o", "args"))
    expect(refusal, "left on the disk of data", "a second copy")


def test_two_moves_that_fit_only_alone(cluster: Cluster) -> None:
    cluster.goatctl("node", "pause", "w1")
    for name in ("one", "two"):
        cluster.create_container_service(name, ":", "--mount", f"{name}:/data")
        (cluster.files(name) / "db").write_bytes(os.urandom(LARGE_BYTES))
    cluster.goatctl("node", "activate", "w1")
    leave(cluster, FREE_BYTES + LARGE_BYTES)
    with never_full(cluster):
        for name in ("one", "two"):
            cluster.goatctl("volume", "move", name, "--to", "w1", "--detach")
        wait_until("the moves have ended", lambda: not cluster.active_transfers())
    assert any("has no space" in (row["error"] or "") for row in cluster.read("volume", "transfers")[-2:])


def test_a_volume_is_emptied_on_a_full_disk(cluster: Cluster, directory: Path) -> None:
    cluster.goatctl("service", "scale", "db", 0)
    leave(cluster, MIB)
    cluster.goatctl("volume", "import", "data", directory, "--force")
    assert not (cluster.files("data") / "db").exists()


def test_a_backup_pauses_a_task_that_docker_still_lists_as_paused(cluster: Cluster, directory: Path) -> None:
    [container] = json.loads(cluster.docker("w1", "/containers/json"))
    cluster.docker("w1", f"/containers/{container['Id']}/pause", "-X", "POST")
    records = cluster.daemon_of("w1") / "root/containers" / container["Id"]
    # As on a full disk, Docker thaws the task and cannot record that.
    run("mount", "--bind", "-o", "ro", records, records)
    try:
        cluster.docker("w1", f"/containers/{container['Id']}/unpause", "-X", "POST")
    finally:
        run("umount", records)
    assert [it["State"] for it in json.loads(cluster.docker("w1", "/containers/json"))] == ["paused"]
    since = time.time()
    cluster.goatctl(*backup(directory / "store", "--pause"))
    events = cluster.docker("w1", f"/events?since={since:.9f}&until={time.time():.9f}")
    assert "pause" in [json.loads(line)["Action"] for line in events.splitlines()]
