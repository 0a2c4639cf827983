"""Tests routes and their certificates in a cluster of processes, with Pebble as the authority."""

import contextlib
import json
import os
import random
import re
import signal
import socket
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.certificates import make_certificate
from support.clients import curl, own_address
from support.cluster import MANAGERS, WORKERS, Cluster, process_cluster
from support.pebble import Pebble
from support.programs import expect, run
from support.waiting import wait_until

pytestmark = pytest.mark.requires("curl", "openssl", "pebble", "pebble-challtestsrv")

HTTP, HTTPS = 8080, 8443
SHOP = "shop.example.org"
STACK = """
services:
  web:
    entrypoint: [{echo}, --port, "9000"]
    deploy: {{replicas: 2}}
    stop_grace_period: 100ms
    x-goat: {{driver: process, routes: [{route}]}}
"""


class Site:
    """The routes of a cluster, and Pebble, whose authority runs while it is in `authority`."""

    def __init__(self, cluster: Cluster, stack: contextlib.ExitStack) -> None:
        self.cluster = cluster
        self.nodes = [cluster.ip(worker) for worker in WORKERS]
        self.pebble = Pebble(cluster.root, own_address(), HTTP)
        self.authority = stack.enter_context(contextlib.ExitStack())
        stack.enter_context(self.pebble.name_server())
        cluster.goatctl("cluster", "settings", "--http-port", HTTP, "--https-port", HTTPS)

    def enable_acme(self) -> None:
        self.pebble.point(SHOP, self.nodes)
        acme = ["--acme-directory", self.pebble.url, "--acme-ca", self.pebble.server_certificate]
        self.cluster.goatctl("cluster", "settings", "--acme-email", "ops@example.org", *acme)

    def serve_shop(self) -> None:
        """Applies the stack, which removes all other routes."""
        self.cluster.goatctl(*self.apply("shop", f"{SHOP}=9000"))
        self.wait_for_https(SHOP)

    def start_https(self) -> None:
        self.authority.enter_context(self.pebble.authority())
        self.enable_acme()
        self.serve_shop()

    def apply(self, stack: str, route: str) -> list[object]:
        (self.cluster.root / "compose.yaml").write_text(STACK.format(echo=self.cluster.programs / "echo", route=route))
        return ["apply", "--file", self.cluster.root / "compose.yaml", "--stack", stack, "--monitor", "0"]

    def add_route(self, host: str) -> None:
        self.cluster.goatctl("service", "update", "-d", "shop-web", "--route-add", f"{host}=9000")

    def certificate(self, host: str) -> Any:
        return next(route["certificate"] for route in self.cluster.read("route", "ls") if route["host"] == host) or {}

    def serial(self, host: str, node: str, root: Path | None = None) -> str:
        """Returns the certificate with which a node has answered a request."""
        url, trust = f"https://{host}:{HTTPS}/whoami", root or self.pebble.root
        output = curl(url, node, "-f", "--cacert", trust, "-w", "%{certs}")
        expect(output, "shop-web")
        return str(re.findall(r"Serial Number:(.*)", output)[0]).strip()

    def wait_for_https(self, host: str, root: Path | None = None) -> str:
        """Returns the certificate that all nodes have."""

        def common_serial() -> str | None:
            serials = {self.serial(host, node, root) for node in self.nodes}
            return serials.pop() if len(serials) == 1 else None

        return wait_until(f"all nodes have the certificate of {host}", common_serial)

    def wait_for_error(self, host: str, *parts: str) -> None:
        wait_until(f"{host} has the error {parts}", lambda: parts[0] in (self.certificate(host).get("error") or ""))
        expect(self.cluster.goatctl("route", "ls"), *parts)

    def proxy_of(self, worker: str) -> int:
        owner = str(self.cluster.directory / worker / "node.json").encode()
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if owner in (entry / "cmdline").read_bytes():
                    return int(entry.name)
        return 0

    def memory_of(self, worker: str) -> Path:
        node = json.loads((self.cluster.directory / worker / "node.json").read_text())["node_id"]
        return Path(f"/dev/shm/goat-{node}/proxy")


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with process_cluster(programs) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def shared_site(cluster: Cluster) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        site = Site(cluster, stack)
        site.start_https()
        yield site


@pytest.fixture
def site(shared_site: Site) -> Site:
    """The shared cluster's site: all members run, and the shop has the only route and its certificate."""
    shared_site.cluster.repair()
    shared_site.serve_shop()
    assert [route["host"] for route in shared_site.cluster.read("route", "ls")] == [SHOP]
    return shared_site


@pytest.fixture
def own_cluster(programs: Path) -> Iterator[Cluster]:
    with process_cluster(programs) as cluster:
        yield cluster


@pytest.fixture
def own_site(own_cluster: Cluster) -> Iterator[Site]:
    """A site without routes, whose cluster has never known an authority."""
    with contextlib.ExitStack() as stack:
        yield Site(own_cluster, stack)


