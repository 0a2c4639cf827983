"""A restore from another store than that of the settings does not bring older data unasked."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster, docker_cluster
from support.programs import expect, run
from support.restic import PASSWORD, restic

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic")]


@pytest.fixture
def cluster(programs: Path) -> Iterator[Cluster]:
    with docker_cluster(programs) as cluster:
        add_database(cluster)
        yield cluster


def add_database(cluster: Cluster) -> None:
    cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
    cluster.create_container_service("db", ":", "--mount", "data:/data")


def save(cluster: Cluster, store: Path, rows: str) -> str:
    """Returns the id of the backup."""
    (cluster.files("data") / "db").write_text(rows)
    cluster.goatctl("volume", "backup", "data", "--pause", "--store", store, "--password-secret", "password")
    return str(cluster.read("volume", "backups", "data")[-1]["id"])


def restore(store: Path) -> list[object]:
    return ["volume", "restore", "data", "--force", "--monitor", "0", "--store", store, "--password-secret", "password"]


def copy(store: Path, mirror: Path) -> None:
    passwords = {"RESTIC_PASSWORD": PASSWORD, "RESTIC_FROM_PASSWORD": PASSWORD}
    run("restic", "--no-cache", "--repo", mirror, "copy", "--from-repo", store, env=passwords)


def test_a_mirror_is_restored_only_once_it_has_the_last_backup(cluster: Cluster, directory: Path) -> None:
    store, mirror = directory / "store", directory / "mirror"
    restic(mirror, "init")
    save(cluster, store, "old")
    copy(store, mirror)
    last = save(cluster, store, "new")
    (cluster.files("data") / "db").write_text("live")
    expect(cluster.refusal(*restore(mirror)), last[:8], str(store), "--backup")
    assert (cluster.files("data") / "db").read_text() == "live"
    copy(store, mirror)
    cluster.goatctl(*restore(mirror))
    assert (cluster.files("data") / "db").read_text() == "new"


@pytest.mark.full
def test_a_change_of_store_hides_no_missing_backup(cluster: Cluster, directory: Path) -> None:
    store = directory / "store"
    first, last = save(cluster, store, "old"), save(cluster, store, "new")
    (store / "snapshots" / last).unlink()
    cluster.goatctl("volume", "backup", "data", "--store", directory / "next", "--schedule", "0 3 29 2 *")
    expect(cluster.refusal(*restore(store)), f"{last[:8]}, is missing or damaged")
    cluster.goatctl(*restore(store), "--backup", first)
    assert (cluster.files("data") / "db").read_text() == "old"


@pytest.mark.full
def test_the_older_backup_of_another_cluster_is_restored_with_a_warning(programs: Path, directory: Path) -> None:
    with docker_cluster(programs) as production:
        add_database(production)
        save(production, directory / "production", "real")
    with docker_cluster(programs) as staging:
        add_database(staging)
        own = save(staging, directory / "staging", "made up")
        ended = staging.attempt(*restore(directory / "production"))
        assert ended.returncode == 0, ended.stderr
        expect(ended.stderr, "warning", own[:8], str(directory / "staging"))
        assert (staging.files("data") / "db").read_text() == "real"
