#!/usr/bin/env python3
"""Tests routes and their certificates in a test cluster of processes, with Pebble as the authority.

tests/routes/certificates.py DIR [KILLS]     DIR contains GOAT's programs; KILLS of the leader during orders [default: 4]
"""

import contextlib
import json
import os
import random
import re
import signal
import socket
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Any

from harness import (
    Pebble,
    curl,
    expect,
    make_certificate,
    own_address,
    refusal,
    run,
    run_steps,
    wait_until,
)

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


class Cluster:
    def __init__(self, built: Path, root: Path, stack: contextlib.ExitStack) -> None:
        self.built, self.root, self.authority = built, root, stack.enter_context(contextlib.ExitStack())
        self.kills = int(sys.argv[2]) if len(sys.argv) > 2 else 4
        self.pebble = Pebble(root, own_address(), HTTP)
        stack.enter_context(self.pebble.name_server())
        stack.callback(self.testcluster, "down")
        self.testcluster("up", "-d", "--no-echo", "--runtime", "process")
        os.environ.update(re.findall(r"(GOAT_\w+)=(\S+)", self.testcluster("env")))
        subnet = os.environ["GOAT_ADDR"].split(",")[0].rsplit(".", 1)[0]
        self.nodes = [f"{subnet}.{10 + number}" for number in (1, 2, 3)]
        wait_until("all workers are ready", lambda: self.read("status")["nodes"].get("ready") == 3)
        self.goatctl("cluster", "settings", "--http-port", HTTP, "--https-port", HTTPS)

    def testcluster(self, *words: str) -> str:
        return run(self.built / "testcluster", "--dir", self.root / "cluster", *words)

    def goatctl(self, *words: object) -> str:
        return run(self.built / "goatctl", "--timeout", "60s", *words)

    def refusal(self, *words: object) -> str:
        return refusal(self.built / "goatctl", *words)

    def read(self, *words: str) -> Any:
        return json.loads(self.goatctl("-o", "json", *words))

    def apply(self, stack: str, route: str) -> list[object]:
        (self.root / "compose.yaml").write_text(STACK.format(echo=self.built / "echo", route=route))
        return ["apply", "--file", self.root / "compose.yaml", "--stack", stack, "--monitor", "0"]

    def add_route(self, host: str) -> None:
        self.goatctl("service", "update", "-d", "shop-web", "--route-add", f"{host}=9000")

    def certificate(self, host: str) -> Any:
        return next(route["certificate"] for route in self.read("route", "ls") if route["host"] == host) or {}

    def serial(self, host: str, node: str, root: Path | None = None) -> str:
        """Returns the certificate with which a node has answered a request."""
        url, trust = f"https://{host}:{HTTPS}/whoami", root or self.pebble.root
        output = curl(url, node, "-f", "--cacert", trust, "-w", "%{certs}")
        expect(output, "shop-web")
        return str(re.findall(r"Serial Number:(.*)", output)[0]).strip()

    def wait_for_https(self, host: str, root: Path | None = None) -> str:
        serials: list[str] = []

        def is_the_same_everywhere() -> bool:
            serials[:] = {self.serial(host, node, root) for node in self.nodes}
            return len(serials) == 1

        wait_until(f"all nodes have the certificate of {host}", is_the_same_everywhere)
        return serials[0]

    def wait_for_error(self, host: str, *parts: str) -> None:
        wait_until(f"{host} has the error {parts}", lambda: parts[0] in (self.certificate(host).get("error") or ""))
        expect(self.goatctl("route", "ls"), *parts)

    def proxy_of(self, worker: str) -> int:
        owner = str(self.root / "cluster" / worker / "node.json").encode()
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if owner in (entry / "cmdline").read_bytes():
                    return int(entry.name)
        return 0

    def memory_of(self, worker: str) -> Path:
        node = json.loads((self.root / "cluster" / worker / "node.json").read_text())["node_id"]
        return Path(f"/dev/shm/goat-{node}/proxy")


def a_route_serves_on_every_node_whose_port_is_free(cluster: Cluster) -> None:
    with socket.create_server((cluster.nodes[2], HTTP)):
        expect(cluster.goatctl(*cluster.apply("shop", f"{SHOP}=9000")), f"answers at http://{SHOP}:{HTTP}")
        problem = f"the HTTP proxy of w3 cannot listen on port {HTTP}"
        wait_until("the port is reported", lambda: problem in cluster.goatctl("route", "ls"))
        expect(cluster.goatctl("status"), problem, "stop the program that uses it")
        wait_until("w1 serves", lambda: "shop-web" in curl(f"http://{SHOP}:{HTTP}/whoami", cluster.nodes[0]))
    wait_until("w3 serves", lambda: "shop-web" in curl(f"http://{SHOP}:{HTTP}/whoami", cluster.nodes[2]))
    expect(
        cluster.refusal(*cluster.apply("rival", f"{SHOP}/api=9000")),
        "belongs to the service shop-web of the stack shop",
    )
    expect(cluster.refusal(*cluster.apply("rival", '"*.example.org=9000"')), "compose.yaml", "without a wildcard")
    expect(cluster.goatctl("stack", "export", "shop"), f"{SHOP}=9000")


