"""What the tests of routes share: programs, certificates, a proxy without an agent, and Pebble."""

import contextlib
import http.client
import json
import os
import random
import re
import shlex
import socket
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

TIMEOUT_SECONDS = 120


class ProgramError(Exception):
    """A program has ended with another exit code than 0."""


def run(*words: object, stdin: str = "", timeout: int = TIMEOUT_SECONDS) -> str:
    command = [str(word) for word in words]
    ended = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout, check=False)
    if ended.returncode != 0:
        raise ProgramError(f"{shlex.join(command)}: exit code {ended.returncode}: {ended.stdout}{ended.stderr}")
    return ended.stdout


def refusal(*words: object) -> str:
    """Returns the output of a program that must fail."""
    try:
        output = run(*words)
    except ProgramError as error:
        return str(error).split(": exit code ", 1)[1]
    raise AssertionError(f"{words} has succeeded: {output}")


def answer_to_upload(connection: socket.socket, path: str, host: str = "a") -> str:
    """Sends more than the kernel buffers before it reads, as many clients do. Returns the status and the body of the response."""
    with contextlib.closing(http.client.HTTPConnection(host)) as client:
        client.sock = connection
        client.request("POST", path, bytes(16 << 20))
        response = client.getresponse()
        return f"{response.status} {response.read().decode()}"


def expect(text: str, *parts: str) -> None:
    for part in parts:
        assert part in text, f"{part!r} is not in: {text}"


def wait_until(what: str, is_reached: Callable[[], object]) -> None:
    """Waits for a condition. A program or a connection that fails in it counts as "not yet"."""
    deadline, problem = time.monotonic() + TIMEOUT_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if is_reached():
                return
        except (ProgramError, OSError) as error:
            problem = f"; last error: {error}"
        time.sleep(0.1)
    raise AssertionError(f"not within {TIMEOUT_SECONDS} s: {what}{problem}")


def wait_for_port(address: str, port: int) -> None:
    wait_until(f"{address}:{port} answers", lambda: not socket.create_connection((address, port), 5).close())  # type: ignore[func-returns-value]


def own_address() -> str:
    """Returns an address on loopback that no test cluster has, so that fixed ports are free."""
    return f"127.{random.randint(1, 254)}.{random.randint(100, 254)}.{random.randint(1, 254)}"


@contextlib.contextmanager
def started(*words: object, log: Path, env: dict[str, str] | None = None) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("a") as file:
        process = subprocess.Popen(
            [str(word) for word in words], stdout=file, stderr=file, env=os.environ | (env or {})
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def run_steps(subject: Any, steps: Sequence[Callable[[Any], None]]) -> None:
    """Runs steps that build on each other, and prints their times."""
    for step in steps:
        began = time.monotonic()
        try:
            step(subject)
        except (AssertionError, ProgramError, OSError, subprocess.TimeoutExpired):
            traceback.print_exc()
            sys.exit(f"FAILED {step.__name__}")
        print(f"ok {time.monotonic() - began:5.1f} s  {step.__name__}", flush=True)


def make_certificate(path: Path, names: str, key: str = "ec") -> tuple[Path, Path]:
    """Writes a certificate that signs itself, and its key. `names` are as in DNS:a,IP:b."""
    chain, secret = path.with_suffix(".crt"), path.with_suffix(".key")
    curve = ["-pkeyopt", "ec_paramgen_curve:P-256"] if key == "ec" else []
    extensions = ["-addext", f"subjectAltName={names}", "-addext", "basicConstraints=critical,CA:FALSE"]
    request = ["openssl", "req", "-x509", "-nodes", "-days", "30", "-subj", f"/CN={path.name}", "-newkey", key, *curve]
    run(*request, *extensions, "-out", chain, "-keyout", secret)
    return chain, secret


def curl(url: str, address: str, *options: object) -> str:
    """Requests a URL from one address, whatever its host is."""
    return run("curl", "-sS", "--noproxy", "*", "--max-time", "60", "--connect-to", f"::{address}:", *options, url)


def load(url: str, place: str, requests: int, *options: object) -> tuple[int, float]:
    """Runs h2load. Returns the number of requests without a status of 2xx, and the rate."""
    output = run("h2load", "-n", requests, "--connect-to", place, *options, url, timeout=900)
    good, rate = re.search(r"status codes: (\d+) 2xx", output), re.search(r"([\d.]+) req/s", output)
    assert good and rate, output
    return requests - int(good[1]), float(rate[1])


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
    def proxy(self, built: Path) -> Iterator[subprocess.Popen[bytes]]:
        """Starts a proxy, which replaces the running one."""
        control = self.directory / "control"
        before = control.stat().st_ino if control.exists() else None
        with started(
            built / "goat-worker", "proxy", self.directory, self.directory, log=self.directory / "log"
        ) as process:
            wait_until(
                "the proxy has the control socket",
                lambda: process.poll() is not None or control.stat().st_ino != before,
            )
            assert process.poll() is None, f"exit code {process.returncode}: {(self.directory / 'log').read_text()}"
            yield process


class Pebble:
    """The test authority of Let's Encrypt, with a DNS server. It validates from `address`, on `http_port`."""

    def __init__(self, directory: Path, address: str, http_port: int) -> None:
        self.address, self.http_port, self.directory = address, http_port, directory
        self.url = f"https://{address}:14000/dir"
        self.server_certificate, self.key = make_certificate(directory / "pebble", f"IP:{address}")
        self.root, self.log = directory / "root.pem", directory / "pebble.log"

    def name_server(self) -> contextlib.AbstractContextManager[object]:
        ports = ["-dns01", f"{self.address}:8053", "-management", f"{self.address}:8055"]
        unused = [f"-{flag}=" for flag in ("http01", "https01", "tlsalpn01", "defaultIPv4", "defaultIPv6")]
        return started("pebble-challtestsrv", *ports, *unused, log=self.directory / "dns.log")

    def point(self, host: str, addresses: list[str]) -> None:
        wait_for_port(self.address, 8055)
        curl("http://dns:8055/add-a", self.address, "-f", "-d", json.dumps({"host": host, "addresses": addresses}))

    @contextlib.contextmanager
    def authority(self, lifetime_s: int = 90 * 86_400) -> Iterator[None]:
        """Each start has a new root, and knows no account."""
        config = {
            "listenAddress": f"{self.address}:14000",
            "managementListenAddress": f"{self.address}:15000",
            "certificate": str(self.server_certificate),
            "privateKey": str(self.key),
            "httpPort": self.http_port,
            "tlsPort": 5001,
            "certificateValidityPeriod": lifetime_s,
            "domainBlocklist": ["blocked.example.org"],
        }
        (self.directory / "pebble.json").write_text(json.dumps({"pebble": config}))
        options = ["-config", self.directory / "pebble.json", "-dnsserver", f"{self.address}:8053"]
        with started("pebble", *options, log=self.log, env={"PEBBLE_VA_NOSLEEP": "1"}):
            wait_for_port(self.address, 15000)
            with self.root.open("a") as roots:
                roots.write(curl(f"https://{self.address}:15000/roots/0", self.address, "-f", "-k"))
            yield

    def issued(self) -> int:
        return self.log.read_text().count("Issued certificate serial")
