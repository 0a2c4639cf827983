"""Measures a move of 2 GB: its downtime against a restart, and its rate against rsync. Prints the medians.

The task writes the time every 10 ms, and changes 10 MB of the volume when it is stopped. Both copies pass a proxy of the test cluster,
without a limit and at 1 Gbit/s. rsync syncs its files as a move does, but is not encrypted.
"""

import itertools
import os
import re
import shutil
import signal
import statistics
import time
from collections.abc import Callable
from datetime import datetime
from pathlib import Path

import pytest
from support.cluster import Cluster, docker_cluster
from support.programs import run, started
from support.sample_data import differences
from support.waiting import wait_for_port, wait_until

pytestmark = [pytest.mark.benchmark, pytest.mark.docker, pytest.mark.requires("rsync")]

FILES = 20
FILE_BYTES = 100_000_000
ROUNDS = 3
TASK = f"""
change() {{ for n in $(seq {FILES}); do dd if=/dev/urandom of=/data/$n bs=500000 seek=$((n * 7)) count=1 conv=notrunc; done; }}
beat() {{ cut -d ' ' -f 1 /proc/uptime >>/data/beats; }}
trap 'beat; change; exit' TERM
while beat; do sleep 0.01; done
"""


def downtime(cluster: Cluster, action: Callable[[], object]) -> float:
    """Returns the longest time without a running task."""
    known = len((cluster.files("data") / "beats").read_text().split())
    action()
    beats = cluster.files("data") / "beats"
    size = beats.stat().st_size
    wait_until("the task runs", lambda: beats.stat().st_size > size)
    times = [float(beat) for beat in beats.read_text().split()[known - 1 :]]
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def rsync_seconds(cluster: Cluster, target: str) -> float:
    """rsync's server takes the place of the agent w3, behind its proxy."""
    server, client = cluster.ip("w3"), cluster.ip(target)
    copy = cluster.root / "copy"
    config = cluster.root / "rsyncd.conf"
    config.write_text(f"[data]\npath = {cluster.files('data')}\nuid = 0\nuse chroot = no\n")
    options = ["--no-detach", f"--config={config}", f"--address={server}", "--port=7801"]
    with started("rsync", "--daemon", *options, log=cluster.root / "rsync.log"):
        wait_for_port(server, 7801)
        began = time.monotonic()
        run("rsync", "-aHAXS", "--fsync", f"--address={client}", f"rsync://{server}:7701/data/", copy, timeout=600)
        seconds = time.monotonic() - began
    shutil.rmtree(copy)
    return seconds


def measure(cluster: Cluster) -> list[float]:
    """Returns the seconds of a restart's downtime, of a move's, of the whole move, and of rsync."""
    source = cluster.node_of("data")
    target = "w1" if source != "w1" else "w2"
    os.sync()
    of_rsync = rsync_seconds(cluster, target)
    restart = downtime(cluster, lambda: cluster.goatctl("service", "restart", "db", "--monitor", "1s"))
    os.sync()
    move = downtime(cluster, lambda: cluster.goatctl("volume", "move", "data", "--to", target, "--monitor", "0"))
    last = cluster.read("volume", "transfers")[-1]
    whole = datetime.fromisoformat(last["phase_since"]) - datetime.fromisoformat(last["started_at"])
    changes = differences(cluster.files("data", source), cluster.files("data")).splitlines()
    assert all(line.endswith(" beats") for line in changes), changes
    cluster.remove_spare_copies()
    return [restart, move, whole.total_seconds(), of_rsync]


def test_a_move_is_measured_against_a_restart_and_rsync(programs: Path) -> None:
    with docker_cluster(programs) as cluster:
        # `testcluster stop` would also close the proxy.
        os.kill(int(re.findall(r"^w3 +running +(\d+)", cluster.testcluster("status"), re.MULTILINE)[0]), signal.SIGTERM)
        cluster.wait_until_ready(2)
        cluster.create_container_service("db", TASK.strip(), "--mount", "data:/data", "--on-disconnect", "keep")
        for number in range(1, FILES + 1):
            (cluster.files("data") / str(number)).write_bytes(os.urandom(FILE_BYTES))
        print("| link | downtime of a restart | of a move | whole move | rsync | rate against rsync |")
        for name, limit in (("loopback", []), ("1 Gbit/s", ["--rate", "1000mbit"])):
            cluster.testcluster("link", "workers", "workers", *limit)
            seconds = [statistics.median(it) for it in zip(*(measure(cluster) for _ in range(ROUNDS)), strict=True)]
            print(f"| {name} | {' | '.join(f'{it:.2f} s' for it in seconds)} | {seconds[3] / seconds[2]:.2f} |", flush=True)
