#!/usr/bin/env python3
"""From empty machines to HTTPS with `goatctl machine`, and drills under load. Requires root, debootstrap and a Debian mirror.

    tests/routes/machines.py DIR [--releases A,B] [--requests N] [--from COMMIT]

DIR contains GOAT's programs. The machines run the given Debian releases in turn; other releases than this machine's need the
programs of a release build. Each drill sends at least N requests. With --from, the cluster begins with the programs of a released
commit, and is upgraded.
"""

import argparse
import contextlib
import json
import os
import pty
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from harness import Pebble, curl, expect, load, refusal, run, run_steps, wait_until
from network_of_machines import HERE, USER, Machine, create_switch

SHOP = "shop.example.org"
URL = f"https://{SHOP}/whoami"
STACK = f"""
name: shop
services:
  web:
    image: echo:1
    environment: {{ECHO_HOST: 0.0.0.0, ECHO_PORT: "8080"}}
    deploy: {{replicas: 3, update_config: {{order: start-first, monitor: 1s}}}}
    x-goat: {{routes: [{SHOP}=8080]}}
"""
# Each run of h2load opens new connections, and lasts some seconds.
BATCH = 5_000


class Cluster:
    def __init__(self, options: argparse.Namespace, root: Path, stack: contextlib.ExitStack) -> None:
        self.options, self.root, self.built = options, root, options.built
        create_switch(root)
        for variable in [name for name in os.environ if name.startswith("GOAT_")]:
            del os.environ[variable]
        os.environ.update(GOAT_CONFIG_DIR=str(root / "config"), GOAT_SSH_CONFIG=str(root / "ssh_config"))
        bases = [Path(path) for path in options.bases.split(",")]
        self.machines = [Machine(name, at + 1, bases[at % len(bases)], root) for at, name in enumerate("abc")]
        for machine in self.machines:
            stack.callback(machine.power_off)
            machine.boot()
        self.pebble = Pebble(root, USER, 80)
        stack.enter_context(self.pebble.name_server())
        stack.enter_context(self.pebble.authority())
        self.pebble.point(SHOP, [machine.address for machine in self.machines])
        self.machines[2].run("useradd ops && echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops")

    def goatctl(self, *words: object) -> str:
        return run(self.built / "goatctl", *words, timeout=900)

    def shown(self, *words: object) -> None:
        print("$ goatctl", *words, flush=True)
        subprocess.run([self.built / "goatctl", *map(str, words)], check=True, stdin=subprocess.DEVNULL)

    def refusal(self, *words: object) -> str:
        return refusal(self.built / "goatctl", *words)

    def read(self, *words: str) -> Any:
        return json.loads(self.goatctl("-o", "json", *words))

    def tasks(self) -> list[tuple[str, str]]:
        return sorted((task["id"], task["container_id"]) for task in self.read("task", "ls"))

    def leader(self) -> Machine:
        name = self.read("status")["leader"]
        return next(machine for machine in self.machines if machine.name == name)

    def import_image(self) -> None:
        """Stands for a registry."""
        echo = next((HERE / "../.." / os.environ.get("CARGO_TARGET_DIR", "target")).glob("static/*/*/echo"))
        run("tar", "-C", echo.parent, "-cf", self.root / "image.tar", "echo")
        for machine in self.machines:
            machine.copy(self.root / "image.tar", "/srv/image.tar")
            machine.run("""docker import --change 'ENTRYPOINT ["/echo"]' /srv/image.tar echo:1""")

    def answer(self, machine: Machine) -> Any:
        return json.loads(curl(URL, machine.address, "-f", "--cacert", self.pebble.root))

    def wait_until_whole(self) -> None:
        is_whole = lambda row: row["worker"] == "ready" and row["manager"] in ("leader", "follower")
        wait_until("all members are back", lambda: all(map(is_whole, self.read("machine", "ls"))))
        wait_until(
            "all tasks run",
            lambda: [task["state"] for task in self.read("task", "ls", "--service", "shop-web")] == ["running"] * 3,
        )

    @contextlib.contextmanager
    def under_load(
        self, what: str, machines: list[Machine], methods: tuple[str, ...] = ("GET", "POST")
    ) -> Iterator[None]:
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
            while not has_ended.is_set() or sent * len(clients) < self.options.requests:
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

    def changed_programs(self, name: str) -> Path:
        """Returns the programs with other bytes at their end, which stand for another version."""
        (self.root / name).mkdir()
        for program in ("goat-manager", "goat-worker"):
            with Path(shutil.copy(self.built / program, self.root / name)).open("a") as file:
                file.write(name)
        return self.root / name


