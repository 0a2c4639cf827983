"""A cluster on loopback whose members each run the programs of any version."""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
FIRST_RELEASE = "16b8116"
SECOND_RELEASE = "6d4cfd95"
# The subnet of each archive in fixtures/, and the commits that have run on its data.
FIXTURES = {
    "format-1": (1, [FIRST_RELEASE]),
    "format-12": (2, [SECOND_RELEASE]),
    "format-1-then-12": (3, [FIRST_RELEASE, SECOND_RELEASE]),
    # An unreleased format, which today's programs refuse.
    "format-11": (4, [SECOND_RELEASE]),
}
# The directory in which the fixtures were written.
FIXTURE_ROOT = Path("/mnt")
TIMEOUT_SECONDS = 120
# With this lease, no task is fenced or lost because a member is slow to start on a busy machine.
MANAGER_OPTIONS = "--lease-ttl-ms 120000"
WORKER_OPTIONS = "--runtimes process --cpu-millis 4000 --memory 4GiB --disk 10GiB --labels zone=a"


def build(commit: str) -> Path:
    """Returns the directory with the programs of a commit, which are built if they are missing."""
    return Path(subprocess.check_output([HERE / "build", commit], text=True).strip())


def wait_until(what: str, is_reached: Callable[[], object]) -> None:
    """Waits for a condition. A program that fails in it counts as "not yet"."""
    deadline, problem = time.monotonic() + TIMEOUT_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if is_reached():
                return
        except ProgramError as error:
            problem = f"; last error: {error}"
        time.sleep(0.1)
    raise AssertionError(f"not within {TIMEOUT_SECONDS} s: {what}{problem}")


class ProgramError(Exception):
    """A program has ended with another exit code than 0."""


class Cluster:
    """Managers m1, m2, ... and workers w1, w2, ..., each with a data directory of that name in `root`."""

    def __init__(self, root: Path, subnet: int, programs: Path) -> None:
        self.root = root
        self.subnet = subnet
        # The version that is used where a call names none.
        self.programs = programs
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.environment = {"PATH": "/usr/bin:/bin", "GOAT_CONFIG_DIR": str(root / "config")}

    def ip(self, name: str) -> str:
        return f"127.91.{self.subnet}.{int(name[1:]) + (10 if name.startswith('w') else 0)}"

    def address(self, name: str) -> str:
        return f"{self.ip(name)}:7700"

    def run(self, line: str, programs: Path | None = None, stdin: str = "") -> str:
        """Runs a program in `root` until it ends, and returns its output."""
        program, *words = shlex.split(line)
        command = [str((programs or self.programs) / program), *words]
        ended = subprocess.run(
            command,
            input=stdin,
            cwd=self.root,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        if ended.returncode != 0:
            raise ProgramError(f"{shlex.join(command)}: exit code {ended.returncode}: {ended.stdout}{ended.stderr}")
        return ended.stdout

    def goatctl(self, line: str, programs: Path | None = None, stdin: str = "") -> str:
        return self.run(f"goatctl {line}", programs, stdin)

    def read(self, line: str, programs: Path | None = None) -> Any:
        return json.loads(self.goatctl(f"-o json {line}", programs))

    def start(self, name: str, programs: Path | None = None, options: str = "") -> None:
        """Starts a member, after it has stopped the member's earlier process."""
        self.stop(name)
        if name.startswith("m"):
            line = f"goat-manager run --listen {self.address(name)} {MANAGER_OPTIONS}"
        else:
            line = f"goat-worker run --name {name} --address {self.ip(name)} {WORKER_OPTIONS}"
        program, *words = shlex.split(f"{line} --bind-source {self.ip(name)} {options}")
        command = [str((programs or self.programs) / program), *words, "--data-dir", str(self.root / name)]
        with (self.root / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(command, env=self.environment, stdout=log, stderr=log)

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
                self.run(f"goat-manager init {place}")
                self.goatctl(f"context add test {name}/client.pem -H {','.join(map(self.address, managers))}")
            else:
                token = self.goatctl("cluster join-token manager -q")
                self.run(f"goat-manager join --token-file - {place} {self.address(managers[0])}", stdin=token)
            self.start(name)
            self.wait_for_managers()
        for name in workers:
            token = self.goatctl("cluster join-token worker -q")
            self.run(f"goat-worker join --token-file - --data-dir {name} {self.address(managers[0])}", stdin=token)
            self.start(name)
        wait_until("all workers have registered", lambda: len(self.read("node ls")) == len(workers))

    def unpack(self, fixture: str) -> Any:
        """Fills `root` with a fixture, and returns its `printed.json`."""
        subprocess.run(
            ["tar", "--no-same-owner", "-xzf", HERE / f"fixtures/{fixture}.tar.gz"], cwd=self.root, check=True
        )
        for file in ("config/contexts.toml", "printed.json"):
            text = (self.root / file).read_text()
            (self.root / file).write_text(text.replace(f"{FIXTURE_ROOT}/", f"{self.root}/"))
        return json.loads((self.root / "printed.json").read_text())

    def restore(self) -> None:
        """Starts m1 from the file `backup`."""
        self.run(f"goat-manager init --from-snapshot backup --data-dir m1 --name m1 --advertise {self.address('m1')}")
        self.start("m1")

    def renew_context(self, made_at: int) -> None:
        """Replaces the context's certificate, which is valid for a year, if today is outside of that year."""
        if not made_at <= time.time() < made_at + 360 * 86_400:
            line = f"--credentials m1/identity.pem -H {self.address('m1')} cluster issue-client later --file later.pem"
            wait_until("the manager has renewed its own certificate", lambda: self.goatctl(line) is not None)
            (self.root / "later.pem").replace(self.root / "config/test.pem")

    def wait_for_managers(self) -> None:
        def all_vote() -> bool:
            return all(peer["reachable"] and peer["role"] in ("leader", "follower") for peer in self.read("manager ls"))

        wait_until("all managers vote", lambda: self.read("service ls") is not None and all_vote())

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
def cluster_in(subnet: int, programs: Path, root: Path | None = None) -> Iterator[Cluster]:
    """Provides a cluster without members, by default in a temporary directory. Prints its logs after a failure."""
    with tempfile.TemporaryDirectory(prefix="goat-released-") as temporary:
        cluster = Cluster(root or Path(temporary).resolve(), subnet, programs)
        try:
            yield cluster
        except BaseException:
            for log in sorted(cluster.root.glob("*.log")):
                print(f"--- {log.name}", *log.read_text().splitlines()[-15:], sep="\n", file=sys.stderr)
            raise
        finally:
            cluster.kill_all()
