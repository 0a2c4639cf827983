"""Saves and restores volumes in a cluster with a Docker daemon for each worker. restic alone reads the backups."""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from support.clients import own_address
from support.cluster import SHELL, Cluster, docker_cluster
from support.programs import expect, run
from support.restic import PASSWORD, restic
from support.sample_data import (
    assert_odd_files,
    create_db_with_odd_files,
    other_than,
    wait_for_writer,
)
from support.waiting import wait_until
from support.webhook import Receiver, webhook_of

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic", "rsync")]

STACK = """
services:
  db:
    image: {image}
    command: [sh, -c, "trap exit TERM; echo kept >/data/file; while sleep 0.1; do :; done"]
    volumes: [data:/data]
volumes:
  data:
    x-goat:
      backup: {{store: {store}, password_secret: password, pause: true, schedule: "* * * * *", keep_last: 1}}
"""


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with docker_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    """The shared cluster, whole, and with a new `db` whose volume has no backup. The stack of `plan_of_shop` stays."""
    cluster = shared_cluster
    cluster.repair()
    cluster.remove_services(keep=["shop-db"])
    if any(row["volume"] == "data" for row in cluster.read("volume", "backups")):
        cluster.goatctl("volume", "backup", "data", "--forget")
    cluster.remove_volumes(keep=["shop_data"])
    create_db_with_odd_files(cluster)
    return cluster


@pytest.fixture
def receiver(cluster: Cluster) -> Iterator[Receiver]:
    with webhook_of(cluster) as receiver:
        yield receiver


@pytest.fixture(scope="module")
def plan_of_shop(shared_cluster: Cluster) -> str:
    """Applies a stack with a backup each minute, which other scenarios need not wait for. Returns the output of its dry run."""
    cluster = shared_cluster
    cluster.repair()
    (cluster.root / "compose.yaml").write_text(STACK.format(image=SHELL, store=cluster.root / "scheduled"))
    apply = ["apply", "--file", cluster.root / "compose.yaml", "--stack", "shop", "--monitor", "0"]
    plan = cluster.goatctl(*apply, "--dry-run")
    cluster.goatctl(*apply)
    return plan


def store_flags(store: Path) -> list[object]:
    return ["--store", store, "--password-secret", "password"]


def test_restic_alone_restores_each_kind_of_backup(cluster: Cluster, receiver: Receiver, directory: Path) -> None:
    store = directory / "store"
    backup = partial(cluster.goatctl, "volume", "backup", "data", "--monitor", "0")
    expect(cluster.refusal("volume", "backup", "data", *store_flags(store)), "--stop, --pause or --dump")
    backup(*store_flags(store), "--stop")
    task = cluster.running("db")[0]["id"]
    backup("--dump", "cat /data/odd/owned")
    assert restic(store, "dump", "latest", "dump") == "mine"
    backup("--pause", "--keep-last", 2)
    assert [row["method"] for row in cluster.read("volume", "backups", "data")] == ["dump", "pause"]
    wait_for_writer(cluster)
    assert cluster.running("db")[0]["id"] == task
    restic(store, "restore", "latest", "--target", directory / "restored")
    assert_odd_files(cluster, directory / "restored/_data")
    expect(cluster.refusal("volume", "backup", "data", "--dump", "sh -c 'echo half; exit 3'"), "exit code 3")
    assert len(json.loads(restic(store, "snapshots", "--json"))) == 2
    expect(cluster.goatctl("status"), "the backup of data has failed")
    expect(receiver.wait_for("backup-failed", "data")["text"], "exit code 3")
    expect(cluster.manager_metrics(), 'backup_failed{volume="data"} 1')
    expect(cluster.refusal("secret", "rm", "password"), "data")


def test_a_backup_names_the_data_that_it_leaves_out(shared_cluster: Cluster, directory: Path) -> None:
    cluster = shared_cluster
    cluster.repair()
    mounts = ["--mount", "outer:/data", "--mount", "inner:/data/inner", "--mount", "unused:/data/unused"]
    cluster.create_container_service("split", ":", *mounts)
    (cluster.files("inner") / "table").write_text("rows")
    (cluster.files("outer") / "pg_wal").symlink_to("/wal")
    (cluster.files("outer") / "current").symlink_to("/data/release")
    saved = cluster.attempt("volume", "backup", "outer", "--stop", *store_flags(directory / "store"), "--monitor", "0")
    assert saved.returncode == 0, saved.stderr
    cluster.goatctl("volume", "backup", "outer", "--forget")
    expect(saved.stderr, 'leaves out the volume inner at "/data/inner", the target of the link "pg_wal" -> "/wal"; if')


def test_a_file_sets_a_schedule(shared_cluster: Cluster, plan_of_shop: str) -> None:
    expect(plan_of_shop, "shop-db: runs on", "becomes worse", "shop-db stops")
    expect(shared_cluster.goatctl("volume", "backups"), "shop_data", "* * * * *")


