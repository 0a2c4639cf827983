"""Compose projects that scenarios write and apply, in a cluster with one manager."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from support.cluster import SHELL, Cluster, started_cluster
from support.waiting import wait_until

IDLE = "trap exit TERM; while sleep 0.1; do :; done"


@contextlib.contextmanager
def project_cluster(programs: Path) -> Iterator[Cluster]:
    with started_cluster(programs, "--daemons", "--managers", "1") as cluster:
        cluster.add_image(SHELL)
        yield cluster


def service(*volumes: object, script: str = IDLE, **keys: object) -> dict[str, Any]:
    """Returns a service of a file, whose updates complete at once."""
    deploy = {"update_config": {"monitor": "0s"}, "rollback_config": {"monitor": "0s"}}
    return {"image": SHELL, "command": ["sh", "-c", script], "volumes": volumes, "deploy": deploy, **keys}


class Project:
    """A directory with a Compose file."""

    def __init__(self, cluster: Cluster, directory: Path, name: str) -> None:
        self.cluster = cluster
        self.directory = directory
        self.name = name

    def write(self, services: dict[str, Any], **keys: object) -> None:
        self.put("compose.yaml", json.dumps({"name": self.name, "services": services, **keys}))

    def put(self, path: str, content: str) -> None:
        (self.directory / path).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / path).write_text(content)

    def words(self, *options: str) -> list[object]:
        return ["apply", "--file", self.directory, "--monitor", "0", "--resolve-image", "never", *options]

    def apply(self, *options: str) -> str:
        """Returns the output with the warnings."""
        ended = self.cluster.attempt(*self.words(*options))
        assert ended.returncode == 0, ended.stdout + ended.stderr
        return ended.stdout + ended.stderr

    def refusal(self, *options: str) -> str:
        return self.cluster.refusal(*self.words(*options))

    def inside(self, key: str, script: str) -> str:
        """Runs a script in the first task of a service."""
        return self.cluster.goatctl("exec", f"{self.name}-{key}.1", "--", "sh", "-c", script).strip()


def writer(name: str, *volumes: object) -> dict[str, object]:
    """Returns a service that appends its name to a file, and goes on for a second after the request to stop."""
    script = f"left=-1; trap left=10 TERM; while [ $$left != 0 ]; do echo {name} >>/data/log; sleep 0.1; left=$$((left - 1)); done"
    return service(*volumes, script=script)


def writers_in_turn(project: Project, key: str) -> list[str]:
    wait_until(f"{key} has written", lambda: project.inside(key, f"grep {key} /data/log"))
    return project.inside(key, "uniq /data/log").split()
