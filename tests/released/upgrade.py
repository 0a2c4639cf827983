#!/usr/bin/env python3
"""Builds the released commits, and runs their goatctl, workers and managers next to today's during a rolling upgrade.

tests/released/upgrade.py target/debug
"""

import re
import sys
import tarfile
from functools import partial
from pathlib import Path

import stacks
from cluster import (
    FIRST_RELEASE,
    FIXTURES,
    SECOND_RELEASE,
    TIMEOUT_SECONDS,
    Cluster,
    build,
    cluster_in,
    wait_until,
)
from open_fixtures import compare

MANAGERS = ["m1", "m2", "m3"]
WORKERS = ["w1", "w2"]
PROCESS = "service create --driver process"


def tasks(cluster: Cluster) -> list[tuple[str, str, str]]:
    """Returns all tasks, ended ones included, with their states and processes."""
    return sorted((task["id"], task["state"], task["container_id"]) for task in cluster.read("task ls --all"))


def has_printed(cluster: Cluster, programs: Path, line: str) -> bool:
    return "says hello" in cluster.goatctl(line, programs)


def use(cluster: Cluster, programs: Path, wait_options: str) -> None:
    """Takes a service through its life with one version of goatctl. It needs both workers."""
    for line in (
        f"{PROCESS} --name probe --max-per-node 1 {wait_options} -- sh -c 'echo says $WORD; exec sleep 100000'",
        f"service scale probe 2 {wait_options}",
        f"service update probe -e WORD=hello {wait_options}",
    ):
        cluster.goatctl(line, programs)
    # The first release has no `service logs`.
    for line in ("task logs probe.1", "task logs probe.2"):
        wait_until(line, partial(has_printed, cluster, programs, line))
    for line in (
        "status",
        "version",
        "node ls",
        "manager ls",
        "service ls",
        "service ps probe",
        "service inspect probe",
    ):
        assert cluster.read(line, programs) and cluster.goatctl(line, programs), line
    cluster.goatctl("service rm probe", programs)
    wait_until("the service is gone", lambda: all(task["service"] != "probe" for task in cluster.read("task ls --all")))


def have_equal_states(cluster: Cluster) -> bool:
    """Whether all managers are at one index. Fails if their rows differ there."""
    bundle = cluster.root / "debug.tar.gz"
    bundle.unlink(missing_ok=True)
    cluster.goatctl(f"operator debug --file {bundle}")
    with tarfile.open(bundle) as archive:
        files = [archive.extractfile(member) for member in archive if member.name.endswith("/about.txt")]
        states = re.findall(r"at index (\d+): (\w+)", "".join(file.read().decode() for file in files if file))
    if len(states) != len(MANAGERS) or len({index for index, _ in states}) > 1:
        return False
    assert len(set(states)) == 1, f"the managers have diverged: {states}"
    return True


def check_unknown_options_stay(cluster: Cluster, old: Path) -> None:
    """An update by the old goatctl changes only what it names."""
    options = "--user 1000 --cap-drop ALL --update-progress-deadline 7m --mount type=volume,source=data,target=/data,consistency=shared"
    cluster.goatctl(f"service create --detach --name guarded --no-resolve-image {options} registry.invalid/app:1")
    before = cluster.read("service inspect guarded")["spec"]
    assert before["container"]["user"] == "1000" and before["container"]["cap_drop"] == ["ALL"], before
    cluster.goatctl("service update guarded --detach --env A=1", old)
    after = cluster.read("service inspect guarded")["spec"]
    assert after == before | {"env": {"A": "1"}}, f"before: {before}\nafter: {after}"


def upgrade(commit: str, today: Path) -> None:
    old = build(commit)
    old_wait = "" if commit == FIRST_RELEASE else "--monitor 0"
    with cluster_in(9, old) as cluster:
        cluster.form(MANAGERS, WORKERS)
        cluster.goatctl(f"{PROCESS} --name web --replicas 4 {old_wait} sleep 100000")
        cluster.goatctl(f"{PROCESS} --name single {old_wait} sleep 100000")
        cluster.goatctl(f"{PROCESS} --name fenced --on-disconnect stop {old_wait} sleep 100000")
        if commit == SECOND_RELEASE:
            cluster.goatctl(f"{PROCESS} --name agent --mode global {old_wait} sleep 100000")
            stacks.deploy(cluster, old)
        original = tasks(cluster)

        def check(step: str) -> None:
            cluster.wait_for_managers()
            use(cluster, old, old_wait)
            if commit == SECOND_RELEASE:
                stacks.check_unchanged(cluster, today)
            assert tasks(cluster) == original, f"{step}: tasks were {original}, and are {tasks(cluster)}"
            assert all(Path("/proc", pid.removeprefix("pid:")).exists() for _, _, pid in original), step
            print(f"{commit}: {step}: the old goatctl works, and all {len(original)} tasks run as before", flush=True)

        def lead(name: str) -> None:
            cluster.wait_for_managers()
            if cluster.read("status")["leader"] != name:
                cluster.goatctl(f"operator raft transfer-leader --to {name}")

        lead("m1")
        cluster.start("m3", today)
        check("a new follower")
        cluster.start("w1", today)
        check("a new worker with an old leader")
        lead("m3")
        check("a new leader with old followers")
        cluster.start("m3", old)
        check("that manager back at the old version")
        for name in MANAGERS:
            cluster.start(name, today)
            cluster.wait_for_managers()
        check("all managers new")
        cluster.programs = today
        wait_until("the managers are at one index", lambda: have_equal_states(cluster))
        upgraded = cluster.read("cluster upgrade")
        assert upgraded["format"] > upgraded["before"], upgraded
        check("the new format with an old worker")
        cluster.start("w2", today)
        check("all members new")
        use(cluster, today, "--monitor 0")
        if commit == SECOND_RELEASE:
            stacks.check_misread_value_is_corrected(cluster, old, today)
        check_unknown_options_stay(cluster, old)
        print(f"{commit}: `service update --env A=1` by the old goatctl keeps all other options", flush=True)


def follow_remedy(today: Path) -> None:
    """A directory that today's managers refuse opens after the second release has raised its format."""
    with cluster_in(FIXTURES["format-11"][0], build(SECOND_RELEASE)) as cluster:
        printed = cluster.unpack("format-11")
        cluster.start("m1", today)
        assert cluster.processes.pop("m1").wait(TIMEOUT_SECONDS) == 1
        cluster.start("m1")
        cluster.renew_context(printed["made_at"])
        cluster.wait_for_managers()
        assert cluster.read("cluster upgrade") == {"before": 11, "format": 12}
        cluster.start("m1", today)
        cluster.wait_for_managers()
        compare(cluster, printed["outputs"])
        print("format 11: refused, and opens after the remedy", flush=True)


def main() -> None:
    today = Path(sys.argv[1]).resolve()
    for commit in (FIRST_RELEASE, SECOND_RELEASE):
        upgrade(commit, today)
    follow_remedy(today)


if __name__ == "__main__":
    main()