def test_a_restore_replaces_nothing_without_force(cluster: Cluster, directory: Path) -> None:
    backup = partial(cluster.goatctl, "volume", "backup", "data", "--monitor", "0")
    backup(*store_flags(directory / "store"), "--dump", "cat /data/odd/owned")
    backup("--pause")
    home = cluster.node_of("data")
    (cluster.files("data") / "newer").touch()
    expect(cluster.refusal("volume", "restore", "data"), "--force")
    expect(cluster.refusal("volume", "restore", "data", "--to", other_than(home)), "--force")
    cluster.goatctl("volume", "restore", "data", "--as", "copy", "--to", other_than(home))
    assert_odd_files(cluster, cluster.files("copy"))
    assert (cluster.files("data") / "newer").exists()
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert not (cluster.files("data") / "newer").exists()
    cluster.goatctl("volume", "restore", "data", "--force", "--load", "dd of=/data/loaded", "--monitor", "0")
    assert (cluster.files("data") / "loaded").read_text() == "mine"
    cluster.goatctl("volume", "rm", "copy")


def test_a_pause_ends_although_health_checks_start_all_the_time(cluster: Cluster, directory: Path) -> None:
    cluster.goatctl("service", "update", "db", "--health-cmd", "true", "--health-interval", "100ms", "--health-timeout", "10s")
    task = cluster.running("db")[0]["id"]
    for _ in range(3):
        cluster.goatctl("volume", "backup", "data", "--pause", *store_flags(directory / "store"), "--monitor", "0")
    cluster.goatctl("exec", task, "--", "true")


def test_a_bad_store_is_named_and_stops_nothing(cluster: Cluster, directory: Path) -> None:
    cluster.goatctl("volume", "backup", "data", "--pause", *store_flags(directory / "store"), "--monitor", "0")
    task = cluster.running("db")[0]["id"]
    cluster.goatctl("secret", "create", "wrong", "-", stdin="wrong")
    wrong = ["--store", directory / "store", "--password-secret", "wrong"]
    expect(cluster.refusal("volume", "backup", "data", "--stop", *wrong), "the password is wrong")
    expect(cluster.refusal("volume", "restore", "data", "--force", *wrong), "the password is wrong")
    keys = "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n"
    cluster.goatctl("secret", "create", "keys", "-", stdin=keys)
    absent = f"s3:http://{own_address()}:9/bucket"
    flags = ["--store", absent, "--password-secret", "password", "--credentials-secret", "keys"]
    expect(cluster.refusal("volume", "backup", "data", "--stop", *flags), absent)
    run("cp", "--archive", directory / "store", directory / "damaged")
    largest = max((directory / "damaged/data").glob("*/*"), key=lambda path: path.stat().st_size)
    with largest.open("r+b") as file:
        file.seek(largest.stat().st_size // 2)
        file.write(b"damage")
    expect(cluster.refusal("volume", "restore", "data", "--force", *store_flags(directory / "damaged")), "cannot be read")
    assert cluster.running("db")[0]["id"] == task
    assert_odd_files(cluster, cluster.files("data"))
    # No bad store has replaced the stored options.
    cluster.goatctl("volume", "backup", "data", "--pause", "--monitor", "0")


def test_a_lost_node_is_replaced_from_its_backup(cluster: Cluster, receiver: Receiver, directory: Path) -> None:
    home = cluster.node_of("data")
    if "shop_data" in cluster.docker_volumes(home):
        wait_until("no backup runs", lambda: not cluster.active_transfers())
        cluster.goatctl("volume", "move", "shop_data", "--monitor", "0")
    cluster.goatctl("volume", "backup", "data", "--pause", *store_flags(directory / "store"), "--monitor", "0")
    expect(cluster.refusal("what-if", home), "its last backup is")
    cluster.testcluster("kill", home, "--with-tasks")
    receiver.wait_for("node-lost", home)
    expect(cluster.refusal("volume", "restore", "data"), f"{home}, which does not respond")
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    target = cluster.node_of("data")
    assert_odd_files(cluster, cluster.files("data"))
    cluster.testcluster("start", home)
    cluster.wait_until_ready()
    wait_for_writer(cluster)
    assert [task["node"] for task in cluster.running("db")] == [target] != [home]


@pytest.mark.usefixtures("plan_of_shop")
def test_the_schedule_has_made_a_backup(shared_cluster: Cluster) -> None:
    cluster = shared_cluster
    wait_until("there is a backup", lambda: cluster.read("volume", "backups", "shop_data"))
    wait_until("restic reads it", lambda: restic(cluster.root / "scheduled", "dump", "latest", "_data/file") == "kept\n")
