"""Tests one proxy without a cluster, with clients and servers that others wrote."""

import asyncio
import contextlib
import hashlib
import json
import os
import queue
import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc  # type: ignore[import-untyped,import-not-found,unused-ignore]
import pytest
import websockets  # type: ignore[import-not-found,unused-ignore]
from support.backends import HttpTask, serve_grpc, serve_websockets
from support.certificates import make_certificate
from support.clients import answer_to_upload, curl, load, own_address
from support.programs import expect, refusal, run, started
from support.proxy import ProxyFiles
from support.waiting import wait_for_port, wait_until

pytestmark = pytest.mark.requires("curl", "h2load", "openssl")

WEB, API, DROPS, HANGS, SOCKETS, GRPC, ECHO, CLOSED, LATE = range(9001, 9010)


class Site:
    def __init__(self, programs: Path, root: Path, stack: contextlib.ExitStack) -> None:
        self.programs, self.root, self.stack, self.address = programs, root, stack, own_address()
        self.certificate = make_certificate(root / "shop", "DNS:shop.test,DNS:other.test")
        self.files = ProxyFiles(
            root / "proxy", self.address, dict.fromkeys(["shop.test", "other.test"], self.certificate)
        )
        behaviours = {WEB: "answer", API: "answer", DROPS: "drop", HANGS: "hang"}
        self.tasks = {port: stack.enter_context(HttpTask(self.address, port, it)) for port, it in behaviours.items()}
        stack.enter_context(serve_websockets(self.address, SOCKETS))
        stack.callback(serve_grpc(self.address, GRPC).stop, 0)
        stack.enter_context(started(programs / "echo", "--host", self.address, "--port", ECHO, log=root / "echo.log"))
        for port in (SOCKETS, ECHO):
            wait_for_port(self.address, port)
        routes = {"": [WEB], "/api": [API], "/socket": [SOCKETS], "/test.Service": [GRPC], "/whoami": [ECHO]}
        self.files.set_routes("shop.test", routes, requires_https=True)
        self.files.set_routes("other.test", {"": [WEB], "/test.Service": [GRPC]})
        self.proxy = stack.enter_context(self.files.proxy(programs))

    def curl(self, url: str, *options: object) -> str:
        return curl(url, self.address, "--cacert", self.certificate[0], *options)

    def seen(self, url: str, *options: object) -> Any:
        return json.loads(self.curl(url, "-f", *options))

    def status(self, url: str, *options: object) -> str:
        return self.curl(url, "-o", os.devnull, "-w", "%{http_code}", *options)

    def connect(self, port: int = 8080) -> socket.socket:
        return socket.create_connection((self.address, port), 60)


@pytest.fixture
def site(programs: Path, directory: Path) -> Iterator[Site]:
    """A new proxy with new tasks."""
    with contextlib.ExitStack() as stack:
        yield Site(programs, directory, stack)


def read_until(connection: socket.socket, end: bytes) -> bytes:
    data = b""
    while end not in data:
        more = connection.recv(65536)
        assert more, f"closed after {data!r}"
        data += more
    return data


def test_requests_find_their_route_by_host_and_whole_segments(site: Site) -> None:
    for version in ("--http1.0", "--http1.1", "--http2"):
        for path, port in (("/", WEB), ("/api", API), ("/api/x?y=%2F", API), ("/apix", WEB)):
            seen = site.seen(f"https://SHOP.test:8443{path}", version)
            assert (seen["port"], seen["path"]) == (port, path), seen
    assert site.curl("https://shop.test:8443/", "-o", os.devnull, "-w", "%{http_version}") == "2"
    assert site.status("https://shop.test:8443/", "--tls-max", "1.2") == "200"
    assert site.status("https://shop.test:8443/", "-I") == "200"
    assert site.seen("http://other.test:8080/", "--http2-prior-knowledge")["port"] == WEB
    assert site.status("http://unknown.test:8080/") == "404"
    assert site.curl(f"http://{site.address}:8080/.well-known/goat/health") == "ok\n"
    expect(refusal("curl", "-sSk", "--noproxy", "*", f"https://{site.address}:8443/"), "alert")
    redirect = site.curl("http://shop.test:8080/api?a=b", "-d", "x", "-w", "%{http_code} %{redirect_url}")
    assert redirect == "308 https://shop.test:8443/api?a=b", redirect


