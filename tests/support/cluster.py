"""The cluster of all scenarios: `testcluster` runs its members, and goatctl is its client."""

import contextlib
import json
import re
import subprocess
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import quote

from support.programs import (
    ProgramError,
    attempt,
    output_of_failure,
    output_of_success,
    run,
    started,
    temporary_directory,
)
from support.waiting import wait_until

MANAGERS = ["m1", "m2", "m3"]
WORKERS = ["w1", "w2", "w3"]
# The image that each Docker daemon has. It contains busybox.
SHELL = "shell:1"
GOATCTL_TIMEOUT_SECONDS = 900
# The exit code of `what-if` for a loss that the cluster would not survive.
AT_RISK = 7


class Cluster:
    """Three managers and three workers. A subclass that starts its members in another way sets `environment`, and overrides `logs`."""

    # The first arguments of each call of goatctl.
    goatctl_options: Sequence[str] = ("--timeout", "60s")

    def __init__(self, programs: Path, root: Path) -> None:
        self.programs = programs
        # The working directory of goatctl, and the place for a scenario's files.
        self.root = root
        # The data and the logs of the members.
        self.directory = root / "cluster"
        # The variables with which goatctl finds this cluster.
        self.environment = {"GOAT_CONFIG_DIR": str(root / "config")}

    # goatctl. `programs` selects another version of it.

    def command(self, *words: object, programs: Path | None = None) -> list[str]:
        """Returns a command line of goatctl, which needs `environment`."""
        return [str(word) for word in ((programs or self.programs) / "goatctl", *self.goatctl_options, *words)]

    def attempt(self, *words: object, stdin: str = "", programs: Path | None = None) -> subprocess.CompletedProcess[str]:
        command = self.command(*words, programs=programs)
        return attempt(*command, stdin=stdin, timeout=GOATCTL_TIMEOUT_SECONDS, env=self.environment, cwd=self.root)

    def goatctl(self, *words: object, stdin: str = "", programs: Path | None = None) -> str:
        return output_of_success(self.attempt(*words, stdin=stdin, programs=programs))

    def refusal(self, *words: object, programs: Path | None = None) -> str:
        """Returns the exit code and the whole output of a command that must fail."""
        return output_of_failure(self.attempt(*words, programs=programs))

    def read(self, *words: object, programs: Path | None = None) -> Any:
        return json.loads(self.goatctl("-o", "json", *words, programs=programs))

    def in_background(self, *words: object, log: Path) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
        return started(*self.command(*words), log=log, env=self.environment)

    def issue_client(self, name: str, *options: str) -> list[object]:
        """Returns the arguments with which goatctl acts as the new client."""
        self.goatctl("cluster", "issue-client", name, "--file", self.root / f"{name}.pem", *options)
        return self.as_client(name)

    def as_client(self, name: str) -> list[object]:
        return ["--credentials", self.root / f"{name}.pem"]

    # Members.

    def testcluster(self, *words: object) -> str:
        return run(self.programs / "testcluster", "--dir", self.directory, *words)

    def logs(self) -> str:
        return self.testcluster("logs")

    def ip(self, name: str) -> str:
        """Returns the address of a member on loopback."""
        subnet = self.environment["GOAT_ADDR"].split(",")[0].rsplit(".", 1)[0]
        return f"{subnet}.{int(name[1:]) + (10 if name.startswith('w') else 0)}"

    def manager_metrics(self, name: str = "m1") -> str:
        return run("curl", "-fsS", "--noproxy", "*", f"{self.ip(name)}:7790/metrics")

    def wait_until_ready(self, workers: int = len(WORKERS)) -> None:
        wait_until(f"{workers} workers are ready", lambda: self.read("status")["nodes"].get("ready") == workers)

    def wait_for_managers(self) -> None:
        def all_vote() -> bool:
            return all(peer["reachable"] and peer["role"] in ("leader", "follower") for peer in self.read("manager", "ls"))

        wait_until("all managers vote", lambda: self.read("service", "ls") is not None and all_vote())

    def kill_leader(self) -> str:
        leader = str(self.read("status")["leader"])
        self.testcluster("kill", leader)
        return leader

    def repair(self) -> None:
        """Heals all links, starts the members that do not run, and waits until all have returned."""
        self.testcluster("heal")
        for member in json.loads(self.testcluster("status", "--json"))["members"]:
            if member["condition"] != "running":
                self.testcluster("start", member["name"])
        self.wait_for_managers()
        self.wait_until_ready()

    def reset(self) -> "Cluster":
        """Makes a shared cluster whole and active, and removes its services, its volumes and their settings for backups."""
        self.repair()
        self.remove_services()
        for row in self.read("volume", "backups"):
            self.goatctl("volume", "backup", row["volume"], "--forget")
        self.remove_volumes()
        for worker in WORKERS:
            self.goatctl("node", "activate", worker)
        return self

    def what_if(self, *words: str) -> Any:
        ended = self.attempt("-o", "json", "what-if", *words)
        assert ended.returncode in (0, AT_RISK), ended.stderr
        answer = json.loads(ended.stdout)
        assert answer["survives"] == (ended.returncode == 0), answer
        return answer

    # Services.

    def create_container_service(self, name: str, script: str, *options: object) -> None:
        """Creates a service that runs a script in the image `SHELL`, then idles, and ends at once on SIGTERM."""
        command = ["sh", "-c", f"trap exit TERM; {script}; while sleep 0.1; do :; done"]
        self.goatctl("service", "create", "--name", name, "--monitor", "0", *options, SHELL, "--", *command)

    def create_process_service(self, name: str, script: str, *options: object) -> None:
        """Creates a service that runs a script in this machine's shell."""
        program = ["--driver", "process", "--update-monitor", "0s", "--rollback-monitor", "0s", *options]
        self.goatctl("service", "create", "--name", name, "--monitor", "0", *program, "--", "sh", "-c", script)

    def running(self, service: str) -> list[Any]:
        return [task for task in self.read("service", "ps", service) if task["state"] == "running"]

    def remove_services(self, keep: Sequence[str] = ()) -> None:
        if names := [service["name"] for service in self.read("service", "ls") if service["name"] not in keep]:
            self.goatctl("service", "rm", *names)

    # Volumes.

    def node_of(self, volume: str) -> str:
        """Returns the node of the only copy that tasks use."""
        (node,) = [row["node"] for row in self.read("volume", "ls") if row["name"] == volume and not row["spare"]]
        return str(node)

    def remove_spare_copies(self) -> None:
        for row in self.read("volume", "ls"):
            if row["spare"]:
                self.goatctl("volume", "rm", row["name"], "--node", row["node"], "--force")

    def active_transfers(self) -> list[Any]:
        return [row for row in self.read("volume", "transfers") if row["phase"] not in ("done", "failed")]

    def files(self, volume: str, worker: str = "") -> Path:
        return self.daemon_of(worker or self.node_of(volume)) / "root/volumes" / volume / "_data"

    def remove_volumes(self, keep: Sequence[str] = ()) -> None:
        """Removes all copies of volumes, and waits until the daemons have deleted them."""
        self.remove_spare_copies()
        for row in self.read("volume", "ls"):
            if row["name"] not in keep and not row["spare"]:
                self.goatctl("volume", "rm", row["name"], "--node", row["node"])
        wait_until("the volumes are deleted", lambda: all(set(self.docker_volumes(it)) <= set(keep) for it in WORKERS))

    # The workers' Docker daemons.

    def daemon_of(self, worker: str) -> Path:
        return self.directory / worker.replace("w", "d")

    def docker(self, worker: str, path: str, *options: object) -> str:
        """Sends a request to a worker's daemon. The options are curl's."""
        socket = self.daemon_of(worker) / "docker.sock"
        return run("curl", "-fsS", "--unix-socket", socket, *options, f"http://docker{path}")

    def docker_volumes(self, worker: str) -> list[str]:
        return sorted(volume["Name"] for volume in json.loads(self.docker(worker, "/volumes"))["Volumes"] or [])

    def add_image(self, name: str, paths: Sequence[Path] = ()) -> None:
        """Gives each worker an image with busybox and these files and directories of this machine."""
        archive = self.root / "image.tar"
        with tarfile.open(archive, "w", dereference=True) as tar:
            for path in [Path("/bin/busybox"), *paths]:
                tar.add(path)
            for program in set(run("/bin/busybox", "--list").split()) - {"busybox"}:
                link = tarfile.TarInfo(f"bin/{program}")
                link.type = tarfile.SYMTYPE
                link.linkname = "busybox"
                tar.addfile(link)
        for worker in WORKERS:
            self.docker(worker, f"/images/create?fromSrc=-&repo={name}", "-X", "POST", "-T", archive)

    def add_image_with_volumes(self, name: str, *targets: str) -> None:
        """Gives each worker the image that was added last, under another name and with declared volumes."""
        self.add_image_with(name, " ".join(["VOLUME", *targets]))

    def add_image_with(self, name: str, instruction: str) -> None:
        """Gives each worker the image that was added last, under another name and with an instruction of a Dockerfile."""
        changes = quote(instruction)
        for worker in WORKERS:
            self.docker(worker, f"/images/create?fromSrc=-&repo={name}&changes={changes}", "-X", "POST", "-T", self.root / "image.tar")

    def in_switch(self) -> list[object]:
        """Returns the beginning of a command that reaches the published ports of all daemons. wN has the address 192.0.2.N."""
        return self.in_namespace("switch")

    def in_namespace(self, name: str) -> list[object]:
        """Returns the beginning of a command in the network of the switch, or of a daemon such as d1."""
        subnet = json.loads((self.directory / "cluster.json").read_text())["subnet"]
        return ["ip", "netns", "exec", f"goat-{subnet}-{name}"]


