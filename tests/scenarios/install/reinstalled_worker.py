"""A worker that joins again with an empty directory serves the data of its former node, in the same networks."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster
from support.programs import run
from support.projects import project_cluster
from support.waiting import wait_until

pytestmark = pytest.mark.docker

OTHER_CLUSTER = {"io.goat.cluster": "000000000001", "io.goat.node": "000000000002", "io.goat.network": "other"}


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        cluster.goatctl("network", "create", "shop")
        on_node = ["--network", "shop", "--constraint"]
        cluster.create_container_service("db", "httpd -h /data", "--mount", "data:/data", *on_node, "node.name==w1")
        cluster.create_container_service("web", ":", *on_node, "node.name==w2")
        (cluster.files("data") / "db").write_text("rows")
        cluster.docker("w1", "/networks/create", "--json", json.dumps({"Name": "other", "Labels": OTHER_CLUSTER}))
        yield cluster


def networks_of(cluster: Cluster, node: str) -> list[str]:
    return [network["Name"] for network in json.loads(cluster.docker("w1", "/networks")) if network["Labels"].get("io.goat.node") == node]


@pytest.mark.parametrize("left", ["everything", "docker", "kernel"])
def test_the_networks_of_the_former_node_make_way(cluster: Cluster, left: str) -> None:
    inside = cluster.in_namespace("d1")
    (former,) = re.findall(r"goat_(\w+)", run(*inside, "nft", "list", "tables"))
    (task,) = cluster.running("db")
    cluster.testcluster("kill", "w1", *([] if left == "everything" else ["--with-tasks"]))
    (network,) = wait_until("Docker answers", lambda: networks_of(cluster, former))
    if left == "docker":
        # As after a reboot.
        run(*inside, "ip", "link", "delete", f"gt{former[-4:]}v")
        run(*inside, "nft", "delete", "table", f"goat_{former}")
    if left == "kernel":
        wait_until("Docker removes the network", lambda: cluster.docker("w1", f"/networks/{network}", "-X", "DELETE") == "")
    cluster.testcluster("join", "w1")

    wait_until("a new task runs", lambda: [other for other in cluster.running("db") if other["id"] != task["id"]])
    assert wait_until("db answers", lambda: cluster.goatctl("exec", "web.1", "--", "timeout", 3, "wget", "-qO-", "http://db/db")) == "rows"
    wait_until("the former rules are gone", lambda: former not in run(*inside, "nft", "list", "tables"))
    assert networks_of(cluster, former) == []
    assert networks_of(cluster, OTHER_CLUSTER["io.goat.node"]) == ["other"]


def test_the_ended_containers_of_former_nodes_do_not_keep_a_volume(cluster: Cluster) -> None:
    cluster.remove_services()
    cluster.goatctl("volume", "rm", "data", "--node", "w1")
    wait_until("the volume is deleted", lambda: "data" not in cluster.docker_volumes("w1"))
