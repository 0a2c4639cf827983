"""A cluster on loopback whose members each run the programs of any version. `testcluster` runs only one version, and no stored data."""

import contextlib
import json
import os
import shlex
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from support.cluster import Cluster
from support.programs import TIMEOUT_SECONDS, run, temporary_directory
from support.releases import FIXTURE_ROOT, Fixture
from support.waiting import wait_until

# With this lease, no task is fenced or lost because a member is slow to start on a busy machine.
MANAGER_OPTIONS = "--lease-ttl-ms 120000"
WORKER_OPTIONS = "--cpu-millis 4000 --memory 4GiB --disk 10GiB"
PROCESS_WORKER = "--runtimes process --labels zone=a"
MEMBER_ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
SUBNET_TIMEOUT_SECONDS = 1_800


class MixedCluster(Cluster):
    """Managers m1, m2, ... and workers w1, w2, ..., each with a data directory of that name in `root`.

    `programs` is the version that is used where a call names none.
    """

    goatctl_options = ()

    def __init__(self, programs: Path, root: Path, subnet: int) -> None:
        super().__init__(programs, root)
        self.directory = root
        self.subnet = subnet
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def ip(self, name: str) -> str:
        return f"127.91.{self.subnet}.{int(name[1:]) + (10 if name.startswith('w') else 0)}"

    def address(self, name: str) -> str:
        return f"{self.ip(name)}:7700"

    def logs(self) -> str:
        tails = [[f"--- {log.name}", *log.read_text().splitlines()[-15:]] for log in sorted(self.root.glob("*.log"))]
        return "\n".join(line for tail in tails for line in tail)

    def as_client(self, name: str) -> list[object]:
        # goatctl does not use the context's addresses with other credentials.
        managers = [self.address(member) for member in self.processes if member.startswith("m")]
        return [*super().as_client(name), "-H", ",".join(managers)]

    def goatctl_line(self, line: str, stdin: str = "", programs: Path | None = None) -> str:
        """Runs goatctl with arguments that are written as for a shell."""
        return self.goatctl(*shlex.split(line), stdin=stdin, programs=programs)

    def run_program(self, line: str, stdin: str = "") -> str:
        """Runs goat-manager or goat-worker in `root` until it ends, and returns its output."""
        program, *words = shlex.split(line)
        return run(self.programs / program, *words, stdin=stdin, cwd=self.root)

    def start(self, name: str, programs: Path | None = None, options: str = "") -> None:
        """Starts a member, after it has stopped the member's earlier process. A worker without options runs processes."""
        self.stop(name)
        if name.startswith("m"):
            line = f"goat-manager run --listen {self.address(name)} {MANAGER_OPTIONS} {options}"
        else:
            line = f"goat-worker run --name {name} --address {self.ip(name)} {WORKER_OPTIONS} {options or PROCESS_WORKER}"
        program, *words = shlex.split(f"{line} --bind-source {self.ip(name)}")
        command = [str((programs or self.programs) / program), *words, "--data-dir", str(self.root / name)]
        with (self.root / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(command, env=MEMBER_ENVIRONMENT, stdout=log, stderr=log)

    def stop(self, name: str) -> None:
        if process := self.processes.pop(name, None):
            assert process.poll() is None, f"{name} has ended by itself with exit code {process.returncode}"
            process.terminate()
            process.wait(TIMEOUT_SECONDS)

    def form(self, managers: list[str], workers: list[str]) -> None:
        """Creates the cluster and a context for it, and starts all members."""
        for name in managers:
            place = f"--data-dir {name} --name {name} --advertise {self.address(name)}"
            if name == managers[0]:
                self.run_program(f"goat-manager init {place}")
                self.goatctl("context", "add", "test", f"{name}/client.pem", "-H", ",".join(map(self.address, managers)))
            else:
                token = self.goatctl("cluster", "join-token", "manager", "-q")
                self.run_program(f"goat-manager join --token-file - {place} {self.address(managers[0])}", stdin=token)
            self.start(name)
            self.wait_for_managers()
        for name in workers:
            self.join_worker(name)

    def join_worker(self, name: str, options: str = "") -> None:
        token = self.goatctl("cluster", "join-token", "worker", "-q")
        self.run_program(f"goat-worker join --token-file - --data-dir {name} {self.address('m1')}", stdin=token)
        self.start(name, options=options)
        wait_until(f"{name} has registered", lambda: name in [node["name"] for node in self.read("node", "ls")])

    def unpack(self, fixture: Fixture) -> Any:
        """Fills `root` with a fixture, and returns its `printed.json`."""
        run("tar", "--no-same-owner", "-xzf", fixture.archive, cwd=self.root)
        for file in ("config/contexts.toml", "printed.json"):
            text = (self.root / file).read_text()
            (self.root / file).write_text(text.replace(f"{FIXTURE_ROOT}/config", f"{self.root}/config"))
        return json.loads((self.root / "printed.json").read_text())

    def restore(self) -> None:
        """Starts m1 from the file `backup`."""
        self.run_program(f"goat-manager init --from-snapshot backup --data-dir m1 --name m1 --advertise {self.address('m1')}")
        self.start("m1")

    def renew_context(self, made_at: int) -> None:
        """Replaces the context's certificate, which is valid for a year, if today is outside of that year."""
        if not made_at <= time.time() < made_at + 360 * 86_400:
            line = f"--credentials m1/identity.pem -H {self.address('m1')} cluster issue-client later --file later.pem"
            wait_until("the manager has renewed its own certificate", lambda: self.goatctl_line(line) is not None)
            (self.root / "later.pem").replace(self.root / "config/test.pem")

    def kill_all(self) -> None:
        """Kills the members, and the tasks, supervisors and watchdogs of the workers, which outlive their agents."""
        for process in self.processes.values():
            process.kill()
            process.wait()
        self.processes.clear()
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                words = [*(entry / "cmdline").read_text(errors="replace").split("\0"), os.readlink(entry / "cwd")]
                if any(word.startswith(f"{self.root}/w") for word in words):
                    os.kill(int(entry.name), signal.SIGKILL)


@contextlib.contextmanager
def reserved(subnet: int) -> Iterator[None]:
    """Waits until no other scenario uses a subnet. Like its addresses, the name of an abstract socket belongs to a network namespace."""
    with socket.socket(socket.AF_UNIX) as lock:

        def bind() -> bool:
            lock.bind(f"\0goat-mixed-cluster-{subnet}")
            return True

        wait_until(f"the subnet {subnet} is free", bind, timeout=SUBNET_TIMEOUT_SECONDS)
        yield


@contextlib.contextmanager
def mixed_cluster(programs: Path, subnet: int, root: Path | None = None) -> Iterator[MixedCluster]:
    """Provides a cluster without members, by default in a temporary directory. Prints its logs after a failure."""
    with reserved(subnet), temporary_directory() as temporary:
        cluster = MixedCluster(programs, root or temporary, subnet)
        try:
            yield cluster
        except BaseException:
            print(cluster.logs())
            raise
        finally:
            cluster.kill_all()
