"""Compares `goatctl what-if` with the loss of a machine, in random clusters with a Docker daemon for each worker.

Machine N is the worker wN and the manager mN. The daemons say which containers run, since the managers may be gone.
"""

import collections
import json
import random
import time
from pathlib import Path

import pytest
from support.cluster import WORKERS, Cluster, docker_cluster

pytestmark = [pytest.mark.full, pytest.mark.docker]

CLUSTERS = 20
# Longer than the leases, and the starts that follow their end.
SETTLE_SECONDS = 20
OUTCOMES = {"goes-on": "runs", "moves": "runs", "shrinks": "shrinks", "stops": "stops"}


def create_services(cluster: Cluster, choice: random.Random) -> None:
    for number in range(choice.randint(4, 7)):
        name = f"s{number}"
        replicas = ["--replicas", choice.choice([1, 1, 2, 3, 4])]
        kinds: list[list[object]] = [
            replicas,
            ["--mode", "global"],
            ["--mount", f"{name}:/data"],
            [*replicas, "--mount", name + "-{{.Task.Slot}}:/data"],
            [*replicas, "--constraint", f"node.name=={choice.choice(WORKERS)}"],
            [*replicas, "--max-per-node", 1],
            [*replicas, "--publish", f"{8000 + number}:80"],
            # Each worker has 16 CPUs.
            [*replicas, "--cpu", 7],
        ]
        options = [*choice.choice(kinds), "--on-disconnect", choice.choice(["keep", "stop", "stop-if-isolated"])]
        cluster.create_container_service(name, ":", "--detach", *options)


def containers(cluster: Cluster, workers: list[str]) -> collections.Counter[str]:
    lists = (json.loads(cluster.docker(worker, "/containers/json")) for worker in workers)
    return collections.Counter(container["Labels"]["io.goat.service"] for found in lists for container in found)


def compare(cluster: Cluster, seed: int) -> list[str]:
    """Returns the differences."""
    choice = random.Random(seed)
    create_services(cluster, choice)
    time.sleep(SETTLE_SECONDS / 2)
    lost = choice.sample(WORKERS, choice.choice([1, 1, 1, 2]))
    managers = [worker.replace("w", "m") for worker in lost]
    (loss,) = cluster.what_if(*lost, *managers)["losses"]
    before = containers(cluster, WORKERS)
    for worker, manager in zip(lost, managers, strict=True):
        cluster.testcluster("kill", worker, "--with-tasks")
        cluster.testcluster("kill", manager)
    time.sleep(SETTLE_SECONDS)
    after = containers(cluster, [worker for worker in WORKERS if worker not in lost])
    predicted = {name: ("runs", count) for name, count in before.items()}
    predicted |= {it["name"]: (OUTCOMES[it["effect"]], it["tasks_after"]) for it in loss["services"]}
    print(f"seed {seed}: without {lost}: {dict(collections.Counter(it for it, _ in predicted.values()))}", flush=True)
    wrong = [name for name in before if after[name] != predicted[name][1]]
    return [f"seed {seed}: {name} has {after[name]} of {before[name]} tasks, not {predicted[name]}" for name in wrong]


@pytest.mark.parametrize("number", range(CLUSTERS))
def test_each_service_has_the_predicted_number_of_tasks(programs: Path, seed: int, number: int) -> None:
    with docker_cluster(programs) as cluster:
        differences = compare(cluster, seed + number)
        assert not differences, "\n".join(differences)