def one_certificate_is_ordered_when_the_authority_answers(cluster: Cluster) -> None:
    pebble = cluster.pebble
    pebble.point(SHOP, cluster.nodes)
    acme = ["--acme-directory", pebble.url, "--acme-ca", pebble.server_certificate]
    expect(cluster.refusal("cluster", "settings", "--acme-email", "ops"), "is not one address")
    cluster.goatctl("cluster", "settings", "--acme-email", "ops@example.org", *acme)
    cluster.wait_for_error(SHOP, "no valid answer from the authority", "the managers must reach it")
    cluster.authority.enter_context(pebble.authority())
    cluster.wait_for_https(SHOP)
    assert pebble.issued() == 1
    assert "cannot listen" not in cluster.goatctl("route", "ls"), "the order has waited for a newer report of w3"
    assert curl(f"http://{SHOP}:{HTTP}/a", cluster.nodes[1], "-w", "%{redirect_url}") == f"https://{SHOP}:{HTTPS}/a"
    expect(
        curl("http://w1:7790/metrics", cluster.nodes[0]),
        'goat_worker_http_responses_total{service="shop-web",class="2xx"}',
    )


def refusals_name_their_remedy_and_disturb_no_other_route(cluster: Cluster) -> None:
    tasks = cluster.goatctl("service", "ps", "-q", "shop-web")
    cluster.pebble.point("elsewhere.example.org", [cluster.pebble.address])
    for host in ("elsewhere.example.org", "blocked.example.org", "unknown.example.org"):
        cluster.add_route(host)
    cluster.wait_for_error("elsewhere.example.org", "must lead to nodes", "goatctl route retry elsewhere.example.org")
    cluster.wait_for_error("blocked.example.org", "rejectedIdentifier", "upload a certificate")
    cluster.wait_for_error("unknown.example.org", "the authority has refused")
    expect(cluster.goatctl("status"), "certificate of blocked.example.org", "and 2 more")
    print(cluster.goatctl("route", "ls"))
    cluster.wait_for_https(SHOP)
    cluster.pebble.point("unknown.example.org", cluster.nodes)
    cluster.goatctl("route", "retry", "unknown.example.org")
    cluster.wait_for_https("unknown.example.org")
    assert cluster.goatctl("service", "ps", "-q", "shop-web") == tasks, "a change of routes replaces no task"


def an_uploaded_certificate_takes_precedence(cluster: Cluster) -> None:
    chain, key = make_certificate(cluster.root / "wildcard", "DNS:*.corp.example", "rsa:2048")
    _, other_key = make_certificate(cluster.root / "other", "DNS:other.example")
    expect(
        cluster.refusal("route", "certificate", "add", chain, other_key),
        "does not belong to the certificate for *.corp",
    )
    expect(cluster.refusal("route", "certificate", "add", key, chain), "expected PEM")
    cluster.goatctl("route", "certificate", "add", chain, key)
    cluster.add_route("wiki.corp.example")
    cluster.wait_for_https("wiki.corp.example", chain)
    assert cluster.certificate("wiki.corp.example")["uploaded"]
    cluster.goatctl("operator", "snapshot", "save", cluster.root / "snapshot")
    assert key.read_text().splitlines()[1].encode() not in (cluster.root / "snapshot").read_bytes()


def killed_leaders_order_each_certificate_once(cluster: Cluster) -> None:
    before, hosts = cluster.pebble.issued(), [f"host-{number}.example.org" for number in range(cluster.kills)]
    for host in hosts:
        cluster.pebble.point(host, cluster.nodes)
        requests = cluster.pebble.log.read_text().count("POST /")
        cluster.add_route(host)
        # An order has about eight requests, so the kill meets each of its states.
        requests += random.randint(1, 7)
        deadline = time.monotonic() + 60
        while cluster.pebble.log.read_text().count("POST /") < requests and time.monotonic() < deadline:
            time.sleep(0.005)
        leader = cluster.testcluster("kill", "leader").split()[-1]
        cluster.testcluster("start", leader)
    for host in hosts:
        cluster.wait_for_https(host)
    issued = cluster.pebble.issued() - before
    print(f"{issued} certificates for {len(hosts)} hosts over {cluster.kills} kills of the leader")
    assert issued == len(hosts)


