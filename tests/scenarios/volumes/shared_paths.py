"""A directory that all nodes see, like that of an NFS server, gets no second writer from a remedy or a cut."""

import itertools
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster, docker_cluster
from support.programs import expect
from support.projects import Project, service
from support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.docker]

WRITER = "while sleep 0.1; do echo $GOAT_TASK_ID >>/data/log; done"


@pytest.fixture
def cluster(programs: Path) -> Iterator[Cluster]:
    with docker_cluster(programs) as cluster:
        yield cluster


def lines_in(path: Path) -> list[str]:
    return (path / "log").read_text().split()


def assert_one_handover(path: Path, first: str) -> None:
    wait_until("another task has written for a while", lambda: sum(line != first for line in lines_in(path)) >= 30)
    writers = [task for task, _ in itertools.groupby(lines_in(path))]
    assert len(writers) == 2, writers


def test_what_if_advises_no_second_replica_for_a_directory_on_a_server(cluster: Cluster) -> None:
    path = cluster.root / "server"
    path.mkdir()
    cluster.create_container_service("db", WRITER, "--mount", f"{path}:/data")
    first = wait_until("db writes", lambda: lines_in(path))[0]
    # The drain shows the managers that a second node has the data.
    home = cluster.running("db")[0]["node"]
    cluster.goatctl("node", "drain", home)
    assert_one_handover(path, first)
    cluster.goatctl("node", "activate", home)
    (loss,) = cluster.what_if(cluster.running("db")[0]["node"])["losses"]
    (remedy,) = [finding["remedy"] for finding in loss["findings"] if finding["kind"] == "service"]
    expect(remedy, "# no remedy")


def test_a_cut_gives_the_directory_of_a_slot_no_second_writer(cluster: Cluster) -> None:
    for slot in (1, 2):
        (cluster.root / f"data-{slot}").mkdir()
    cluster.create_container_service("shard", WRITER, "--replicas", 2, "--mount", cluster.root / "data-{{.Task.Slot}}:/data")
    path = cluster.root / "data-1"
    first = wait_until("the first slot writes", lambda: lines_in(path))[0]
    (home,) = [task["node"] for task in cluster.running("shard") if task["slot"] == 1]
    cluster.testcluster("isolate", home)
    assert_one_handover(path, first)
    cluster.repair()
    assert_one_handover(path, first)


def test_services_that_share_a_path_run_together_or_get_a_warning(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory / "shop", "shop")
    media = directory / "media"
    media.mkdir()
    services = {"web": service(f"{media}:/media"), "thumbnails": service(f"{media}:/in"), "nginx": service(f"{media}:/srv:ro")}
    services["backup"] = service(f"{directory}:/all:ro")
    project.write(services)
    assert "both mount" not in project.apply()
    (home,) = {task["node"] for name in services for task in cluster.running(f"shop-{name}")}
    services["nginx"]["deploy"]["placement"] = {"constraints": [f"node.hostname != {home}"]}
    project.write(services)
    expect(project.apply(), f'both mount "{media}", and each sees the files of its own node')
    expect(cluster.goatctl("status"), "and shop-nginx on", f'both mount "{media}"')


def test_a_service_starts_where_its_step_has_written_its_path(cluster: Cluster, directory: Path) -> None:
    # By chance, a service would get the node of its step in one of three runs.
    for name in ("one", "two", "three", "four"):
        project = Project(cluster, directory / name, name)
        (directory / f"{name}-data").mkdir()
        project.write({"web": service(f"{directory}/{name}-data:/data", pre_start=[{"command": ["touch", "/data/schema"]}])})
        project.apply()
        assert cluster.running(f"{name}-web")[0]["node"] == cluster.read("service", "ps", f"{name}-web-pre-start-1")[0]["node"]
