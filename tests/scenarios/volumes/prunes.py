"""A prune of Docker takes nothing that a transfer or its stopped tasks still need."""

import json
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest
from support.cluster import SHELL, WORKERS, Cluster, docker_cluster
from support.programs import TIMEOUT_SECONDS
from support.projects import Project, service
from support.restic import PASSWORD, locked, restic
from support.sample_data import other_than
from support.stopped_tasks import backup, db_in_local_network, transfer
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic")]

# The task ends only when the scenario has locked the store, which then keeps the backup from ending.
LINGERING = "trap 'until [ -e /data/may-end ]; do sleep 0.05; done; exit' TERM; echo row >>/data/db"


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with docker_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    return shared_cluster.reset()


def test_a_prune_of_docker_spares_the_volume_the_image_and_the_network_of_a_stopped_task(cluster: Cluster, directory: Path) -> None:
    with db_in_local_network(cluster, LINGERING, "--stop-grace", "2m") as home:
        prune_during_backup(cluster, directory, home)
        assert restic(directory / "store", "dump", "latest", "_data/db") == "row\n"
        wait_until("the next task has added its row", lambda: (cluster.files("data") / "db").read_text() == "row\nrow\n")


@pytest.mark.parametrize("end", ["kill", "stop"])
def test_a_prune_after_a_restart_of_docker_spares_the_needs_of_a_stopped_task(cluster: Cluster, directory: Path, end: str) -> None:
    with db_in_local_network(cluster, LINGERING, "--stop-grace", "2m") as home:
        prune_during_backup(cluster, directory, home, end_of_docker=end)
        wait_until("the next task has added its row", lambda: (cluster.files("data") / "db").read_text() == "row\nrow\n")


@pytest.mark.parametrize("name", ["uploads", "ab" * 32], ids=["named", "once_anonymous"])
def test_a_prune_of_docker_spares_the_other_volume_and_the_sidecar_of_a_stopped_task(cluster: Cluster, directory: Path, name: str) -> None:
    home = WORKERS[0]
    cluster.add_image("sidecar")
    # Like a volume of Compose, it has no option against prunes.
    cluster.docker(home, "/volumes/create", "--json", json.dumps({"Name": name}))
    (cluster.files(name, home) / "picture").write_text("pixels")
    db = service("data:/data", "uploads:/uploads", script=f"{LINGERING}; while sleep 0.1; do :; done", stop_grace_period="2m")
    sidecar = service(image="sidecar", pull_policy="never", network_mode="service:db")
    project = Project(cluster, directory / "shop", "shop")
    project.write({"db": db, "sidecar": sidecar}, volumes={"data": {"name": "data"}, "uploads": {"name": name}})
    project.apply()
    prune_during_backup(cluster, directory, home, "shop-db", tasks=2)
    assert (cluster.files(name, home) / "picture").read_text() == "pixels"
    assert wait_until("the sidecar runs again", lambda: project.inside("sidecar", "echo back")) == "back"


def dangling_volumes(cluster: Cluster, worker: str) -> set[str]:
    """Returns the volumes that `docker volume rm` would delete."""
    listed = json.loads(cluster.docker(worker, "/volumes?filters=" + quote(json.dumps({"dangling": ["true"]}))))
    return {volume["Name"] for volume in listed["Volumes"] or []}


def prune_during_backup(cluster: Cluster, directory: Path, home: str, name: str = "db", tasks: int = 1, end_of_docker: str = "") -> None:
    cluster.goatctl(*backup(directory, "--stop", "--detach"))
    wait_until("the task is asked to stop", lambda: transfer(cluster, "waits_for") == f"{name}.1 to stop")
    with locked(directory / "store"):
        (cluster.files("data") / "may-end").touch()
        wait_until("the task has ended", lambda: transfer(cluster, "phase") == "copying")
        if end_of_docker:
            cluster.testcluster(end_of_docker, cluster.daemon_of(home).name)
            cluster.testcluster("start", cluster.daemon_of(home).name)
            wait_until("Docker answers", lambda: cluster.docker(home, "/_ping"))
        cluster.docker(home, "/containers/prune", "-X", "POST")
        cluster.docker(home, "/networks/prune", "-X", "POST")
        cluster.docker(home, "/v1.41/volumes/prune", "-X", "POST")
        assert not {"data", "media", "uploads"} & dangling_volumes(cluster, home)
        cluster.docker(home, "/images/prune?filters=" + quote(json.dumps({"dangling": ["false"]})), "-X", "POST")
    wait_until("the backup has ended", lambda: not cluster.active_transfers())
    wait_until("only the tasks run", lambda: len(json.loads(cluster.docker(home, "/containers/json"))) == tasks)


