"""The goatctl, workers and managers of each release run next to today's during a rolling upgrade."""

import re
import tarfile
from functools import partial
from pathlib import Path

import pytest
from support import old_stacks
from support.clients import curl
from support.mixed_cluster import MixedCluster, mixed_cluster
from support.printed import compare
from support.programs import TIMEOUT_SECONDS, expect
from support.releases import (
    FIRST_RELEASE,
    FORMAT_11,
    FORMATS,
    SECOND_RELEASE,
    released_programs,
)
from support.waiting import wait_until

pytestmark = pytest.mark.full

SUBNET = 9
MANAGERS = ["m1", "m2", "m3"]
WORKERS = ["w1", "w2"]
PROCESS = "service create --driver process"
HTTP_PORT = 18080
HOST = "shop.example.org"


def tasks(cluster: MixedCluster) -> list[tuple[str, str, str]]:
    """Returns all tasks, ended ones included, with their states and processes."""
    return sorted((task["id"], task["state"], task["container_id"]) for task in cluster.read("task", "ls", "--all"))


def has_printed(cluster: MixedCluster, programs: Path, task: str) -> bool:
    return "says hello" in cluster.goatctl("task", "logs", task, programs=programs)


def use(cluster: MixedCluster, programs: Path, wait_options: str) -> None:
    """Takes a service through its life with one version of goatctl. It needs both workers."""
    for line in (
        f"{PROCESS} --name probe --max-per-node 1 {wait_options} -- sh -c 'echo says $WORD; exec sleep 100000'",
        f"service scale probe 2 {wait_options}",
        f"service update probe -e WORD=hello {wait_options}",
    ):
        cluster.goatctl_line(line, programs=programs)
    # The first release has no `service logs`.
    for task in ("probe.1", "probe.2"):
        wait_until(f"{task} has printed", partial(has_printed, cluster, programs, task))
    for line in ("status", "version", "node ls", "manager ls", "service ls", "service ps probe", "service inspect probe"):
        assert cluster.read(*line.split(), programs=programs) and cluster.goatctl_line(line, programs=programs), line
    cluster.goatctl("service", "rm", "probe", programs=programs)
    wait_until("the service is gone", lambda: all(task["service"] != "probe" for task in cluster.read("task", "ls", "--all")))


def have_equal_states(cluster: MixedCluster) -> bool:
    """Whether all managers are at one index. Fails if their rows differ there."""
    bundle = cluster.root / "debug.tar.gz"
    bundle.unlink(missing_ok=True)
    cluster.goatctl("operator", "debug", "--file", bundle)
    with tarfile.open(bundle) as archive:
        files = [archive.extractfile(member) for member in archive if member.name.endswith("/about.txt")]
        states = re.findall(r"at index (\d+): (\w+)", "".join(file.read().decode() for file in files if file))
    if len(states) != len(MANAGERS) or len({index for index, _ in states}) > 1:
        return False
    assert len(set(states)) == 1, f"the managers have diverged: {states}"
    return True


def check_unknown_options_stay(cluster: MixedCluster, old: Path) -> None:
    """An update by the old goatctl changes only what it names."""
    options = "--user 1000 --cap-drop ALL --update-progress-deadline 7m --mount type=volume,source=data,target=/data,consistency=shared"
    cluster.goatctl_line(f"service create --detach --name guarded --no-resolve-image {options} registry.invalid/app:1")
    before = cluster.read("service", "inspect", "guarded")["spec"]
    assert before["container"]["user"] == "1000" and before["container"]["cap_drop"] == ["ALL"], before
    cluster.goatctl_line("service update guarded --detach --env A=1", programs=old)
    after = cluster.read("service", "inspect", "guarded")["spec"]
    assert after == before | {"env": {"A": "1"}}, f"before: {before}\nafter: {after}"


def raise_format(cluster: MixedCluster, commit: str) -> None:
    """The format goes from that of the release to the newest that today's managers read. The last release may have that format already."""
    (newest,) = {manager["format"] for manager in cluster.read("version")["managers"]}
    assert newest >= max(FORMATS.values())
    assert cluster.read("cluster", "upgrade") == {"before": FORMATS[commit], "format": newest}


def lead(cluster: MixedCluster, name: str) -> None:
    cluster.wait_for_managers()
    if cluster.read("status")["leader"] != name:
        cluster.goatctl("operator", "raft", "transfer-leader", "--to", name)


