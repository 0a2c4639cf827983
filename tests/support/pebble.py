"""An ACME authority and its DNS server."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from support.certificates import make_certificate
from support.clients import curl
from support.programs import started
from support.waiting import wait_for_port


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
