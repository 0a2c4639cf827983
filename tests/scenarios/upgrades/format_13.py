"""Today's programs use what the release of format 13 has stored: keys, roles, notices, a pushed image and backups of a volume."""

import contextlib
import json
import socket
import ssl
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import format_13
from support.daemon import started_daemon
from support.mixed_cluster import MixedCluster, mixed_cluster
from support.printed import differences
from support.programs import expect
from support.releases import FORMAT_13
from support.waiting import wait_until
from support.webhook import Receiver


class StoredWebhook(Receiver):
    """The receiver at the URL that the fixture has stored."""

    def server_bind(self) -> None:
        self.server_address = format_13.WEBHOOK_ADDRESS
        super().server_bind()


def start_managers(cluster: MixedCluster) -> None:
    """Opens the fixture, and raises its format to today's."""
    printed = cluster.unpack(FORMAT_13)
    for name in ("m1", "m2"):
        cluster.start(name)
    cluster.renew_context(printed["made_at"])
    cluster.wait_for_managers()
    cluster.goatctl("cluster", "upgrade")


@pytest.fixture
def cluster(programs: Path) -> Iterator[MixedCluster]:
    with mixed_cluster(programs, FORMAT_13.subnet) as empty:
        yield empty


def test_waiting_notices_reach_the_stored_webhook(cluster: MixedCluster) -> None:
    with StoredWebhook() as receiver, contextlib.ExitStack() as cleanup:
        cleanup.callback(receiver.shutdown)
        start_managers(cluster)
        expect(receiver.wait_for("backup-failed", "data")["text"], "exit code 1")
        receiver.wait_for("run-failed", "slow")
        receiver.wait_for("node-lost", "w3")


def test_clients_keep_their_roles(cluster: MixedCluster) -> None:
    start_managers(cluster)
    # Certificates end after a year. A new one for a known name has that name's role.
    viewer = cluster.issue_client("vera")
    deployer = cluster.issue_client("ci")
    assert cluster.read(*viewer, "service", "ls")
    expect(cluster.refusal(*viewer, "service", "rm", "team-sidecar"), "viewer")
    expect(cluster.refusal(*deployer, "service", "rm", "web"), "deployer")
    cluster.goatctl(*deployer, "service", "rm", "--detach", "team-sidecar")


def test_a_node_serves_the_stored_certificates_with_their_keys(cluster: MixedCluster) -> None:
    start_managers(cluster)
    cluster.start("w1")
    trust = ssl.create_default_context(cafile=cluster.root / "roots.pem")

    def shake_hands(host: str) -> object:
        connection = socket.create_connection((cluster.ip("w1"), format_13.HTTPS_PORT), 5)
        with connection, trust.wrap_socket(connection, server_hostname=host) as secured:
            return secured.getpeercert()

    wait_until("w1 has the uploaded certificate", lambda: shake_hands(format_13.UPLOADED_HOST))
    wait_until("w1 has the ordered certificate", lambda: shake_hands(format_13.ORDERED_HOST))


def files_in(directory: Path) -> dict[str, bytes]:
    """Returns the contents of a restored volume. Fails if a file has another owner or mode than it was saved with."""
    files = [path for path in directory.rglob("*") if path.is_file()]
    for path in files:
        status = path.stat()
        assert (status.st_uid, status.st_gid) == format_13.OWNER and stat.S_IMODE(status.st_mode) == format_13.MODE, path
    return {str(path.relative_to(directory)): path.read_bytes() for path in files}


@pytest.mark.docker
@pytest.mark.requires("docker", "restic")
def test_a_worker_with_an_empty_docker_restores_the_backups_and_runs_the_pushed_image(cluster: MixedCluster) -> None:
    start_managers(cluster)
    # The first two have images that no node has.
    cluster.goatctl("service", "rm", "--detach", "db", "shop", "crowd")
    cluster.goatctl("stack", "rm", "--detach", "team")
    store = ["--store", cluster.root / "store", "--password-secret", "restic"]
    with started_daemon(cluster.root / "d2") as daemon:
        cluster.start("w2", options=format_13.docker_worker(daemon))
        cluster.goatctl("node", "activate", "w2")
        backups = wait_until("w2 reads the store", lambda: cluster.read("volume", "backups", "data", "--node", "w2", *store))
        assert list(differences(json.loads((cluster.root / "backups.json").read_text()), backups, "the backups")) == []
        ids = {backup["method"]: backup["id"] for backup in backups}
        restore = ["volume", "restore", "data", "--monitor", "0", *store]

        cluster.goatctl(*restore, "--backup", ids["pause"], "--as", "second", "--to", "w2")
        assert files_in(daemon.files("second")) == format_13.BACKUPS["pause"]

        cluster.goatctl(*restore, "--backup", ids["stop"], "--force", "--to", "w2")
        assert files_in(daemon.files("data")) == format_13.BACKUPS["stop"]
        pushed = wait_until("the service runs", lambda: cluster.goatctl("exec", "keeper", "/bin/busybox", "cat", "/pushed"))
        assert pushed == format_13.IMAGE_FILE

        cluster.goatctl(*restore, "--backup", ids["dump"], "--force", "--load", "/bin/busybox dd of=/data/loaded")
        assert (daemon.files("data") / "loaded").read_bytes() == format_13.BACKUPS["pause"]["rows"]
        cluster.kill_all()