def test_a_route_serves_on_every_node_whose_port_is_free(own_cluster: Cluster, own_site: Site) -> None:
    cluster, site = own_cluster, own_site
    with socket.create_server((site.nodes[2], HTTP)):
        expect(cluster.goatctl(*site.apply("shop", f"{SHOP}=9000")), f"answers at http://{SHOP}:{HTTP}")
        problem = f"the HTTP proxy of w3 cannot listen on port {HTTP}"
        wait_until("the port is reported", lambda: problem in cluster.goatctl("route", "ls"))
        expect(cluster.goatctl("status"), problem, "stop the program that uses it")
        wait_until("w1 serves", lambda: "shop-web" in curl(f"http://{SHOP}:{HTTP}/whoami", site.nodes[0]))
    wait_until("w3 serves", lambda: "shop-web" in curl(f"http://{SHOP}:{HTTP}/whoami", site.nodes[2]))
    expect(
        cluster.refusal(*site.apply("rival", f"{SHOP}/api=9000")),
        "belongs to the service shop-web of the stack shop",
    )
    expect(cluster.refusal(*site.apply("rival", '"*.example.org=9000"')), "compose.yaml", "without a wildcard")
    expect(cluster.goatctl("stack", "export", "shop"), f"{SHOP}=9000")


def test_one_certificate_is_ordered_when_the_authority_answers(own_cluster: Cluster, own_site: Site) -> None:
    cluster, site = own_cluster, own_site
    pebble = site.pebble
    with socket.create_server((site.nodes[2], HTTP)):
        cluster.goatctl(*site.apply("shop", f"{SHOP}=9000"))
        wait_until("the port is reported", lambda: "cannot listen" in cluster.goatctl("route", "ls"))
    wait_until("w3 serves", lambda: "shop-web" in curl(f"http://{SHOP}:{HTTP}/whoami", site.nodes[2]))
    expect(cluster.refusal("cluster", "settings", "--acme-email", "ops"), "is not one address")
    site.enable_acme()
    site.wait_for_error(SHOP, "no valid answer from the authority", "the managers must reach it")
    site.authority.enter_context(pebble.authority())
    site.wait_for_https(SHOP)
    assert pebble.issued() == 1
    assert "cannot listen" not in cluster.goatctl("route", "ls"), "the order has waited for a newer report of w3"
    assert curl(f"http://{SHOP}:{HTTP}/a", site.nodes[1], "-w", "%{redirect_url}") == f"https://{SHOP}:{HTTPS}/a"
    expect(
        curl("http://w1:7790/metrics", site.nodes[0]),
        'goat_worker_http_responses_total{service="shop-web",class="2xx"}',
    )


def test_certificates_are_renewed_also_if_the_authority_has_lost_the_account(own_site: Site) -> None:
    site = own_site
    site.start_https()
    site.authority.close()
    site.authority.enter_context(site.pebble.authority(lifetime_s=15))
    site.pebble.point("short.example.org", site.nodes)
    site.add_route("short.example.org")
    first = site.wait_for_https("short.example.org")
    wait_until("the certificate is renewed", lambda: site.wait_for_https("short.example.org") != first)


def test_refusals_name_their_remedy_and_disturb_no_other_route(cluster: Cluster, site: Site) -> None:
    tasks = cluster.goatctl("service", "ps", "-q", "shop-web")
    site.pebble.point("elsewhere.example.org", [site.pebble.address])
    for host in ("elsewhere.example.org", "blocked.example.org", "unknown.example.org"):
        site.add_route(host)
    site.wait_for_error("elsewhere.example.org", "must lead to nodes", "goatctl route retry elsewhere.example.org")
    site.wait_for_error("blocked.example.org", "rejectedIdentifier", "upload a certificate")
    site.wait_for_error("unknown.example.org", "the authority has refused")
    expect(cluster.goatctl("status"), "certificate of blocked.example.org", "and 2 more")
    print(cluster.goatctl("route", "ls"))
    site.wait_for_https(SHOP)
    site.pebble.point("unknown.example.org", site.nodes)
    cluster.goatctl("route", "retry", "unknown.example.org")
    site.wait_for_https("unknown.example.org")
    assert cluster.goatctl("service", "ps", "-q", "shop-web") == tasks, "a change of routes replaces no task"


def test_an_uploaded_certificate_takes_precedence(cluster: Cluster, site: Site) -> None:
    chain, key = make_certificate(cluster.root / "wildcard", "DNS:*.corp.example", "rsa:2048")
    _, other_key = make_certificate(cluster.root / "other", "DNS:other.example")
    expect(
        cluster.refusal("route", "certificate", "add", chain, other_key),
        "does not belong to the certificate for *.corp",
    )
    expect(cluster.refusal("route", "certificate", "add", key, chain), "expected PEM")
    cluster.goatctl("route", "certificate", "add", chain, key)
    site.add_route("wiki.corp.example")
    site.wait_for_https("wiki.corp.example", chain)
    assert site.certificate("wiki.corp.example")["uploaded"]
    cluster.goatctl("operator", "snapshot", "save", cluster.root / "snapshot")
    assert key.read_text().splitlines()[1].encode() not in (cluster.root / "snapshot").read_bytes()


