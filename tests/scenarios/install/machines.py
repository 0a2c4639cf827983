"""Updates, upgrades and breaks a cluster that `goatctl machine` has set up, mostly under load.

The machines run the Debian releases of `--releases` in turn. Each load has at least `--requests` requests.
"""

import contextlib
import os
import pty
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.clients import load
from support.machine import Machine
from support.machine_cluster import (
    NEEDS,
    SHOP,
    URL,
    MachineCluster,
    empty_machines,
    root_file_systems,
)
from support.programs import environment_with, expect
from support.waiting import wait_until

pytestmark = [pytest.mark.benchmark, pytest.mark.requires(*NEEDS)]

# Each run of h2load opens new connections, and lasts some seconds.
BATCH = 5_000


@dataclass
class Load:
    root: Path
    requests: int

    @contextlib.contextmanager
    def __call__(self, what: str, machines: list[Machine], methods: tuple[str, ...] = ("GET", "POST")) -> Iterator[None]:
        """No request may fail: with HTTP/1.1 and 2, at each of the machines."""
        (self.root / "body").write_text("hello")
        variants = {"GET": [URL, "-m", "2"], "POST": [f"https://{SHOP}/", "-d", str(self.root / "body")]}
        clients = [(machine, variants[methods[at % len(methods)]]) for at, machine in enumerate(machines)]
        clients = [
            (machine, [*variant, *version]) for machine, variant in clients for version in ([], ["--h1", "-m", "1"])
        ]
        has_ended = threading.Event()

        def send(machine: Machine, words: list[str]) -> tuple[int, int]:
            sent = failed = 0
            while not has_ended.is_set() or sent * len(clients) < self.requests:
                failed += load(words[0], f"{machine.address}:443", BATCH, "-c", 2, *words[1:])[0]
                sent += BATCH
            return sent, failed

        with ThreadPoolExecutor(len(clients)) as threads:
            loads = [threads.submit(send, *client) for client in clients]
            try:
                yield
            finally:
                has_ended.set()
        results = [each.result() for each in loads]
        print(
            f"{what}: {sum(failed for _, failed in results)} of {sum(sent for sent, _ in results)} requests have failed"
        )
        assert not any(failed for _, failed in results), results


@pytest.fixture(scope="module")
def shared_cluster(programs: Path, pytestconfig: pytest.Config) -> Iterator[MachineCluster]:
    bases = root_file_systems(pytestconfig.getoption("releases").split(","), programs)
    with empty_machines(programs, bases) as cluster:
        cluster.set_up_shop()
        yield cluster


@pytest.fixture
def cluster(shared_cluster: MachineCluster) -> MachineCluster:
    """The shared cluster, whole, and with the programs under test."""
    shared_cluster.wait_until_whole()
    shared_cluster.goatctl("machine", "upgrade")
    return shared_cluster


@pytest.fixture
def under_load(directory: Path, pytestconfig: pytest.Config) -> Load:
    return Load(directory, pytestconfig.getoption("requests"))


def changed_programs(cluster: MachineCluster, name: str) -> Path:
    """Returns the programs with other bytes at their end, which stand for another version."""
    (cluster.root / name).mkdir()
    for program in ("goat-manager", "goat-worker"):
        with Path(shutil.copy(cluster.programs / program, cluster.root / name)).open("a") as file:
            file.write(name)
    return cluster.root / name


def started_proxies(cluster: MachineCluster) -> list[int]:
    return [it.run("journalctl --unit goat-worker").count("started the HTTP proxy") for it in cluster.machines]


def test_repeated_commands_change_nothing(cluster: MachineCluster) -> None:
    def processes() -> list[str]:
        return [machine.run("systemctl show -p MainPID goat-manager goat-worker") for machine in cluster.machines]

    before = (processes(), cluster.tasks(), (cluster.root / "config/contexts.toml").read_text())
    cluster.goatctl("machine", "init", "root@a", "--name", "prod")
    cluster.goatctl("machine", "add", "root@b", "ops@c")
    cluster.goatctl("machine", "upgrade")
    assert (processes(), cluster.tasks(), (cluster.root / "config/contexts.toml").read_text()) == before
    expect(cluster.refusal("machine", "init", "root@b", "--name", "other"), "it is a member of a cluster")


def test_an_update_loses_no_request(cluster: MachineCluster, under_load: Load) -> None:
    with under_load("update", cluster.machines):
        cluster.goatctl("service", "update", "shop-web", "--env", "VERSION=2", "--monitor", "1s")


def test_a_failover_and_the_loss_of_all_managers_lose_no_request(cluster: MachineCluster, under_load: Load) -> None:
    with under_load("failover, then no managers", cluster.machines):
        cluster.leader().run("systemctl kill --signal KILL goat-manager")
        cluster.wait_until_whole()
        for machine in cluster.machines:
            machine.run("systemctl stop goat-manager")
        wait_until(
            "a worker has lost its session",
            lambda: "session with" not in cluster.machines[0].run("systemctl status goat-worker | grep Status:"),
        )
    for machine in cluster.machines:
        machine.run("systemctl start --no-block goat-manager")
    cluster.wait_until_whole()


def test_restarts_of_agents_lose_no_request(cluster: MachineCluster, under_load: Load) -> None:
    with under_load("restarts of agents", cluster.machines):
        for machine in cluster.machines:
            machine.run("systemctl restart goat-worker")
            cluster.wait_until_whole()


