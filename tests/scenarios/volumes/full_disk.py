"""A node whose disk is nearly full gets no new tasks, but starts the one that a backup has stopped. A full volume gets no sent files."""

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from support.cluster import WORKERS, Cluster, docker_cluster
from support.programs import expect, run
from support.restic import PASSWORD, restic
from support.sent_project import Project, service
from support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.docker, pytest.mark.requires("restic")]

DISK_BYTES = 1 << 30
# The pressure begins below 5 %.
FREE_BYTES = 45 << 20


@pytest.fixture
def cluster(programs: Path) -> Iterator[Cluster]:
    """A cluster on a small file system of its own."""
    # A prefix would make the paths of Docker's sockets too long.
    with tempfile.TemporaryDirectory(prefix="") as disk:
        run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "small", disk)
        try:
            with mock.patch.object(tempfile, "tempdir", disk), docker_cluster(programs) as cluster:
                yield cluster
        finally:
            run("umount", "--lazy", disk)


def fill_disk(cluster: Cluster) -> None:
    disk = shutil.disk_usage(cluster.root)
    assert disk.total == DISK_BYTES, "the machine's own disk must not be filled"
    run("fallocate", "--length", disk.free - FREE_BYTES, cluster.root / "filler")
    wait_until("the nodes report the pressure", lambda: cluster.goatctl("node", "ls").count("disk-pressure") == len(WORKERS))


def test_a_task_starts_again_after_a_crash_on_a_full_node(cluster: Cluster) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    (cluster.files("data") / "db").write_text("rows")
    (crashed,) = cluster.running("db")
    fill_disk(cluster)
    cluster.docker(crashed["node"], f"/containers/{crashed['container_id']}/kill", "-X", "POST")
    wait_until("another task runs", lambda: any(task["id"] != crashed["id"] for task in cluster.running("db")), timeout=60)
    assert cluster.goatctl("exec", "db.1", "cat", "/data/db") == "rows"


def test_a_task_starts_again_after_a_backup_on_a_full_node(cluster: Cluster) -> None:
    cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    (cluster.files("data") / "db").write_text("rows")
    (stopped,) = cluster.running("db")
    fill_disk(cluster)
    store = cluster.root / "store"
    cluster.goatctl("volume", "backup", "data", "--stop", "--store", store, "--password-secret", "password", "--monitor", "0")
    (task,) = cluster.running("db")
    assert task["id"] != stopped["id"]
    assert cluster.goatctl("exec", "db.1", "cat", "/data/db") == restic(store, "dump", "latest", "/_data/db") == "rows"


@pytest.mark.parametrize("has_migration", [False, True])
def test_files_that_do_not_fit_leave_the_running_task_and_its_files(cluster: Cluster, has_migration: bool) -> None:
    for worker in WORKERS:
        volume = cluster.files("app__copy.src", worker).parent
        volume.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=512k", "small", volume)
    project = Project(cluster)
    if has_migration:
        web = service("./src:/app", depends_on={"migrate": {"condition": "service_completed_successfully"}})
        project.define(web=web, migrate=service("./src:/app", script="true", restart="no"))
    else:
        project.define(web=service("./src:/app"))
    project.write("src/code", "a" * 200_000)
    project.apply()
    (task,) = cluster.running("app-web")
    project.write("src/code", "b" * 400_000)
    expect(project.refusal(), "its disk has no space")
    assert [it["id"] for it in cluster.running("app-web")] == [task["id"]]
    assert project.inside("web", "cat /app/code") == "a" * 200_000


@pytest.mark.parametrize("subpath", ["", ",volume-subpath=site"], ids=["volume", "subpath"])
def test_a_fill_that_does_not_fit_begins_again(cluster: Cluster, directory: Path, subpath: str) -> None:
    for number in range(100):
        (directory / str(number)).write_bytes(bytes(40_000))
    cluster.add_image("large:1", [directory])
    volume = cluster.files("www", "w1").parent
    volume.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=1m", "small", volume)
    options = ["--detach", "--no-resolve-image", "--pull", "never", "--constraint", "node.name==w1"]
    mount = f"type=volume,source=www,target={directory}{subpath}"
    cluster.goatctl("service", "create", "--name", "web", *options, "--mount", mount, "large:1", "--", "sleep", "9999")
    wait_until("the fill has failed", lambda: "disk-full" in cluster.goatctl("service", "ps", "web"))
    run("mount", "-o", "remount,size=32m", volume)
    wait_until("a task runs", lambda: cluster.running("web"), timeout=120)
    assert len(cluster.goatctl("exec", "web.1", "find", directory, "-type", "f", "-size", "+39999c").split()) == 100