def bad_machines_are_refused_before_they_change(cluster: Cluster) -> None:
    first = cluster.machines[0]
    expect(cluster.refusal("machine", "init", f"root@{USER}"), "Connection refused", "must work")
    known_hosts = (cluster.root / "known_hosts").read_text()
    (cluster.root / "known_hosts").write_text("")
    expect(cluster.refusal("machine", "init", "root@a"), "Host key verification failed")
    (cluster.root / "known_hosts").write_text(known_hosts)
    expect(cluster.refusal("machine", "init", "root@a"), "it lacks Docker", "add --yes")
    expect(cluster.refusal("machine", "init", "root@a", "--advertise", "192.0.2.1"), "no interface has the address")
    assert first.run("ls -A /usr/local/bin /etc/goat /var/lib/goat 2>/dev/null; true") == "/usr/local/bin:\n"


def four_commands_lead_to_https(cluster: Cluster) -> None:
    cluster.shown("machine", "init", "root@a", "--name", "prod", "--yes")
    cluster.shown("machine", "add", "root@b", "ops@c", "--yes")
    cluster.import_image()
    acme = ["--acme-directory", cluster.pebble.url, "--acme-ca", cluster.pebble.server_certificate]
    cluster.shown("cluster", "settings", "--acme-email", "ops@example.org", *acme)
    (cluster.root / "compose.yaml").write_text(STACK)
    cluster.shown("apply", "--file", cluster.root / "compose.yaml")
    for machine in cluster.machines:
        wait_until("all tasks answer", lambda at=machine: len({cluster.answer(at)["node"] for _ in range(6)}) == 3)  # type: ignore[misc]
        expect(curl(f"http://{SHOP}/", machine.address, "-w", "%{redirect_url}"), f"https://{SHOP}/")
        expect(machine.run("cat /etc/goat/manager.toml"), "backup_dir")
        token = cluster.goatctl("cluster", "join-token", "worker", "-q").strip()
        assert token not in machine.run("journalctl --no-pager --all"), "sudo logs command lines"
    assert cluster.pebble.issued() == 1
    cluster.shown("status")


def repeated_commands_change_nothing(cluster: Cluster) -> None:
    def processes() -> list[str]:
        return [machine.run("systemctl show -p MainPID goat-manager goat-worker") for machine in cluster.machines]

    before = (processes(), cluster.tasks(), (cluster.root / "config/contexts.toml").read_text())
    cluster.goatctl("machine", "init", "root@a", "--name", "prod")
    cluster.goatctl("machine", "add", "root@b", "ops@c")
    cluster.goatctl("machine", "upgrade")
    assert (processes(), cluster.tasks(), (cluster.root / "config/contexts.toml").read_text()) == before
    expect(cluster.refusal("machine", "init", "root@b", "--name", "other"), "it is a member of a cluster")


def an_update_loses_no_request(cluster: Cluster) -> None:
    with cluster.under_load("update", cluster.machines):
        cluster.goatctl("service", "update", "shop-web", "--env", "VERSION=2", "--monitor", "1s")


def a_failover_and_the_loss_of_all_managers_lose_no_request(cluster: Cluster) -> None:
    with cluster.under_load("failover, then no managers", cluster.machines):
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


def restarts_of_agents_lose_no_request(cluster: Cluster) -> None:
    with cluster.under_load("restarts of agents", cluster.machines):
        for machine in cluster.machines:
            machine.run("systemctl restart goat-worker")
            cluster.wait_until_whole()


def an_upgrade_replaces_the_proxies_and_loses_no_request(cluster: Cluster) -> None:
    tasks, programs = cluster.tasks(), cluster.changed_programs("next")
    with cluster.under_load("upgrade of managers, agents and proxies", cluster.machines):
        cluster.shown("machine", "upgrade", "--programs", programs)
    assert cluster.tasks() == tasks
    for machine in cluster.machines:
        assert machine.run("journalctl --unit goat-worker").count("started the HTTP proxy") == 2