def test_an_upgrade_replaces_the_proxies_and_loses_no_request(cluster: MachineCluster, under_load: Load) -> None:
    tasks, programs = cluster.tasks(), changed_programs(cluster, "next")
    proxies = started_proxies(cluster)
    with under_load("upgrade of managers, agents and proxies", cluster.machines):
        cluster.shown("machine", "upgrade", "--programs", programs)
    assert cluster.tasks() == tasks
    assert started_proxies(cluster) == [count + 1 for count in proxies]


def test_an_upgrade_stops_at_the_first_broken_machine(cluster: MachineCluster) -> None:
    tasks, leader = cluster.tasks(), cluster.leader()
    upgrade = ["machine", "upgrade", "--programs", changed_programs(cluster, "other")]
    followers = [machine for machine in cluster.machines if machine is not leader]
    for machine in followers:
        machine.run("echo unknown_key = 1 >>/etc/goat/manager.toml")
    expect(
        cluster.refusal(*upgrade, "--wait-timeout", "20s"),
        "goat-manager is not healthy",
        "unknown_key",
        "not changed",
    )
    assert [row["manager"] for row in cluster.read("machine", "ls")].count("unreachable") == 1
    for machine in followers:
        machine.run("sed -i /unknown_key/d /etc/goat/manager.toml")
    cluster.goatctl(*upgrade)
    assert cluster.tasks() == tasks


def test_a_lost_machine_loses_no_get_at_the_others_and_serves_after_its_reboot(cluster: MachineCluster, under_load: Load) -> None:
    lost = cluster.leader()
    others = [machine for machine in cluster.machines if machine is not lost]
    with under_load("a lost machine", others, ("GET",)):
        wait_until("the load has begun", lambda: all(cluster.answer(machine) for machine in others))
        lost.power_off()
        wait_until("the node is down", lambda: cluster.read("status")["nodes"].get("down") == 1)
    for machine in others:
        machine.run("systemctl stop goat-manager")
    lost.boot()
    wait_until("it serves without a quorum", lambda: cluster.answer(lost))
    for machine in others:
        machine.run("systemctl start --no-block goat-manager")
    cluster.wait_until_whole()


def test_a_machine_is_removed_and_added_again_despite_interruptions(cluster: MachineCluster) -> None:
    last = cluster.machines[2]
    logind_settings = "systemd-analyze cat-config systemd/logind.conf"
    assert "\nRemoveIPC=no" in last.run(logind_settings)
    cluster.shown("machine", "rm", "c")
    assert "\nRemoveIPC=no" not in last.run(logind_settings)
    assert (
        last.run("ls -A /usr/local/bin /var/lib/goat; docker ps -q; ss -Hltn 'sport = 443'")
        == "/usr/local/bin:\n\n/var/lib/goat:\nbackups\n"
    )
    last.run(
        "nft -f -", "table ip wall { chain incoming { type filter hook input priority 0; tcp dport 7701 drop; }; }\n"
    )
    expect(cluster.refusal("machine", "add", "ops@c"), f"does not reach {last.address}:7701", "allow TCP ports")
    last.run("nft delete table ip wall")
    command = cluster.command("machine", "add", "ops@c")
    environment = environment_with(cluster.environment)
    seconds, interruptions = 0.3, 0
    while True:
        adding = subprocess.Popen(command, env=environment, start_new_session=True, stdout=subprocess.DEVNULL)
        try:
            assert adding.wait(seconds) == 0
            break
        except subprocess.TimeoutExpired:
            os.killpg(adding.pid, signal.SIGINT)
            adding.wait()
            seconds, interruptions = seconds * 1.15, interruptions + 1
    print(f"added after {interruptions} interruptions")
    cluster.wait_until_whole()
    assert len(cluster.read("manager", "ls")) == len(cluster.read("node", "ls")) == 3
    wait_until("it serves", lambda: cluster.answer(last))


def test_sudo_gets_its_password_from_a_terminal(cluster: MachineCluster) -> None:
    password = b"two words"
    cluster.machines[2].run("chpasswd && echo 'ops ALL=(ALL) ALL' >/etc/sudoers.d/ops", f"ops:{password.decode()}\n")
    expect(cluster.refusal("machine", "add", "ops@c"), "needs a password", "in a terminal")
    command = cluster.command("machine", "upgrade", "--programs", changed_programs(cluster, "last"))
    environment = environment_with(cluster.environment)
    for typed in (b"wrong", password):
        keyboard, terminal = pty.openpty()
        upgrading = subprocess.Popen(command, env=environment, stdin=terminal, stdout=terminal, stderr=terminal)
        screen = b""
        os.close(terminal)
        # Reading fails when goatctl has ended.
        with contextlib.suppress(OSError), open(keyboard, "r+b", buffering=0) as user:
            while screen := screen + user.read(4096):
                if screen.endswith(b"Password for sudo on ops@c: "):
                    user.write(typed + b"\n")
        assert (upgrading.wait() == 0) == (typed == password) and typed not in screen, screen
    assert cluster.machines[2].run("tail -c 4 /usr/local/bin/goat-worker") == "last"
    cluster.machines[2].run("echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops")
