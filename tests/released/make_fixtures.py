#!/usr/bin/env python3
"""Writes the archives in fixtures/ with the programs of earlier commits. Requires root.

    tests/released/make_fixtures.py [NAME...]

| in an archive | contents |
| --- | --- |
| `m1`, `m2` | data directories of two managers: the first has the whole log, the second a Raft snapshot |
| `w1` | the data directory of a worker |
| `config` | goatctl's context |
| `backup` | a saved snapshot |
| `printed.json` | the output of that commit's goatctl, by command |
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import tarfile
import time
import uuid
import zlib
from pathlib import Path

from cluster import (
    FIXTURE_ROOT,
    FIXTURES,
    HERE,
    SECOND_RELEASE,
    Cluster,
    build,
    cluster_in,
    wait_until,
)

PROCESS = "service create --driver process"
# No worker runs containers, so these services stay pending, and nothing is pulled.
CONTAINER = "service create --detach"
IMAGE = "registry.invalid/app:1"


def use_first_format(cluster: Cluster) -> None:
    for line in (
        f"{PROCESS} --name web --replicas 2 -e MODE=a -l team=a --cpu 0.1 --memory 16MiB --stop-grace 3s sleep 100000",
        "service update web -e MODE=b",
        f"{PROCESS} --name single --on-disconnect stop --constraint zone==a --health-cmd true sleep 100000",
        f"{PROCESS} --name gone sleep 100000",
        "service rm gone",
        f"{PROCESS} --detach --name failing --restart no false",
        (
            f"{CONTAINER} --name db --replicas 3 -p 8080:80 -p 5353:53/udp --mount data:/data --mount /srv:/srv:ro "
            "--limit-cpu 2 --limit-memory 1GiB --disk 1GiB --restart on-failure:5 --restart-delay 7s --strategy binpack "
            f"--max-per-node 1 --health-http 80/ready --health-retries 7 --command /app {IMAGE} -- --verbose"
        ),
        "cluster issue-client ann --file ann.pem",
    ):
        cluster.goatctl(line)
    wait_until("the task has failed", lambda: cluster.read("task ls --all --state failed"))


def use_format_12(cluster: Cluster) -> None:
    cluster.goatctl("secret create password - -l team=a", stdin="open sesame")
    cluster.goatctl("cluster rotate-key")
    cluster.goatctl("config create settings -", stdin="level = 3")
    cluster.goatctl("registry login registry.invalid -u ann", stdin="no password")
    for line in (
        "cluster settings --allow-privileged",
        "node label w1 operator/rack=7",
        "cluster issue-client bob --file bob.pem",
        "cluster client revoke bob",
        "network create lan --subnet 10.9.0.0/16 --opt encrypted --attachable --ipv6 --label team=a",
        f"{PROCESS} --name agent --mode global --monitor 0 sleep 100000",
        "service update web --monitor 0 --update-monitor 1s --update-order start-first -e MODE=c",
        "service rollback web --monitor 0",
        f"{PROCESS} --name migrate --mode replicated-job --replicas 2 true",
        f"{PROCESS} --name nightly --mode replicated-job --schedule '0 3 29 2 *' --start-deadline 1s true",
        (
            f"{CONTAINER} --name shop --no-resolve-image --network lan -p published=8443,target=443,mode=ingress "
            "--secret password --config settings --user 1000:1000 --cap-drop ALL --read-only --init --pids-limit 99 "
            "--sysctl net.core.somaxconn=99 --ulimit nofile=99 --mount type=tmpfs,target=/scratch --privileged "
            "--affinity zone==a --placement-pref spread=zone --generic-resource gpu=1 --health-grpc 443 --pull always "
            f"--canary 1 --update-failure-action rollback --stop-delay 2s {IMAGE}"
        ),
    ):
        cluster.goatctl(line)


def record(cluster: Cluster, has_format_12: bool) -> None:
    lines = ["service ls", "task ls --all", "node ls", "context ls", "operator snapshot inspect backup"]
    lines += [f"service inspect {service['name']}" for service in cluster.read("service ls")]
    if has_format_12:
        lines += [f"{kind} ls" for kind in ("secret", "config", "registry", "network")]
        lines += ["config inspect settings", "cluster settings", "service history web", "job runs migrate"]
    printed = {"made_at": int(time.time()), "outputs": {line: cluster.read(line) for line in lines}}
    (cluster.root / "printed.json").write_text(json.dumps(printed, indent=1))


def run_releases(cluster: Cluster, commits: list[str]) -> None:
    """Runs a cluster with each commit in turn."""
    cluster.form(["m1", "m2"], ["w1"])
    use_first_format(cluster)
    for commit in commits:
        cluster.programs = build(commit)
        for member, options in (("m2", "--snapshot-entries 100"), ("m1", ""), ("w1", "")):
            cluster.start(member, options=options)
            cluster.wait_for_managers()
        cluster.goatctl("cluster upgrade")
    if SECOND_RELEASE in commits:
        use_format_12(cluster)
    while not list(cluster.root.glob("m2/snapshots/*")):
        cluster.goatctl("cluster join-token worker --rotate")
    cluster.stop("w1")
    cluster.goatctl("operator snapshot save backup")
    record(cluster, SECOND_RELEASE in commits)


def run_with_format_11(cluster: Cluster) -> None:
    """Starts a manager from a backup whose format is lowered to 11. Format 12 adds only networks, which it lacks."""
    cluster.form(["m1"], ["w1"])
    use_first_format(cluster)
    cluster.goatctl("operator snapshot save backup")
    cluster.kill_all()
    for member in ("m1", "w1"):
        shutil.rmtree(cluster.root / member)
    # core/row-file has the layout. The first row is the cluster's, with a key of one byte.
    file = bytearray((cluster.root / "backup").read_bytes()[:-4].replace(b"\xa6format\x0c", b"\xa6format\x0b"))
    file[16 + int.from_bytes(file[12:16], "little") + 9] = 11
    (cluster.root / "backup").write_bytes(file + zlib.crc32(file).to_bytes(4, "little"))
    cluster.restore()
    cluster.wait_for_managers()
    record(cluster, has_format_12=False)


def write(name: str) -> None:
    subnet, commits = FIXTURES[name]
    subprocess.run(["mount", "-t", "tmpfs", "fixture", FIXTURE_ROOT], check=True)
    with cluster_in(subnet, build(commits[0]), FIXTURE_ROOT) as cluster:
        if name == "format-11":
            run_with_format_11(cluster)
        else:
            run_releases(cluster, commits)
    # It names the path of the program.
    (FIXTURE_ROOT / "w1/watchdog.lock").unlink(missing_ok=True)
    with tarfile.open(HERE / f"fixtures/{name}.tar.gz", "w:gz") as archive:
        for entry in ("m1", "m2", "w1", "config", "backup", "printed.json"):
            if (FIXTURE_ROOT / entry).exists():
                archive.add(FIXTURE_ROOT / entry, entry)


def main() -> None:
    if os.getpid() != 1:
        for name in sys.argv[1:] or FIXTURES:
            for commit in FIXTURES[name][1]:
                build(commit)
        # The files contain the host's name, the id of its boot and their own paths, so all are replaced.
        os.execvp("unshare", ["unshare", "--uts", "--net", "--pid", "--fork", "--mount-proc", *sys.argv])
    socket.sethostname("fixture")
    subprocess.run(["mount", "-t", "tmpfs", "fixture", "/proc/sys/kernel/random"], check=True)
    Path("/proc/sys/kernel/random/boot_id").write_text(f"{uuid.uuid4()}\n")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    (HERE / "fixtures").mkdir(exist_ok=True)
    for name in sys.argv[1:] or FIXTURES:
        write(name)


if __name__ == "__main__":
    main()
