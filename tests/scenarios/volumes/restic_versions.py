"""Versions of restic that differ, one that is too old, and one that waits for a bucket without end. Scripts stand in for some."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from support.cluster import Cluster, docker_cluster
from support.programs import expect, run
from support.restic import PASSWORD, installed, restic

pytestmark = [pytest.mark.full, pytest.mark.docker, pytest.mark.requires("restic")]


@pytest.fixture
def cluster(programs: Path, directory: Path) -> Iterator[Cluster]:
    """A cluster with a service `db`, whose nodes run the script `hook` of the directory before restic."""
    (directory / "hook").touch()
    (directory / "restic").write_text(f'#!/bin/sh\n. {directory}/hook\nexec {shutil.which("restic")} "$@"\n')
    (directory / "restic").chmod(0o755)
    with mock.patch.dict(os.environ, PATH=f"{directory}:{os.environ['PATH']}"), docker_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        cluster.create_container_service("db", ":", "--mount", "data:/data")
        (cluster.files("data") / "db").write_text("rows")
        yield cluster


def backup(store: Path) -> list[object]:
    return ["volume", "backup", "data", "--stop", "--store", store, "--password-secret", "password", "--monitor", "0"]


def test_a_store_is_created_although_restic_waits_for_its_bucket(cluster: Cluster, directory: Path) -> None:
    store = directory / "store"
    hang = "echo 'Stat(<config/>) returned error, retrying after 1s: The specified bucket does not exist' >&2; exec sleep 900"
    (directory / "hook").write_text(f'case "$*" in snapshots* | *"cat config") [ -e {store}/config ] || {{ {hang}; }};; esac')
    cluster.goatctl(*backup(store))
    assert restic(store, "dump", "latest", "/_data/db") == "rows"


def test_a_restic_that_is_too_old_is_named_and_stops_nothing(cluster: Cluster, directory: Path) -> None:
    (directory / "hook").write_text('[ "$1" != version ] || exec echo restic 0.12.1 compiled with go1.18.1 on linux/amd64')
    (task,) = cluster.running("db")
    expect(cluster.refusal(*backup(directory / "store")), "restic 0.12.1 is older than 0.14", "upgrade it on the node")
    assert [row["id"] for row in cluster.running("db")] == [task["id"]]
    assert not (directory / "store/config").exists()


def test_an_older_restic_keeps_the_good_backup_before_the_small_ones_of_a_newer_one(cluster: Cluster, directory: Path) -> None:
    store = directory / "store"
    (directory / "hook").write_text(f'exec {installed("restic")} "$@"')
    (cluster.files("data") / "large").write_bytes(os.urandom(2 << 20))
    cluster.goatctl("volume", "backup", "data", "--pause", "--keep-last", 2, "--store", store, "--password-secret", "password")
    (good,) = cluster.read("volume", "backups", "data")
    (cluster.files("data") / "large").unlink()
    for _ in range(3):
        cluster.goatctl("volume", "backup", "data")
    (directory / "hook").write_text("")
    expect(cluster.refusal("volume", "restore", "data", "--force"), "has only 4 B", "has 2.0 MiB")
    cluster.goatctl("volume", "backup", "data")
    assert good["id"] in [row["id"] for row in cluster.read("volume", "backups", "data")]


def test_an_older_restic_notices_that_a_repair_has_cut_the_backup_of_a_newer_one(cluster: Cluster, directory: Path) -> None:
    store, newer = directory / "store", installed("restic")
    (directory / "hook").write_text(f'exec {newer} "$@"')
    (cluster.files("data") / "db").write_bytes(os.urandom(20 << 20))
    cluster.goatctl(*backup(store))
    _, smaller_data, _ = sorted(store.glob("data/*/*"), key=lambda pack: pack.stat().st_size)
    smaller_data.unlink()
    for repair in (["index"], ["snapshots", "--forget"]):
        run(newer, "--no-cache", "--repo", store, "repair", *repair, env={"RESTIC_PASSWORD": PASSWORD})
    (directory / "hook").write_text("")
    expect(cluster.refusal("volume", "restore", "data", "--force"), f"of the {20 << 20} bytes")
    assert (cluster.files("data") / "db").stat().st_size == 20 << 20
    # Like those of a new cluster, these managers do not know the size.
    cluster.goatctl("volume", "backup", "data", "--forget")
    ended = cluster.attempt("volume", "restore", "data", "--force", "--store", store, "--password-secret", "password", "--monitor", "0")
    expect(ended.stderr, "as after a repair")


def test_the_data_of_a_backup_stays_if_the_store_refuses_to_delete_it(cluster: Cluster, directory: Path) -> None:
    store, newer = directory / "store", installed("restic")
    cluster.goatctl(*backup(store), "--keep-last", 1)
    (first,) = cluster.read("volume", "backups", "data")
    # restic 0.18 reports that, and goes on as if it had deleted the backup.
    kept = f"{store}/snapshots/{first['id']}"
    refusal = f'cp {kept} {directory}/kept; {newer} "$@"; cp {directory}/kept {kept}; echo "unable to remove snapshot/1" >&2; exit'
    (directory / "hook").write_text(f'case "$*" in *--dry-run) ;; forget*) {refusal};; esac')
    (cluster.files("data") / "db").write_text("more rows")
    expect(cluster.refusal("volume", "backup", "data"), "old ones were not deleted")
    assert restic(store, "dump", first["id"], "/_data/db") == "rows"


def test_a_rewritten_backup_does_not_pass_for_its_original(cluster: Cluster, directory: Path) -> None:
    store, newer = directory / "store", installed("restic")
    (cluster.files("data") / "db.log").write_text("r")
    cluster.goatctl(*backup(store), "--keep-last", 2)
    (original,) = [row["id"] for row in cluster.read("volume", "backups", "data")]
    # The order of restic's list depends on the random ids.
    for _ in range(6):
        run(newer, "--no-cache", "--repo", store, "rewrite", "--exclude", "*.log", original, env={"RESTIC_PASSWORD": PASSWORD})
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert (cluster.files("data") / "db.log").read_text() == "r"
    cluster.goatctl(*backup(store))
    ids = [row["id"] for row in cluster.read("volume", "backups", "data")]
    assert original in ids and len(ids) == 8
