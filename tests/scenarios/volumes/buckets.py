"""A store in a bucket that has objects already."""

import hashlib
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster
from support.programs import expect, run
from support.projects import IDLE, project_cluster
from support.restic import PASSWORD, installed, seaweedfs

pytestmark = [pytest.mark.full, pytest.mark.docker, pytest.mark.requires("restic")]


@pytest.fixture(scope="module")
def server(programs: Path) -> Iterator[tuple[Cluster, str]]:
    """A cluster whose service `db` has a row, and a bucket that it may use."""
    weed = installed("weed")
    with project_cluster(programs) as cluster, seaweedfs(weed, cluster.root / "s3") as (bucket, credentials):
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        cluster.goatctl("secret", "create", "s3", "-", stdin=credentials)
        cluster.create_container_service("db", f"echo row >/data/db; {IDLE}", "--mount", "data:/data")
        cluster.goatctl(*backup(bucket + "/first"))
        yield cluster, bucket


def backup(store: str) -> list[object]:
    return ["volume", "backup", "data", "--pause", "--keep-last", "1", "--store", store, "--password-secret", "password", "--credentials-secret", "s3"]


def in_filer(store: str) -> str:
    """Returns the address at which SeaweedFS serves the objects without a signature."""
    return store.removeprefix("s3:").replace(":8333/", ":8888/buckets/")


def test_the_objects_of_another_program_get_no_store_over_them(server: tuple[Cluster, str]) -> None:
    cluster, bucket = server
    name = hashlib.sha256(b"a picture").hexdigest()
    picture = f"{in_filer(bucket)}/uploads/data/{name[:2]}/{name}"
    run("curl", "-fsS", "-X", "PUT", "--data-binary", "a picture", picture)
    for _ in range(2):
        expect(cluster.refusal(*backup(bucket + "/uploads")), name, "which restic could delete", "uploads/backups")
    for _ in range(2):
        cluster.goatctl(*backup(bucket + "/uploads/backups"))
    assert run("curl", "-fsS", picture) == "a picture"


def test_the_objects_of_an_interrupted_first_backup_are_accepted(server: tuple[Cluster, str]) -> None:
    cluster, bucket = server
    cluster.goatctl(*backup(bucket + "/interrupted"))
    for part in ("snapshots", "index"):
        run("curl", "-fsS", "-X", "DELETE", f"{in_filer(bucket)}/interrupted/{part}?recursive=true")
    cluster.goatctl("volume", "backup", "data", "--forget")
    cluster.goatctl(*backup(bucket + "/interrupted"))
    assert len(cluster.read("volume", "backups", "data")) == 1
