"""An HTTP proxy without an agent."""

import contextlib
import json
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from support.programs import started
from support.waiting import wait_until


class ProxyFiles:
    """The files that an agent writes for a proxy."""

    def __init__(self, directory: Path, address: str, certificates: dict[str, tuple[Path, Path]]) -> None:
        self.directory = directory
        self.table: dict[str, Any] = {
            "listen": address,
            "http_port": 8080,
            "https_port": 8443,
            "version": 0,
            "sites": {},
        }
        directory.mkdir()
        pems = {
            host: {"chain": chain.read_text(), "key": key.read_text()} for host, (chain, key) in certificates.items()
        }
        (directory / "certificates.json").write_text(json.dumps(pems))

    def set_routes(self, host: str, routes: dict[str, list[int]], requires_https: bool = False) -> None:
        """Each route has the ports of its tasks on the proxy's address. A task's id is its port."""
        address = self.table["listen"]
        self.table["sites"][host] = {
            "routes": [
                {
                    "path": path,
                    "service": f"{host}{path}",
                    "requires_https": requires_https,
                    "targets": [{"task": port, "address": f"{address}:{port}"} for port in ports],
                }
                for path, ports in sorted(routes.items(), reverse=True)
            ]
        }
        routes_of_all = [route for site in self.table["sites"].values() for route in site["routes"]]
        self.table["live_tasks"] = [target["task"] for route in routes_of_all for target in route["targets"]]
        self.write()

    def write(self) -> None:
        self.table["version"] += 1
        (self.directory / "new").write_text(json.dumps(self.table))
        (self.directory / "new").replace(self.directory / "table.json")
        # A proxy reads its files before it answers.
        with contextlib.suppress(FileNotFoundError):
            assert self.status()["version"] == self.table["version"]

    def status(self) -> Any:
        with socket.socket(socket.AF_UNIX) as control:
            control.connect(str(self.directory / "control"))
            control.sendall(b"s")
            return json.load(control.makefile())

    @contextlib.contextmanager
    def proxy(self, programs: Path) -> Iterator[subprocess.Popen[bytes]]:
        """Starts a proxy, which replaces the running one."""
        control = self.directory / "control"
        before = control.stat().st_ino if control.exists() else None
        with started(
            programs / "goat-worker", "proxy", self.directory, self.directory, log=self.directory / "log"
        ) as process:
            wait_until(
                "the proxy has the control socket",
                lambda: process.poll() is not None or control.stat().st_ino != before,
            )
            assert process.poll() is None, f"exit code {process.returncode}: {(self.directory / 'log').read_text()}"
            yield process