class Workload:
    """The services that a release has started, with the features that it has. No step of the upgrade may disturb them."""

    def __init__(self, cluster: MixedCluster, commit: str, today: Path) -> None:
        self.cluster = cluster
        self.commit = commit
        self.today = today
        self.old = cluster.programs
        self.wait_options = "" if commit == FIRST_RELEASE else "--monitor 0"
        self.create("--name web --replicas 4 sleep 100000")
        self.create("--name single sleep 100000")
        self.create("--name fenced --on-disconnect stop sleep 100000")
        if FORMATS[commit] >= 12:
            self.create("--name agent --mode global sleep 100000")
            old_stacks.deploy(cluster, commit, self.old)
        if FORMATS[commit] >= 13:
            cluster.goatctl("cluster", "settings", "--http-port", HTTP_PORT)
            self.create(f"--name routed --replicas 2 --route {HOST}=9000 --health-tcp 9000 -- {today}/echo --port 9000")
            self.viewer = cluster.issue_client("vera", "--role", "viewer")
        self.original = tasks(cluster)

    def create(self, options: str) -> None:
        self.cluster.goatctl_line(f"{PROCESS} {self.wait_options} {options}")

    def check_routes_and_roles(self) -> None:
        for worker in WORKERS:
            expect(curl(f"http://{HOST}:{HTTP_PORT}/whoami", self.cluster.ip(worker), "-f"), "routed")
        for programs in (self.old, self.today):
            assert self.cluster.read(*self.viewer, "service", "ls", programs=programs)
            expect(self.cluster.refusal(*self.viewer, "service", "rm", "web", programs=programs), "viewer")

    def check(self, step: str) -> None:
        self.cluster.wait_for_managers()
        use(self.cluster, self.old, self.wait_options)
        if FORMATS[self.commit] >= 12:
            old_stacks.check_unchanged(self.cluster, self.today)
        if FORMATS[self.commit] >= 13:
            self.check_routes_and_roles()
        assert tasks(self.cluster) == self.original, step
        assert all(Path("/proc", pid.removeprefix("pid:")).exists() for _, _, pid in self.original), step
        print(f"{self.commit}: {step}: the old goatctl works, and all {len(self.original)} tasks run as before", flush=True)


@pytest.mark.parametrize("commit", FORMATS)
def test_a_rolling_upgrade_restarts_no_task_and_the_old_goatctl_works(programs: Path, commit: str) -> None:
    old, today = released_programs(commit), programs
    with mixed_cluster(old, SUBNET) as cluster:
        cluster.form(MANAGERS, WORKERS)
        workload = Workload(cluster, commit, today)
        lead(cluster, "m1")
        cluster.start("m3", today)
        workload.check("a new follower")
        cluster.start("w1", today)
        workload.check("a new worker with an old leader")
        lead(cluster, "m3")
        workload.check("a new leader with old followers")
        cluster.start("m3", old)
        workload.check("that manager back at the old version")
        for name in MANAGERS:
            cluster.start(name, today)
            cluster.wait_for_managers()
        workload.check("all managers new")
        cluster.programs = today
        wait_until("the managers are at one index", lambda: have_equal_states(cluster))
        raise_format(cluster, commit)
        workload.check("the new format with an old worker")
        cluster.start("w2", today)
        workload.check("all members new")
        use(cluster, today, "--monitor 0")
        if commit == SECOND_RELEASE:
            old_stacks.check_misread_value_is_corrected(cluster, old, today)
        check_unknown_options_stay(cluster, old)


def test_an_unreleased_format_opens_after_the_second_release_has_raised_it(programs: Path) -> None:
    with mixed_cluster(released_programs(SECOND_RELEASE), FORMAT_11.subnet) as cluster:
        printed = cluster.unpack(FORMAT_11)
        cluster.start("m1", programs)
        assert cluster.processes.pop("m1").wait(TIMEOUT_SECONDS) == 1
        cluster.start("m1")
        cluster.renew_context(printed["made_at"])
        cluster.wait_for_managers()
        assert cluster.read("cluster", "upgrade") == {"before": 11, "format": 12}
        cluster.start("m1", programs)
        cluster.wait_for_managers()
        compare(cluster, printed["outputs"])
