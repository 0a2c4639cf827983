"""A cluster on three machines in namespaces, which `goatctl machine` sets up over SSH. Pebble is its authority."""

import contextlib
import json
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from support.clients import curl
from support.cluster import Cluster
from support.machine import SCRIPTS, USER, Machine, create_switch, own_network
from support.pebble import Pebble
from support.programs import ROOT, ProgramError, run, temporary_directory
from support.waiting import wait_until

# The arguments of the marker `requires`.
NEEDS = ["root", "debootstrap", "ssh", "objdump", "pebble", "h2load"]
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


class MachineCluster(Cluster):
    """The machines a, b and c, which are empty at first. Each runs a manager and a worker of its name."""

    goatctl_options = ()

    def __init__(self, programs: Path, root: Path, bases: Sequence[Path]) -> None:
        super().__init__(programs, root)
        self.environment["GOAT_SSH_CONFIG"] = str(root / "ssh_config")
        self.machines = [Machine(name, at + 1, bases[at % len(bases)], root) for at, name in enumerate("abc")]
        self.pebble = Pebble(root, USER, 80)

    def logs(self) -> str:
        journal = "journalctl --no-pager -o cat -n 25 -u 'goat-*' -u docker; true"
        return "".join(f"--- {it.name}\n{it.run(journal)}" for it in self.machines if it.processes)

    def shown(self, *words: object) -> None:
        print("$ goatctl", *words, flush=True)
        print(self.goatctl(*words), end="", flush=True)

    def tasks(self) -> list[tuple[str, str]]:
        return sorted((task["id"], task["container_id"]) for task in self.read("task", "ls"))

    def leader(self) -> Machine:
        name = self.read("status")["leader"]
        return next(machine for machine in self.machines if machine.name == name)

    def import_image(self) -> None:
        """Stands for a registry."""
        echo = next((ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).glob("static/*/*/echo"))
        run("tar", "-C", echo.parent, "-cf", self.root / "image.tar", "echo")
        for machine in self.machines:
            machine.copy(self.root / "image.tar", "/srv/image.tar")
            machine.run("""docker import --change 'ENTRYPOINT ["/echo"]' /srv/image.tar echo:1""")

    def answer(self, machine: Machine) -> Any:
        return json.loads(curl(URL, machine.address, "-f", "--cacert", self.pebble.root))

    def wait_until_whole(self) -> None:
        def is_whole(row: Any) -> bool:
            return row["worker"] == "ready" and row["manager"] in ("leader", "follower")

        wait_until("all members are back", lambda: all(map(is_whole, self.read("machine", "ls"))))
        wait_until(
            "all tasks run",
            lambda: [task["state"] for task in self.read("task", "ls", "--service", "shop-web")] == ["running"] * 3,
        )

    def set_up_shop(self) -> None:
        """Runs the four commands that lead from empty machines to HTTPS, and waits for all tasks at each machine."""
        self.shown("machine", "init", "root@a", "--name", "prod", "--yes")
        self.shown("machine", "add", "root@b", "ops@c", "--yes")
        self.import_image()
        acme = ["--acme-directory", self.pebble.url, "--acme-ca", self.pebble.server_certificate]
        self.shown("cluster", "settings", "--acme-email", "ops@example.org", *acme)
        (self.root / "compose.yaml").write_text(STACK)
        self.shown("apply", "--file", self.root / "compose.yaml")
        for machine in self.machines:
            self.wait_for_all_tasks(machine)

    def wait_for_all_tasks(self, machine: Machine) -> None:
        wait_until("all tasks answer", lambda: len({self.answer(machine)["node"] for _ in range(6)}) == 3)


def own_release() -> str:
    return str(re.findall(r"VERSION_CODENAME=(\w+)", Path("/etc/os-release").read_text())[0])


def root_file_systems(releases: Sequence[str], *versions: Path) -> list[Path]:
    """Returns a root for each Debian release, with the libraries that these directories of programs need. Requires a mirror.

    Other releases than this machine's need the programs of a release build.
    """
    needed = "".join(run("objdump", "-p", programs / "goat-manager") for programs in versions)
    libraries = sorted({f"librocksdb{version}" for version in re.findall(r"NEEDED +librocksdb\.so\.(\S+)", needed)})
    return [Path(run(SCRIPTS / "root.sh", release, *libraries, timeout=3_600).strip()) for release in releases]


@contextlib.contextmanager
def empty_machines(programs: Path, bases: Sequence[Path]) -> Iterator[MachineCluster]:
    """Boots the machines. Until they end, the scenario reaches nothing else."""
    with temporary_directory() as root, own_network(), contextlib.ExitStack() as stack:
        create_switch(root)
        cluster = MachineCluster(programs, root, bases)
        for machine in cluster.machines:
            stack.callback(machine.power_off)
            machine.boot()
        stack.enter_context(cluster.pebble.name_server())
        stack.enter_context(cluster.pebble.authority())
        cluster.pebble.point(SHOP, [machine.address for machine in cluster.machines])
        cluster.machines[2].run("useradd ops && echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops")
        try:
            yield cluster
        except BaseException:
            with contextlib.suppress(ProgramError):
                print(cluster.logs())
            raise
