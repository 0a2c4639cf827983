"""Receives the notices of a cluster of processes at a webhook, while the receiver or the managers fail."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster, process_cluster
from support.waiting import wait_until
from support.webhook import Receiver, webhook_of


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with process_cluster(programs) as cluster:
        yield cluster


@pytest.fixture
def receiver(cluster: Cluster) -> Iterator[Receiver]:
    with webhook_of(cluster) as receiver:
        yield receiver
        cluster.repair()


def test_notices_arrive_despite_a_failing_receiver_and_a_failover(cluster: Cluster, receiver: Receiver) -> None:
    assert "hidden" not in cluster.goatctl("cluster", "webhook")
    receiver.status = 503
    cluster.goatctl("service", "create", "--name", "app", "--monitor", "0", "--driver", "process", "--", "sleep", "9999")
    cluster.refusal("service", "update", "app", "--entrypoint", "false")
    refused = receiver.wait_for("update-failed", "app", 503)
    wait_until("status has the error", lambda: "503" in cluster.goatctl("status"))
    leader = cluster.kill_leader()
    receiver.status = 204
    assert receiver.wait_for("update-failed", "app")["id"] == refused["id"] == refused["header"]
    receiver.wait_for("leader-lost", leader)
    cluster.testcluster("start", leader)
    job = ["--mode", "replicated-job", "--restart-condition", "none", "--driver", "process", "--", "false"]
    cluster.attempt("service", "create", "--name", "once", *job)
    receiver.wait_for("run-failed", "once")


def test_a_manager_without_a_leader_says_so(cluster: Cluster, receiver: Receiver) -> None:
    cluster.testcluster("kill", "m1")
    cluster.testcluster("kill", "m2")
    receiver.wait_for("no-leader", "m3")
