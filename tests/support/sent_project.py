"""A Compose project whose directories `apply` sends into volumes."""

import json
import shutil
from pathlib import Path
from typing import Any

from support.cluster import SHELL, Cluster
from support.programs import output_of_failure, output_of_success

IDLE = "trap exit TERM; sleep 9999 & wait"


class Project:
    """The directory of the stack `app`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.directory = cluster.root / "repository/app"
        shutil.rmtree(self.directory.parent, ignore_errors=True)
        self.directory.mkdir(parents=True)

    def write(self, path: str, text: str) -> Path:
        file = self.directory / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def define(self, **services: dict[str, Any]) -> None:
        self.write("compose.yaml", json.dumps({"services": services}))

    def words(self, *options: str) -> list[object]:
        return ["apply", "-f", self.directory, "--resolve-image", "never", "--monitor", "0", "--wait-timeout", "60s", *options]

    def apply(self, *options: str) -> str:
        """Returns the whole output."""
        ended = self.cluster.attempt(*self.words(*options))
        return output_of_success(ended) + ended.stderr

    def refusal(self, *options: str) -> str:
        return output_of_failure(self.cluster.attempt(*self.words(*options)))

    def inside(self, name: str, script: str) -> str:
        return self.cluster.goatctl("exec", f"app-{name}.1", "--", "sh", "-c", script).strip()

    def change(self, verb: str, name: str) -> None:
        self.cluster.goatctl("service", verb, f"app-{name}", "--monitor", "0")


def service(*volumes: str, script: str = IDLE, **keys: Any) -> dict[str, Any]:
    unmonitored = {"update_config": {"monitor": "0s"}, "rollback_config": {"monitor": "0s"}}
    command = ["sh", "-c", script]
    return {"image": SHELL, "network_mode": "bridge", "command": command, "volumes": volumes, "deploy": unmonitored, **keys}


def step(script: str) -> dict[str, Any]:
    return {"command": ["sh", "-c", script]}
