"""A freeze that was stopped does not return with the next leader."""

from pathlib import Path

from support.cluster import started_cluster
from support.waiting import wait_until


def test_a_worker_that_dies_with_the_leader_after_a_stopped_freeze_is_replaced(programs: Path) -> None:
    with started_cluster(programs, "--runtime", "process") as cluster:
        cluster.create_process_service("db", "exec sleep 600", "--on-disconnect", "stop")
        (task,) = cluster.running("db")
        cluster.goatctl("cluster", "freeze", "--for", "1h")
        cluster.goatctl("cluster", "freeze", "--stop")
        wait_until("all workers have confirmed the end", lambda: "freeze" not in cluster.goatctl("status"))
        cluster.testcluster("kill", cluster.read("status")["leader"])
        cluster.testcluster("kill", task["node"], "--with-tasks")
        wait_until("the task runs elsewhere", lambda: {row["node"] for row in cluster.running("db")} - {task["node"]})