def test_only_named_proxies_say_who_the_client_is(site: Site) -> None:
    claims = ["X-Forwarded-For: 192.0.2.9", "X-Forwarded-Proto: https", "X_Forwarded_Host: a", "Forwarded: for=a"]
    options = [word for claim in claims for word in ("-H", claim)]
    headers = site.seen(
        "http://other.test:8080/", *options, "-H", "Connection: x-forwarded-for, x-hop", "-H", "X-Hop: 1"
    )
    assert {name: value for name, value in headers["headers"].items() if name not in ("User-Agent", "Accept")} == {
        "Host": "other.test:8080",
        "X-Forwarded-For": "127.0.0.1",
        "X-Forwarded-Host": "other.test:8080",
        "X-Forwarded-Proto": "http",
        "X-Real-Ip": "127.0.0.1",
    }, headers
    assert site.status("http://shop.test:8080/", *options) == "308"
    site.files.table["trusted_proxies"] = ["127.0.0.1/32"]
    site.files.write()
    headers = site.seen("http://shop.test:8080/", *options)["headers"]
    assert (headers["X-Forwarded-For"], headers["X-Forwarded-Proto"]) == ("192.0.2.9, 127.0.0.1", "https"), headers
    cookies = site.seen("https://shop.test:8443/", "--http2", "-H", "Cookie: a=1", "-H", "Cookie: b=2")["headers"]
    assert cookies["Cookie"] == "a=1; b=2", cookies


def test_bodies_are_streamed_in_both_directions(site: Site) -> None:
    with site.connect() as connection:
        connection.sendall(b"GET /events HTTP/1.1\r\nHost: other.test\r\n\r\n")
        read_until(connection, b"data: first")
        site.tasks[WEB].resume.set()
        read_until(connection, b"0\r\n\r\n")
        connection.sendall(b"POST /duplex HTTP/1.1\r\nHost: other.test\r\nTransfer-Encoding: chunked\r\n\r\n")
        for word in (b"one", b"two"):
            connection.sendall(b"3\r\n%s\r\n" % word)
            read_until(connection, word)
    data = os.urandom(20 << 20)
    (site.root / "upload").write_bytes(data)
    for options in (["--http1.1"], ["--http2"], ["--http1.1", "-H", "Transfer-Encoding: chunked"]):
        seen = site.seen("https://shop.test:8443/", "--data-binary", f"@{site.root}/upload", *options)
        assert seen["digest"] == hashlib.sha256(data).hexdigest(), options


def test_grpc_streams_and_keeps_its_trailers(site: Site) -> None:
    credentials = grpc.ssl_channel_credentials(site.certificate[0].read_bytes())
    direct = ("grpc.enable_http_proxy", 0)
    secure = grpc.secure_channel(
        f"{site.address}:8443", credentials, [direct, ("grpc.ssl_target_name_override", "shop.test")]
    )
    plain = grpc.insecure_channel(f"{site.address}:8080", [direct, ("grpc.default_authority", "other.test")])
    for channel in (secure, plain):
        messages: queue.Queue[bytes] = queue.Queue()
        replies = channel.stream_stream("/test.Service/Echo")(iter(messages.get, b""), timeout=60)
        for message in (b"one", os.urandom(1 << 20)):
            messages.put(message)
            assert next(replies) == message
        messages.put(b"")
        assert (replies.code(), replies.details()) == (grpc.StatusCode.ABORTED, "in the trailers")
        channel.close()


def test_a_request_is_repeated_only_if_that_is_safe(site: Site) -> None:
    site.files.set_routes("retry.test", {"/refused": [CLOSED, WEB], "/dropped": [DROPS, WEB], "/poison": [DROPS]})
    for _ in range(4):
        assert (
            site.seen("http://retry.test:8080/refused", "-d", "body")["digest"] == hashlib.sha256(b"body").hexdigest()
        )
        assert site.seen("http://retry.test:8080/dropped")["port"] == WEB
    statuses = sorted(site.status("http://retry.test:8080/dropped", "-d", "body") for _ in range(4))
    assert statuses == ["200", "200", "502", "502"], statuses
    assert [site.tasks[port].requests.count("POST /dropped") for port in (DROPS, WEB)] == [2, 2]
    assert site.status("http://retry.test:8080/poison") == "502"
    assert site.tasks[DROPS].requests.count("GET /poison") == 3


def test_a_request_waits_for_a_task_and_leaves_a_lost_one(site: Site) -> None:
    site.files.set_routes("wait.test", {"/late": [LATE], "/lost": [HANGS]})
    attempts = site.files.status()["meters"]["failed_attempts"]
    with ThreadPoolExecutor() as threads:
        lost = threads.submit(site.seen, "http://wait.test:8080/lost")
        wait_until("the task has the request", lambda: site.tasks[HANGS].requests)
        late = threads.submit(site.seen, "http://wait.test:8080/late", "-d", "body")
        wait_until("an attempt has failed", lambda: site.files.status()["meters"]["failed_attempts"] > attempts)
        site.files.set_routes("wait.test", {"/late": [WEB], "/lost": [API]})
        assert (late.result()["port"], lost.result()["port"]) == (WEB, API)