def an_upgrade_stops_at_the_first_broken_machine(cluster: Cluster) -> None:
    tasks, leader = cluster.tasks(), cluster.leader()
    followers = [machine for machine in cluster.machines if machine is not leader]
    for machine in followers:
        machine.run("echo unknown_key = 1 >>/etc/goat/manager.toml")
    expect(
        cluster.refusal("machine", "upgrade", "--wait-timeout", "20s"),
        "goat-manager is not healthy",
        "unknown_key",
        "not changed",
    )
    assert [row["manager"] for row in cluster.read("machine", "ls")].count("unreachable") == 1
    for machine in followers:
        machine.run("sed -i /unknown_key/d /etc/goat/manager.toml")
    cluster.goatctl("machine", "upgrade")
    assert cluster.tasks() == tasks


def a_lost_machine_loses_no_get_at_the_others_and_serves_after_its_reboot(cluster: Cluster) -> None:
    lost = cluster.leader()
    others = [machine for machine in cluster.machines if machine is not lost]
    with cluster.under_load("a lost machine", others, ("GET",)):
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


def a_machine_is_removed_and_added_again_despite_interruptions(cluster: Cluster) -> None:
    last = cluster.machines[2]
    cluster.shown("machine", "rm", "c")
    assert (
        last.run("ls -A /usr/local/bin /var/lib/goat; docker ps -q; ss -Hltn 'sport = 443'")
        == "/usr/local/bin:\n\n/var/lib/goat:\nbackups\n"
    )
    last.run(
        "nft -f -", "table ip wall { chain incoming { type filter hook input priority 0; tcp dport 7701 drop; }; }\n"
    )
    expect(cluster.refusal("machine", "add", "ops@c"), f"does not reach {last.address}:7701", "allow TCP ports")
    last.run("nft delete table ip wall")
    seconds, interruptions = 0.3, 0
    while True:
        adding = subprocess.Popen(
            [cluster.built / "goatctl", "machine", "add", "ops@c"], start_new_session=True, stdout=subprocess.DEVNULL
        )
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


def sudo_gets_its_password_from_a_terminal(cluster: Cluster) -> None:
    password = b"two words"
    cluster.machines[2].run("chpasswd && echo 'ops ALL=(ALL) ALL' >/etc/sudoers.d/ops", f"ops:{password.decode()}\n")
    expect(cluster.refusal("machine", "add", "ops@c"), "needs a password", "in a terminal")
    command = [cluster.built / "goatctl", "machine", "upgrade", "--programs", cluster.changed_programs("last")]
    for typed in (b"wrong", password):
        keyboard, terminal = pty.openpty()
        upgrading, screen = subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal), b""
        os.close(terminal)
        # Reading fails when goatctl has ended.
        with contextlib.suppress(OSError), open(keyboard, "r+b", buffering=0) as user:
            while screen := screen + user.read(4096):
                if screen.endswith(b"Password for sudo on ops@c: "):
                    user.write(typed + b"\n")
        assert (upgrading.wait() == 0) == (typed == password) and typed not in screen, screen
    assert cluster.machines[2].run("tail -c 4 /usr/local/bin/goat-worker") == "last"