def a_node_serves_from_its_disk_without_managers(cluster: Cluster) -> None:
    serial = cluster.wait_for_https(SHOP)
    for manager in ("m1", "m2", "m3"):
        cluster.testcluster("kill", manager)
    cluster.testcluster("kill", "w1")
    os.kill(cluster.proxy_of("w1"), signal.SIGKILL)
    run("rm", "-r", cluster.memory_of("w1"))
    cluster.testcluster("start", "w1")
    os.kill(cluster.proxy_of("w2"), signal.SIGKILL)
    assert cluster.wait_for_https(SHOP) == serial
    for manager in ("m1", "m2", "m3"):
        cluster.testcluster("start", manager)


def a_snapshot_restores_a_service_or_the_cluster_with_its_certificates(cluster: Cluster) -> None:
    serial, issued, snapshot = cluster.wait_for_https(SHOP), cluster.pebble.issued(), cluster.root / "backup"
    cluster.goatctl("operator", "snapshot", "save", snapshot)
    cluster.goatctl("service", "rm", "shop-web")
    wait_until("all proxies have ended", lambda: not any(map(cluster.proxy_of, ("w1", "w2", "w3"))))
    cluster.goatctl("operator", "snapshot", "restore", "--yes", snapshot)
    assert cluster.wait_for_https(SHOP) == serial
    cluster.goatctl("service", "rm", "shop-web")
    wait_until("all proxies have ended", lambda: not any(map(cluster.proxy_of, ("w1", "w2", "w3"))))
    address = next(row["address"] for row in cluster.read("manager", "ls") if row["name"] == "m1")
    for manager in ("m1", "m2", "m3"):
        cluster.testcluster("kill", manager)
        run("rm", "-r", cluster.root / "cluster" / manager)
    place = ["--data-dir", cluster.root / "cluster/m1", "--name", "m1", "--advertise", address]
    run(cluster.built / "goat-manager", "init", "--from-snapshot", snapshot, *place)
    for verb, manager in (("start", "m1"), ("join", "m2"), ("join", "m3")):
        cluster.testcluster(verb, manager)
    assert (cluster.wait_for_https(SHOP), cluster.pebble.issued()) == (serial, issued)


def with_autolock_no_key_is_on_a_disk_and_locked_managers_take_none_away(cluster: Cluster) -> None:
    cluster.goatctl("cluster", "autolock", "on", cluster.root / "unlock.key")
    wait_until("no worker has a file with keys", lambda: not list((cluster.root / "cluster").glob("w*/sites.json")))
    for verb in ("kill", "start"):
        for manager in ("m1", "m2", "m3"):
            cluster.testcluster(verb, manager)
    cluster.add_route("http://plain.example.org")
    for node in cluster.nodes:
        wait_until("the node has the new table", partial(curl, f"http://plain.example.org:{HTTP}/whoami", node, "-f"))
    cluster.wait_for_https(SHOP)
    cluster.goatctl("cluster", "unlock", cluster.root / "unlock.key")


def certificates_are_renewed_also_if_the_authority_has_lost_the_account(cluster: Cluster) -> None:
    cluster.authority.close()
    cluster.authority.enter_context(cluster.pebble.authority(lifetime_s=15))
    cluster.pebble.point("short.example.org", cluster.nodes)
    cluster.add_route("short.example.org")
    first = cluster.wait_for_https("short.example.org")
    wait_until("the certificate is renewed", lambda: cluster.wait_for_https("short.example.org") != first)


def proxies_end_with_the_label_and_with_the_last_route(cluster: Cluster) -> None:
    cluster.goatctl("node", "label", "w3", "operator/network.routes=off")
    wait_until(
        "w3 has no proxy and no key", lambda: not cluster.proxy_of("w3") and not cluster.memory_of("w3").exists()
    )
    cluster.serial(SHOP, cluster.nodes[0])
    cluster.goatctl("service", "rm", "shop-web")
    wait_until("all proxies have ended", lambda: not cluster.proxy_of("w1") and not cluster.proxy_of("w2"))


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    steps = [
        a_route_serves_on_every_node_whose_port_is_free,
        one_certificate_is_ordered_when_the_authority_answers,
        refusals_name_their_remedy_and_disturb_no_other_route,
        an_uploaded_certificate_takes_precedence,
        killed_leaders_order_each_certificate_once,
        a_node_serves_from_its_disk_without_managers,
        a_snapshot_restores_a_service_or_the_cluster_with_its_certificates,
        with_autolock_no_key_is_on_a_disk_and_locked_managers_take_none_away,
        certificates_are_renewed_also_if_the_authority_has_lost_the_account,
        proxies_end_with_the_label_and_with_the_last_route,
    ]
    with tempfile.TemporaryDirectory(prefix="goat-routes-") as root, contextlib.ExitStack() as stack:
        run_steps(Cluster(Path(sys.argv[1]).resolve(), Path(root), stack), steps)


if __name__ == "__main__":
    main()