def test_ambiguous_huge_and_slow_requests_are_refused(site: Site) -> None:
    site.files.set_routes("empty.test", {"": []})
    silent, unfinished, no_handshake, waiting = site.connect(), site.connect(), site.connect(8443), site.connect()
    unfinished.sendall(b"GET / HTTP/1.1\r\nHost: other")
    waiting.sendall(b"GET / HTTP/1.1\r\nHost: empty.test\r\n\r\n")
    before = len(site.tasks[WEB].requests)
    for lines, status in (
        (["Content-Length: 3", "Content-Length: 4"], 400),
        (["Content-Length: 3", "Transfer-Encoding: chunked"], 400),
        (["Transfer-Encoding: chunked", "Content-Length: 3"], 400),
        (["Transfer-Encoding: gzip, chunked"], 400),
        (["Content-Length: +3"], 400),
        (["X-Folded: a", " b"], 400),
        (["Content-Length : 3"], 400),
        (["Host: shop.test"], 400),
        (["X-Huge: " + "a" * 70_000], 431),
        ([f"X-{number}: a" for number in range(101)], 431),
    ):
        with site.connect() as connection:
            connection.sendall(b"GET /first HTTP/1.1\r\nHost: other.test\r\n\r\n")
            read_until(connection, b'"}')
            connection.sendall("\r\n".join(["POST / HTTP/1.1", "Host: other.test", *lines, "", "0", "", ""]).encode())
            assert read_until(connection, b"\r\n").startswith(b"HTTP/1.1 %d " % status), lines[:2]
    assert set(site.tasks[WEB].requests[before:]) == {"GET /first"}
    for connection in (silent, unfinished, no_handshake):
        assert connection.recv(100) == b""
    assert read_until(waiting, b"is ready").startswith(b"HTTP/1.1 503 ")


def test_a_refusal_reaches_a_client_that_still_sends(site: Site) -> None:
    expect(answer_to_upload(site.connect(), "/", "unknown.test"), "404 no route")
    expect(answer_to_upload(site.connect(), "/", "shop.test"), "308")
    tls = ssl.create_default_context(cafile=site.certificate[0])
    secured = tls.wrap_socket(site.connect(8443), server_hostname="shop.test")
    expect(answer_to_upload(secured, "/", "unknown.test"), "404 no route")


def test_requests_are_logged_without_their_queries(site: Site) -> None:
    log = site.root / "access.log"
    site.files.table["access_log"] = str(log)
    site.files.write()
    site.seen('https://shop.test:8443/api/"a?token=secret')
    wait_until("the line is written", lambda: log.read_text().endswith("\n"))
    entry = json.loads(log.read_text())
    assert (entry["path"], entry["status"], entry["service"], entry["client"]) == (
        '/api/"a',
        200,
        "shop.test/api",
        "127.0.0.1",
    )


@pytest.mark.full
@pytest.mark.requires("chromium")
def test_a_browser_follows_the_redirect_and_opens_a_websocket(site: Site) -> None:
    public_key = run("openssl", "x509", "-in", site.certificate[0], "-pubkey", "-noout")
    pin = run("sh", "-c", "openssl pkey -pubin -outform der | openssl dgst -sha256 -binary | base64", stdin=public_key)
    options = ["--headless=new", "--no-sandbox", "--no-proxy-server", f"--user-data-dir={site.root}/browser"]
    options += [f"--host-resolver-rules=MAP shop.test {site.address}, MAP * ~NOTFOUND", "--remote-debugging-port=0"]
    options += [f"--ignore-certificate-errors-spki-list={pin.strip()}"]
    with started("chromium", *options, "http://shop.test:8080/page", log=site.root / "browser.log") as browser:
        wait_until("the page has its message back", lambda: "GET /seen?https%3A%20h2" in site.tasks[WEB].requests)
        browser.terminate()
        browser.wait()


def test_changes_and_a_successor_close_no_connection(site: Site) -> None:
    def responses() -> int:
        return int(site.files.status()["services"]["shop.test/whoami"]["responses"][1])

    async def scenario(threads: ThreadPoolExecutor) -> None:
        tls = ssl.create_default_context(cafile=site.certificate[0])
        async with websockets.connect(
            "wss://shop.test:8443/socket", sock=site.connect(8443), ssl=tls, server_hostname="shop.test"
        ) as connection:
            target = ("https://shop.test:8443/whoami", f"{site.address}:8443", 4_000, "-c", 8)
            loads = [threads.submit(load, *target, *options) for options in (["--h1"], ["-m", "4"])]
            wait_until("the load has begun", lambda: responses() > 100, longest_pause=0.02)
            site.files.set_routes("other.test", {"": [API]})
            site.stack.enter_context(site.files.proxy(site.programs))
            assert [each.result()[0] for each in loads] == [0, 0]
            assert responses() > 0, "the load has reached the successor"
            await connection.send("still here")
            assert await connection.recv() == "still here"

    with ThreadPoolExecutor() as threads:
        asyncio.run(scenario(threads))
    assert site.proxy.wait(100) == 0
