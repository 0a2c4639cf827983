"""Volumes with the node or the id of their service in their names. They tie no task, or change with a rename."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import WORKERS, Cluster
from support.programs import expect
from support.projects import IDLE, Project, project_cluster, service

pytestmark = pytest.mark.docker


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    return shared_cluster.reset()


def test_a_service_returns_to_the_node_in_the_name_of_its_volume(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory / "shop", "shop")
    project.write({"db": service("data:/data")}, volumes={"data": {"name": "db-{{.Node.Hostname}}"}})
    expect(project.apply(), "shop-db starts empty whenever it moves to a new node")
    project.inside("db", "echo rows >/data/db")
    home = cluster.running("shop-db")[0]["node"]
    cluster.create_container_service("other", IDLE, "--replicas", 3, "--constraint", f"node.name=={home}")
    cluster.goatctl("service", "scale", "shop-db", 0)
    cluster.goatctl("service", "scale", "shop-db", 1, "--monitor", "0")
    assert project.inside("db", "cat /data/db") == "rows"


def test_apply_names_a_volume_that_is_on_another_node_than_its_name_says(cluster: Cluster, directory: Path) -> None:
    first, second = WORKERS[:2]
    (directory / "files").mkdir()
    (directory / "files" / "log").write_text("lines")
    for node in (first, second):
        cluster.goatctl("volume", "import", f"logs-{node}", directory / "files", "--to", second)
    project = Project(cluster, directory / "logs", "logs")
    agent = {**service("logs:/logs"), "deploy": {"mode": "global"}}
    project.write({"agent": agent}, volumes={"logs": {"name": "logs-{{.Node.Hostname}}"}})
    output = project.apply("--dry-run")
    expect(output, f"the volume logs-{first} is on {second}")
    assert f"the volume logs-{second} is on" not in output


def test_a_rename_does_not_leave_the_volume_of_the_earlier_id_behind(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory / "blog", "blog")
    volumes = {"data": {"name": "of-{{.Service.ID}}"}}
    project.write({"db": service("data:/data")}, volumes=volumes)
    project.apply()
    project.inside("db", "echo rows >/data/db")
    project.write({"store": service("data:/data")}, volumes=volumes)
    expect(project.refusal("--prune"), "data is at stake", "since the service gets another id", "`goatctl volume ls` shows")
    (name,) = [row["name"] for row in cluster.read("volume", "ls") if row["name"].startswith("of-")]
    project.write({"store": service("data:/data")}, volumes={"data": {"name": name}})
    project.apply("--prune", "--force")
    assert project.inside("store", "cat /data/db") == "rows"
