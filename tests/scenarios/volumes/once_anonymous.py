"""A volume whose name Docker has chosen is guarded like any other, once a service mounts it by that name."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster
from support.programs import expect
from support.projects import Project, project_cluster, service
from support.restic import PASSWORD, restic
from support.stopped_tasks import backup
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic")]

NAME = "ab" * 32
UNUSED = "cd" * 32


@pytest.fixture
def cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        yield cluster


def create_with_docker(cluster: Cluster, name: str, rows: str) -> None:
    cluster.docker("w3", "/volumes/create", "--json", json.dumps({"Name": name}))
    (cluster.files(name, "w3") / "db").write_text(rows)


def test_a_substitute_for_a_once_anonymous_volume_displaces_no_backup(cluster: Cluster, directory: Path) -> None:
    create_with_docker(cluster, NAME, "rows")
    create_with_docker(cluster, UNUSED, "junk")
    project = Project(cluster, directory / "shop", "shop")
    project.write({"db": service("data:/data")}, volumes={"data": {"name": NAME, "external": True}})
    project.apply()
    cluster.goatctl(*backup(directory, "--pause", "--keep-last", 1, volume=NAME))

    cluster.goatctl("service", "scale", "shop-db", 0)
    wait_until("the agent has removed its containers", lambda: not json.loads(cluster.docker("w3", "/containers/json?all=1")))
    cluster.docker("w3", f"/volumes/{NAME}", "-X", "DELETE")
    create_with_docker(cluster, NAME, "else")
    assert [(row["name"], row["missing"]) for row in cluster.read("volume", "ls")] == [(NAME, True)]

    cluster.goatctl("service", "scale", "shop-db", 1, "--monitor", "0")
    wait_until("the volume has another life", lambda: "adopted" not in cluster.goatctl("volume", "ls"))
    expect(cluster.refusal("volume", "backup", NAME), "--confirm")
    assert restic(directory / "store", "dump", "latest", "_data/db") == "rows"
