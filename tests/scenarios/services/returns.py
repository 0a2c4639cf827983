"""A worker that returns keeps its `keep` task, while Docker is still busy with the leased tasks that were killed meanwhile."""

from pathlib import Path

import pytest
from support.cluster import docker_cluster
from support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.docker]


def test_a_running_task_is_readopted_while_docker_cleans_up_after_others(programs: Path) -> None:
    with docker_cluster(programs) as cluster:
        cluster.create_container_service("web", ":", "--on-disconnect", "keep")
        (task,) = cluster.running("web")
        node = task["node"]
        cluster.create_container_service("leased", ":", "--on-disconnect", "stop", "--replicas", 30, "--constraint", f"node.name=={node}")

        def state() -> str:
            return next(str(row["state"]) for row in cluster.read("node", "ls") if row["name"] == node)

        cluster.testcluster("pause", node)
        wait_until("the node is down", lambda: state() == "down")
        cluster.testcluster("resume", node)
        wait_until("the node is back", lambda: state() == "ready")
        wait_until("only the first task runs", lambda: [row["id"] for row in cluster.running("web")] == [task["id"]])
