"""Measures the proxy next to Caddy, Traefik and HAProxy, if they are in PATH, and its memory.

Each proxy has the same certificate (ECDSA) and the same task, an HAProxy that answers with 1 KiB. The proxies take turns, and the
median of three rounds counts. h2load, the proxy and the task share this machine.
"""

import contextlib
import itertools
import json
import re
import resource
import shutil
import socket
import ssl
import statistics
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.certificates import make_certificate
from support.clients import load, own_address
from support.programs import started
from support.proxy import ProxyFiles
from support.waiting import wait_for_port

pytestmark = [pytest.mark.benchmark, pytest.mark.requires("h2load", "haproxy", "openssl")]

HOST, TASK_PORT, ROUNDS, REQUESTS, CONNECTIONS = "shop.test", 9000, 3, 60_000, 10_000
# Well below the proxy's IDLE_TIMEOUT of 75 s.
REUSE_AFTER_SECONDS = 45
LOADS = {"HTTP/1.1": ["--h1", "-c", "64"], "HTTP/2": ["-c", "16", "-m", "4"]}
HAPROXY = "defaults\n mode http\n timeout client 1m\n timeout server 1m\n timeout connect 5s\n"


def rivals(root: Path, address: str, chain: Path, key: Path) -> dict[str, tuple[int, list[object]]]:
    """Writes the configurations. Returns the port and the command of each proxy."""
    task = f"{address}:{TASK_PORT}"
    (root / "both.pem").write_text(chain.read_text() + key.read_text())
    front = f"listen front\n bind {address}:9443 ssl crt {root}/both.pem alpn h2,http/1.1\n option forwardfor\n"
    (root / "haproxy.cfg").write_text(f"{HAPROXY}{front} http-reuse always\n server task {task}\n")
    upstream = f"reverse_proxy {task} {{\ntransport http {{\nkeepalive_idle_conns_per_host 256\n}}\n}}"
    options = f"admin off\nauto_https off\npersist_config off\nstorage file_system {root}/caddy\ndefault_bind {address}"
    (root / "Caddyfile").write_text(f"{{\n{options}\n}}\n{HOST}:9444 {{\ntls {chain} {key}\n{upstream}\n}}\n")
    routing = {
        "routers": {"shop": {"rule": f"Host(`{HOST}`)", "service": "shop", "tls": {}}},
        "services": {"shop": {"loadBalancer": {"servers": [{"url": f"http://{task}"}]}}},
    }
    tls = {"certificates": [{"certFile": str(chain), "keyFile": str(key)}]}
    (root / "traefik.yaml").write_text(json.dumps({"http": routing, "tls": tls}))
    traefik = [f"--entrypoints.web.address={address}:9445", f"--providers.file.filename={root}/traefik.yaml"]
    return {
        "haproxy": (9443, ["haproxy", "-f", root / "haproxy.cfg"]),
        "caddy": (9444, ["caddy", "run", "--config", root / "Caddyfile"]),
        "traefik": (9445, ["traefik", *traefik, "--global.checknewversion=false", "--global.sendanonymoususage=false"]),
    }


def resident_mib(pid: int) -> float:
    return int(re.findall(r"VmRSS:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


class Connection:
    """A connection that has had an answer."""

    def __init__(self, address: str, tls: ssl.SSLContext, protocol: str) -> None:
        tls.set_alpn_protocols([protocol])
        self.socket = tls.wrap_socket(socket.create_connection((address, 8443)), server_hostname=HOST)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.streams = itertools.count(1, 2)
        self.is_http2 = protocol == "h2"
        if self.is_http2:
            # The preface and empty SETTINGS (RFC 9113).
            self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        self.request()

    def request(self) -> None:
        # HEADERS with GET, https, / and the host (RFC 7541).
        block = b"\x82\x87\x84\x41" + bytes([len(HOST)]) + HOST.encode()
        frame = len(block).to_bytes(3) + b"\x01\x05" + next(self.streams).to_bytes(4) + block
        self.socket.sendall(frame if self.is_http2 else f"GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
        while b"xxxx" not in (data := self.socket.recv(4096)):
            assert data, "the connection was closed"
        self.used_at = time.monotonic()


def open_connections(address: str, tls: ssl.SSLContext, protocol: str) -> deque[Connection]:
    """On a slow machine this takes longer than the proxy keeps an idle connection, so the early ones are used again."""
    connections: deque[Connection] = deque()
    for _ in range(CONNECTIONS):
        connections.append(Connection(address, tls, protocol))
        while time.monotonic() - connections[0].used_at > REUSE_AFTER_SECONDS:
            connections[0].request()
            connections.rotate(-1)
    return connections


@pytest.fixture
def address(directory: Path) -> Iterator[str]:
    """The address of the task, and of all proxies."""
    address = own_address()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    answer = f"frontend task\n bind {address}:{TASK_PORT}\n http-request return content-type text/plain string {'x' * 1024}\n"
    (directory / "task.cfg").write_text(f"global\n nbthread 1\n{HAPROXY}{answer}")
    with started("haproxy", "-f", directory / "task.cfg", log=directory / "log"):
        wait_for_port(address, TASK_PORT)
        yield address


@pytest.fixture
def certificate(directory: Path) -> tuple[Path, Path]:
    return make_certificate(directory / "shop", f"DNS:{HOST}")


@pytest.fixture
def files(directory: Path, address: str, certificate: tuple[Path, Path]) -> ProxyFiles:
    files = ProxyFiles(directory / "proxy", address, {HOST: certificate})
    files.set_routes(HOST, {"": [TASK_PORT]})
    return files


@pytest.mark.parametrize("protocol", ["http/1.1", "h2"])
def test_the_memory_of_many_connections_is_measured(
    programs: Path, address: str, certificate: tuple[Path, Path], files: ProxyFiles, protocol: str
) -> None:
    with files.proxy(programs) as proxy:
        idle = resident_mib(proxy.pid)
        connections = open_connections(address, ssl.create_default_context(cafile=certificate[0]), protocol)
        assert files.status()["connections"] == CONNECTIONS
        print(f"memory: {idle:.1f} MiB idle, {resident_mib(proxy.pid):.0f} MiB with {CONNECTIONS} connections of {protocol}")
        for connection in connections:
            connection.socket.close()


def test_the_rate_is_measured_next_to_other_proxies(
    programs: Path, directory: Path, address: str, certificate: tuple[Path, Path], files: ProxyFiles
) -> None:
    with contextlib.ExitStack() as stack:
        stack.enter_context(files.proxy(programs))
        ports = {"goat": 8443}
        for name, (port, command) in rivals(directory, address, *certificate).items():
            if shutil.which(name):
                stack.enter_context(started(*command, log=directory / "log", env={"HOME": str(directory)}))
                wait_for_port(address, port)
                ports[name] = port
        for protocol, options in LOADS.items():
            rates: dict[str, list[float]] = {name: [] for name in ports}
            for name, port in list(ports.items()) * ROUNDS:
                failed, rate = load(f"https://{HOST}:{port}/", f"{address}:{port}", REQUESTS, *options)
                assert failed == 0, f"{name} has not answered {failed} requests"
                rates[name].append(rate)
            for name, of_rounds in rates.items():
                ratio = statistics.median(rates["goat"]) / statistics.median(of_rounds)
                print(
                    f"{protocol:9} {name:8} {statistics.median(of_rounds):7.0f} /s   goat is {ratio:.2f} times that   {of_rounds}"
                )
