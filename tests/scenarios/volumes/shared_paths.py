"""A directory that all nodes see, like that of an NFS server, gets no second writer from a remedy or a cut."""

import itertools
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster, docker_cluster
from support.programs import expect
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
