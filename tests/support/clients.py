"""HTTP clients, and addresses for the servers that a scenario starts."""

import contextlib
import http.client
import random
import re
import socket

from support.programs import run


def own_address() -> str:
    """Returns an address on loopback that no test cluster has, so that fixed ports are free."""
    return f"127.{random.randint(1, 254)}.{random.randint(100, 254)}.{random.randint(1, 254)}"


def curl(url: str, address: str, *options: object) -> str:
    """Requests a URL from one address, whatever its host is."""
    return run("curl", "-sS", "--noproxy", "*", "--max-time", "60", "--connect-to", f"::{address}:", *options, url)


def load(url: str, place: str, requests: int, *options: object) -> tuple[int, float]:
    """Runs h2load. Returns the number of requests without a status of 2xx, and the rate."""
    output = run("h2load", "-n", requests, "--connect-to", place, *options, url, timeout=900)
    good, rate = re.search(r"status codes: (\d+) 2xx", output), re.search(r"([\d.]+) req/s", output)
    assert good and rate, output
    return requests - int(good[1]), float(rate[1])


def answer_to_upload(connection: socket.socket, path: str, host: str = "a") -> str:
    """Sends more than the kernel buffers before it reads, as many clients do. Returns the status and the body of the response."""
    with contextlib.closing(http.client.HTTPConnection(host)) as client:
        client.sock = connection
        client.request("POST", path, bytes(16 << 20))
        response = client.getresponse()
        return f"{response.status} {response.read().decode()}"