def a_released_cluster_is_upgraded_without_a_restart_of_a_task(cluster: Cluster) -> None:
    """The cluster is set up as the manual of that release says, with the files that its packages install."""
    old, first, context = (
        cluster.options.released,
        cluster.machines[0],
        ["context", "add", "old", cluster.root / "client.pem"],
    )
    for machine in cluster.machines:
        machine.run(
            "DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends docker.io nftables conntrack"
        )
        machine.run(
            "useradd --system goat && mkdir -p /etc/goat /var/lib/goat && install -d -o goat -m 700 /var/lib/goat/manager"
        )
        for role, setting in (
            ("manager", f'listen = "{machine.address}:7700"'),
            ("worker", f'address = "{machine.address}"'),
        ):
            machine.copy(old / f"goat-{role}", f"/usr/bin/goat-{role}")
            unit = run("git", "-C", HERE, "show", f"{old.name}:deploy/systemd/goat-{role}.service")
            machine.run(f"chmod +x /usr/bin/goat-{role} && cat >/lib/systemd/system/goat-{role}.service", unit)
            machine.run(f"cat >/etc/goat/{role}.toml", f'data_dir = "/var/lib/goat/{role}"\n{setting}\n')
        place = f"--data-dir /var/lib/goat/manager --advertise {machine.address}:7700"
        if machine is first:
            machine.run(f"runuser -u goat -- goat-manager init {place}")
            run(
                "install",
                "-m",
                "600",
                "/dev/stdin",
                cluster.root / "client.pem",
                stdin=machine.run("cat /var/lib/goat/manager/client.pem"),
            )
            cluster.goatctl(*context, "-H", ",".join(each.address for each in cluster.machines))
        else:
            token = cluster.goatctl("cluster", "join-token", "manager", "-q")
            machine.run(f"runuser -u goat -- goat-manager join --token-file - {place} {first.address}:7700", token)
        machine.run("systemctl enable --now goat-manager")
        token = cluster.goatctl("cluster", "join-token", "worker", "-q")
        machine.run(f"goat-worker join --token-file - --data-dir /var/lib/goat/worker {first.address}:7700", token)
        machine.run("systemctl enable --now goat-worker")
    cluster.import_image()
    run(old / "goatctl", "network", "create", "lan")
    for name, options in (
        ("many", ["--replicas", 3, "--network", "lan"]),
        ("one", []),
        ("leased", ["--on-disconnect", "stop"]),
    ):
        run(old / "goatctl", "service", "create", "--name", name, *options, "--monitor", "0", "echo:1")
    tasks = cluster.tasks()
    expect(cluster.refusal("machine", "upgrade"), "name all machines once")
    cluster.shown("machine", "upgrade", "root@a", "root@b", "ops@c")
    cluster.shown("cluster", "upgrade")
    cluster.goatctl("machine", "upgrade")
    print(f"{len(set(tasks) - set(cluster.tasks()))} of {len(tasks)} tasks were restarted")
    assert cluster.tasks() == tasks and len(cluster.read("task", "ls", "--all")) == len(tasks)


STEPS = [
    bad_machines_are_refused_before_they_change,
    four_commands_lead_to_https,
    repeated_commands_change_nothing,
    an_update_loses_no_request,
    a_failover_and_the_loss_of_all_managers_lose_no_request,
    restarts_of_agents_lose_no_request,
    an_upgrade_replaces_the_proxies_and_loses_no_request,
    an_upgrade_stops_at_the_first_broken_machine,
    a_lost_machine_loses_no_get_at_the_others_and_serves_after_its_reboot,
    a_machine_is_removed_and_added_again_despite_interruptions,
    sudo_gets_its_password_from_a_terminal,
]


def main() -> None:
    own_release = re.findall(r"VERSION_CODENAME=(\w+)", Path("/etc/os-release").read_text())[0]
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("built", type=lambda text: Path(text).resolve())
    parser.add_argument("--releases", default=own_release)
    parser.add_argument("--requests", type=int, default=100_000)
    parser.add_argument("--from", dest="commit")
    parser.add_argument("--released", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--bases", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.bases:
        # The mirror is out of reach in the new namespace.
        released = (
            Path(run(HERE / "../released/build", options.commit, timeout=3_600).strip()) if options.commit else None
        )
        needed = run("objdump", "-p", (released or options.built) / "goat-manager") + run(
            "objdump", "-p", options.built / "goat-manager"
        )
        libraries = sorted({f"librocksdb{version}" for version in re.findall(r"NEEDED +librocksdb\.so\.(\S+)", needed)})
        bases = [
            run(HERE / "root.sh", release, *libraries, timeout=3_600).strip() for release in options.releases.split(",")
        ]
        more = ["--bases", ",".join(bases), *(["--released", str(released)] if released else [])]
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, *more])
    with tempfile.TemporaryDirectory(prefix="goat-machines-") as root, contextlib.ExitStack() as stack:
        cluster = Cluster(options, Path(root), stack)
        try:
            run_steps(
                cluster, [a_released_cluster_is_upgraded_without_a_restart_of_a_task] if options.commit else STEPS
            )
        except BaseException:
            for machine in (machine for machine in cluster.machines if machine.processes):
                print(
                    f"--- {machine.name}",
                    machine.run("journalctl --no-pager -o cat -n 25 -u 'goat-*' -u docker; true"),
                    sep="\n",
                )
            raise


if __name__ == "__main__":
    main()