@pytest.mark.parametrize("kills", [4, pytest.param(20, marks=pytest.mark.full)])
def test_killed_leaders_order_each_certificate_once(cluster: Cluster, site: Site, kills: int) -> None:
    before = site.pebble.issued()
    hosts = [f"host-{number}-of-{kills}.example.org" for number in range(kills)]

    def requests() -> int:
        return site.pebble.log.read_text().count("POST /")

    def has_come_to(request: int, certificates: int) -> bool:
        return requests() >= request or site.pebble.issued() - before >= certificates

    for number, host in enumerate(hosts, 1):
        site.pebble.point(host, site.nodes)
        # An order has about eight requests, so the kill meets each of its states.
        request = requests() + random.randint(1, 7)
        site.add_route(host)
        wait_until("the order is under way", partial(has_come_to, request, number), longest_pause=0.005)
        leader = cluster.testcluster("kill", "leader").split()[-1]
        cluster.testcluster("start", leader)
    for host in hosts:
        site.wait_for_https(host)
    issued = site.pebble.issued() - before
    print(f"{issued} certificates for {len(hosts)} hosts over {kills} kills of the leader")
    assert issued == len(hosts)


def test_a_node_serves_from_its_disk_without_managers(cluster: Cluster, site: Site) -> None:
    serial = site.wait_for_https(SHOP)
    for manager in MANAGERS:
        cluster.testcluster("kill", manager)
    cluster.testcluster("kill", "w1")
    os.kill(site.proxy_of("w1"), signal.SIGKILL)
    run("rm", "-r", site.memory_of("w1"))
    cluster.testcluster("start", "w1")
    os.kill(site.proxy_of("w2"), signal.SIGKILL)
    assert site.wait_for_https(SHOP) == serial


def test_a_snapshot_restores_a_service_or_the_cluster_with_its_certificates(cluster: Cluster, site: Site) -> None:
    serial, issued, snapshot = site.wait_for_https(SHOP), site.pebble.issued(), cluster.root / "backup"
    cluster.goatctl("operator", "snapshot", "save", snapshot)
    cluster.goatctl("service", "rm", "shop-web")
    wait_until("all proxies have ended", lambda: not any(map(site.proxy_of, WORKERS)))
    cluster.goatctl("operator", "snapshot", "restore", "--yes", snapshot)
    assert site.wait_for_https(SHOP) == serial
    cluster.goatctl("service", "rm", "shop-web")
    wait_until("all proxies have ended", lambda: not any(map(site.proxy_of, WORKERS)))
    address = next(row["address"] for row in cluster.read("manager", "ls") if row["name"] == "m1")
    for manager in MANAGERS:
        cluster.testcluster("kill", manager)
        run("rm", "-r", cluster.directory / manager)
    place = ["--data-dir", cluster.directory / "m1", "--name", "m1", "--advertise", address]
    run(cluster.programs / "goat-manager", "init", "--from-snapshot", snapshot, *place)
    for verb, manager in (("start", "m1"), ("join", "m2"), ("join", "m3")):
        cluster.testcluster(verb, manager)
    assert (site.wait_for_https(SHOP), site.pebble.issued()) == (serial, issued)


def test_with_autolock_no_key_is_on_a_disk_and_locked_managers_take_none_away(cluster: Cluster, site: Site) -> None:
    cluster.goatctl("cluster", "autolock", "on", cluster.root / "unlock.key")
    wait_until("no worker has a file with keys", lambda: not list(cluster.directory.glob("w*/sites.json")))
    for verb in ("kill", "start"):
        for manager in MANAGERS:
            cluster.testcluster(verb, manager)
    site.add_route("http://plain.example.org")
    for node in site.nodes:
        wait_until("the node has the new table", partial(curl, f"http://plain.example.org:{HTTP}/whoami", node, "-f"))
    site.wait_for_https(SHOP)
    cluster.goatctl("cluster", "unlock", cluster.root / "unlock.key")
    cluster.goatctl("cluster", "autolock", "off")
    wait_until("all workers have their files again", lambda: len(list(cluster.directory.glob("w*/sites.json"))) == 3)


def test_proxies_end_with_the_label_and_with_the_last_route(cluster: Cluster, site: Site) -> None:
    cluster.goatctl("node", "label", "w3", "operator/network.routes=off")
    wait_until(
        "w3 has no proxy and no key", lambda: not site.proxy_of("w3") and not site.memory_of("w3").exists()
    )
    site.serial(SHOP, site.nodes[0])
    cluster.goatctl("service", "rm", "shop-web")
    wait_until("all proxies have ended", lambda: not site.proxy_of("w1") and not site.proxy_of("w2"))
    cluster.goatctl("node", "label", "w3", "operator/network.routes-")