@pytest.mark.full
def test_a_prune_of_docker_spares_the_files_and_images_that_a_transfer_has_collected(cluster: Cluster) -> None:
    cluster.create_container_service("db", LINGERING, "--mount", "data:/data", "--stop-grace", "2m")
    target = other_than(cluster.node_of("data"))
    cluster.goatctl("volume", "move", "data", "--to", target, "--detach")
    wait_until("the task is asked to stop", lambda: transfer(cluster, "waits_for") == "db.1 to stop")
    pruned = cluster.docker(target, "/v1.41/volumes/prune", "-X", "POST")
    cluster.docker(target, "/containers/prune", "-X", "POST")
    pruned += cluster.docker(target, "/images/prune?filters=" + quote(json.dumps({"dangling": ["false"]})), "-X", "POST")
    (cluster.files("data") / "may-end").touch()
    wait_until("the move has ended", lambda: not cluster.active_transfers())
    assert "goat-staging" not in pruned and SHELL not in pruned
    assert cluster.node_of("data") == target


@pytest.mark.full
def test_a_prune_of_docker_spares_a_volume_that_was_allowed_to_start_empty(cluster: Cluster) -> None:
    cluster.create_container_service("db", "echo row >/data/db", "--mount", "data:/data", "--allow-empty-volumes")
    home = cluster.node_of("data")
    cluster.remove_services()
    cluster.docker(home, "/containers/prune", "-X", "POST")
    cluster.docker(home, "/v1.41/volumes/prune", "-X", "POST")
    assert (cluster.files("data", home) / "db").read_text() == "row\n"


def test_a_prune_of_docker_spares_an_image_with_a_volume_below_usr(cluster: Cluster, directory: Path) -> None:
    cluster.add_image_with_volumes("below-usr", "/usr/src/app/media")
    cluster.create_container_service("db", LINGERING, "--mount", "data:/data", "--mount", "media:/usr/src/app/media", "--stop-grace", "2m")
    home = cluster.node_of("data")
    (cluster.files("data") / "may-end").touch()
    cluster.goatctl("service", "update", "db", "--image", "below-usr", "--no-resolve-image", "--monitor", "0")
    (cluster.files("data") / "may-end").unlink()
    try:
        prune_during_backup(cluster, directory, home)
        wait_until("the next task has added its row", lambda: (cluster.files("data") / "db").read_text() == "row\n" * 3)
    finally:
        cluster.add_image(SHELL)


def test_docker_refuses_to_remove_the_files_that_an_import_has_collected(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", LINGERING, "--mount", "data:/data", "--stop-grace", "2m")
    home = cluster.node_of("data")
    (directory / "new").mkdir()
    for name in ("picture", "may-end"):
        (directory / "new" / name).write_text("pixels")
    with cluster.in_background("volume", "import", "data", directory / "new", "--force", "--monitor", "0", log=directory / "log") as importing:
        wait_until("the task is asked to stop", lambda: any(it["waits_for"] == "db.1 to stop" for it in cluster.active_transfers()))
        dangling = dangling_volumes(cluster, home)
        (cluster.files("data") / "may-end").touch()
        assert importing.wait(TIMEOUT_SECONDS) == 0
    assert not [name for name in dangling if name.startswith("goat-staging")]
    assert (cluster.files("data") / "picture").read_text() == "pixels"
    wait_until("the staging volume is gone", lambda: "goat-staging" not in cluster.docker(home, "/volumes"))


def test_the_pin_of_an_image_has_the_name_that_its_task_needs(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", LINGERING, "--mount", "data:/data", "--stop-grace", "2m")
    cluster.goatctl(*backup(directory, "--stop", "--detach"))
    wait_until("the task is asked to stop", lambda: transfer(cluster, "waits_for") == "db.1 to stop")
    running = json.loads(cluster.docker(cluster.node_of("data"), "/containers/json"))
    (cluster.files("data") / "may-end").touch()
    wait_until("the backup has ended", lambda: not cluster.active_transfers())
    assert [it["Image"] for it in running if it["Names"][0].startswith("/goat-image-pin")] == [SHELL]