@contextlib.contextmanager
def started_cluster(programs: Path, *options: str) -> Iterator[Cluster]:
    """Provides a ready cluster without services. The options are those of `testcluster up`."""
    with temporary_directory() as root:
        cluster = Cluster(programs, root)
        try:
            cluster.testcluster("up", "--detach", "--no-echo", *options)
            cluster.environment.update(re.findall(r"(GOAT_\w+)=(\S+)", cluster.testcluster("env")))
            cluster.wait_until_ready()
            yield cluster
        except BaseException:
            # The failure of a scenario does not reach its fixtures: conftest.py prints those logs.
            with contextlib.suppress(ProgramError):
                print(cluster.logs())
            # This fails if the cluster has not started, which must not hide the reason.
            with contextlib.suppress(ProgramError):
                cluster.testcluster("down")
            raise
        cluster.testcluster("down")


def process_cluster(programs: Path) -> contextlib.AbstractContextManager[Cluster]:
    """Provides a cluster whose tasks are processes."""
    return started_cluster(programs, "--runtime", "process")


@contextlib.contextmanager
def docker_cluster(programs: Path) -> Iterator[Cluster]:
    """Provides a cluster with a Docker daemon for each worker, and the image `SHELL`. Its scenarios have the marker `docker`."""
    with started_cluster(programs, "--daemons") as cluster:
        cluster.add_image(SHELL)
        yield cluster
