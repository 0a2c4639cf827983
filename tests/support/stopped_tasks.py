"""The parts of scenarios that look at a task while a transfer has stopped it."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from support.cluster import WORKERS, Cluster
from support.waiting import wait_until


def backup(directory: Path, *options: object, volume: str = "data") -> list[object]:
    return ["volume", "backup", volume, "--store", directory / "store", "--password-secret", "password", "--monitor", "0", *options]


def transfer(cluster: Cluster, key: str) -> str:
    """Returns a field of the newest transfer."""
    return str(cluster.read("volume", "transfers")[-1][key])


@contextlib.contextmanager
def db_in_local_network(cluster: Cluster, script: str, *options: str) -> Iterator[str]:
    """Runs `db` in a network that only its node has, and provides that node."""
    home = WORKERS[0]
    cluster.docker(home, "/networks/create", "--json", json.dumps({"Name": "by-hand"}))
    for worker in WORKERS[1:]:
        cluster.goatctl("node", "pause", worker)
    cluster.create_container_service("db", script, "--mount", "data:/data", "--network", "by-hand,scope=local", *options)
    for worker in WORKERS[1:]:
        cluster.goatctl("node", "activate", worker)
    try:
        yield home
    finally:
        (cluster.files("data") / "may-end").touch()
        cluster.remove_services()
        wait_until("the network is gone", lambda: cluster.docker(home, "/networks/prune", "-X", "POST") and "by-hand" not in cluster.docker(home, "/networks"))
