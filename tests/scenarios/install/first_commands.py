"""Leads from empty machines to HTTPS with `goatctl machine`. The machines run the releases of `--releases` in turn."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.clients import curl
from support.machine import USER
from support.machine_cluster import (
    NEEDS,
    SHOP,
    MachineCluster,
    empty_machines,
    root_file_systems,
)
from support.programs import expect

pytestmark = [pytest.mark.benchmark, pytest.mark.requires(*NEEDS)]


@pytest.fixture
def cluster(programs: Path, pytestconfig: pytest.Config) -> Iterator[MachineCluster]:
    bases = root_file_systems(pytestconfig.getoption("releases").split(","), programs)
    with empty_machines(programs, bases) as cluster:
        yield cluster


def test_bad_machines_are_refused_before_they_change(cluster: MachineCluster) -> None:
    first = cluster.machines[0]
    expect(cluster.refusal("machine", "init", f"root@{USER}"), "Connection refused", "must work")
    known_hosts = (cluster.root / "known_hosts").read_text()
    (cluster.root / "known_hosts").write_text("")
    expect(cluster.refusal("machine", "init", "root@a"), "Host key verification failed")
    (cluster.root / "known_hosts").write_text(known_hosts)
    expect(cluster.refusal("machine", "init", "root@a"), "it lacks Docker", "add --yes")
    expect(cluster.refusal("machine", "init", "root@a", "--advertise", "192.0.2.1"), "no interface has the address")
    assert first.run("ls -A /usr/local/bin /etc/goat /var/lib/goat 2>/dev/null; true") == "/usr/local/bin:\n"


def test_four_commands_lead_to_https(cluster: MachineCluster) -> None:
    cluster.set_up_shop()
    for machine in cluster.machines:
        expect(curl(f"http://{SHOP}/", machine.address, "-w", "%{redirect_url}"), f"https://{SHOP}/")
        expect(machine.run("cat /etc/goat/manager.toml"), "backup_dir")
        token = cluster.goatctl("cluster", "join-token", "worker", "-q").strip()
        assert token not in machine.run("journalctl --no-pager --all"), "sudo logs command lines"
    assert cluster.pebble.issued() == 1
    cluster.shown("status")
