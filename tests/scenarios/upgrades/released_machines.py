"""Upgrades machines that were set up by hand for a released version, with `goatctl machine upgrade`."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.machine_cluster import (
    NEEDS,
    MachineCluster,
    empty_machines,
    own_release,
    root_file_systems,
)
from support.programs import ROOT, expect, run
from support.releases import SECOND_RELEASE, released_programs

pytestmark = [pytest.mark.full, pytest.mark.requires(*NEEDS)]


@pytest.fixture(scope="module")
def old() -> Path:
    """The programs of the release."""
    return released_programs(SECOND_RELEASE)


@pytest.fixture
def cluster(programs: Path, old: Path) -> Iterator[MachineCluster]:
    with empty_machines(programs, root_file_systems([own_release()], old, programs)) as cluster:
        yield cluster


def install_release(cluster: MachineCluster, old: Path) -> None:
    """Sets the cluster up as the manual of that release says, with the files that its packages install."""
    first = cluster.machines[0]
    context = ["context", "add", "old", cluster.root / "client.pem"]
    for machine in cluster.machines:
        machine.run(
            "DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends docker.io nftables conntrack"
        )
        machine.run(
            "useradd --system goat && mkdir -p /etc/goat /var/lib/goat && install -d -o goat -m 700 /var/lib/goat/manager"
        )
        for role, setting in (
            ("manager", f'listen = "{machine.address}:7700"'),
            ("worker", f'address = "{machine.address}"'),
        ):
            machine.copy(old / f"goat-{role}", f"/usr/bin/goat-{role}")
            unit = run("git", "-C", ROOT, "show", f"{SECOND_RELEASE}:deploy/systemd/goat-{role}.service")
            machine.run(f"chmod +x /usr/bin/goat-{role} && cat >/lib/systemd/system/goat-{role}.service", unit)
            machine.run(f"cat >/etc/goat/{role}.toml", f'data_dir = "/var/lib/goat/{role}"\n{setting}\n')
        place = f"--data-dir /var/lib/goat/manager --advertise {machine.address}:7700"
        if machine is first:
            machine.run(f"runuser -u goat -- goat-manager init {place}")
            run(
                "install",
                "-m",
                "600",
                "/dev/stdin",
                cluster.root / "client.pem",
                stdin=machine.run("cat /var/lib/goat/manager/client.pem"),
            )
            cluster.goatctl(*context, "-H", ",".join(each.address for each in cluster.machines))
        else:
            token = cluster.goatctl("cluster", "join-token", "manager", "-q")
            machine.run(f"runuser -u goat -- goat-manager join --token-file - {place} {first.address}:7700", token)
        machine.run("systemctl enable --now goat-manager")
        token = cluster.goatctl("cluster", "join-token", "worker", "-q")
        machine.run(f"goat-worker join --token-file - --data-dir /var/lib/goat/worker {first.address}:7700", token)
        machine.run("systemctl enable --now goat-worker")


def test_a_released_cluster_is_upgraded_without_a_restart_of_a_task(cluster: MachineCluster, old: Path) -> None:
    install_release(cluster, old)
    cluster.import_image()
    cluster.goatctl("network", "create", "lan", programs=old)
    for name, options in (
        ("many", ["--replicas", 3, "--network", "lan"]),
        ("one", []),
        ("leased", ["--on-disconnect", "stop"]),
    ):
        cluster.goatctl("service", "create", "--name", name, *options, "--monitor", "0", "echo:1", programs=old)
    tasks = cluster.tasks()
    expect(cluster.refusal("machine", "upgrade"), "name all machines once")
    cluster.shown("machine", "upgrade", "root@a", "root@b", "ops@c")
    cluster.shown("cluster", "upgrade")
    cluster.goatctl("machine", "upgrade")
    print(f"{len(set(tasks) - set(cluster.tasks()))} of {len(tasks)} tasks were restarted")
    assert cluster.tasks() == tasks and len(cluster.read("task", "ls", "--all")) == len(tasks)
