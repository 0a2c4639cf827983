"""A Docker daemon outside of `testcluster`, such as that of a user's laptop. It has a network namespace without a way out."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from support.programs import TIMEOUT_SECONDS, run, started
from support.waiting import wait_until

# The daemon's address in its namespace.
ADDRESS = "192.0.2.1"
ADD_INTERFACES = f"ip link set lo up && ip link add eth0 up type bridge && ip address add {ADDRESS}/24 dev eth0"


class Daemon:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.socket = directory / "docker.sock"
        # The variables with which `docker` uses this daemon, and none of the user's settings.
        self.environment = {"DOCKER_HOST": f"unix://{self.socket}", "DOCKER_CONFIG": str(directory / "client")}

    def docker(self, *words: object, stdin: str = "") -> str:
        return run("docker", *words, stdin=stdin, env=self.environment, timeout=600)

    def files(self, volume: str) -> Path:
        return self.directory / "root/volumes" / volume / "_data"


def unmount_below(directory: Path) -> None:
    for target in sorted(run("findmnt", "--list", "--noheadings", "--output", "TARGET").splitlines(), reverse=True):
        if Path(target).is_relative_to(directory):
            run("umount", "--lazy", target)


@contextlib.contextmanager
def started_daemon(directory: Path) -> Iterator[Daemon]:
    """Provides a daemon without images in a new directory. Its containers are removed at the end."""
    daemon = Daemon(directory)
    directory.mkdir()
    # Keeps the daemon from reading the machine's configuration file.
    (directory / "daemon.json").write_text("{}")
    namespace = f"goat-{os.getpid()}-{directory.name}"
    options = {
        "config-file": directory / "daemon.json",
        "data-root": directory / "root",
        "exec-root": directory / "exec",
        "pidfile": directory / "pid",
        "host": daemon.environment["DOCKER_HOST"],
        "containerd-namespace": namespace,
        "containerd-plugins-namespace": f"{namespace}-plugins",
    }
    command = ["unshare", "--net", "sh", "-c", f'{ADD_INTERFACES} && exec dockerd "$@"', "dockerd"]
    flags = [f"--{name}={value}" for name, value in options.items()]
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(unmount_below, directory)
        process = cleanup.enter_context(started(*command, *flags, log=directory.with_suffix(".log")))
        cleanup.callback(process.wait, TIMEOUT_SECONDS)
        cleanup.callback(process.terminate)
        wait_until(f"the Docker daemon {directory.name} answers", lambda: daemon.docker("version"))
        try:
            yield daemon
        finally:
            for container in daemon.docker("ps", "--all", "--quiet").split():
                daemon.docker("rm", "--force", container)
