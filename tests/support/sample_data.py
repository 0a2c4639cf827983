"""The service `db` with its volume `data`, whose files show any loss in a move or a backup. rsync compares the copies."""

import os
from pathlib import Path

from support.cluster import WORKERS, Cluster
from support.programs import run
from support.waiting import wait_until

# Each start continues the numbers in the file, so a lost or a second writer leaves a gap or a repetition.
COUNTER = "n=$(tail -n 1 /data/count); while sleep 0.02; do n=$((n + 1)); echo $n >>/data/count; done"
HOLE_BYTES = 1 << 28


def create_db(cluster: Cluster) -> None:
    cluster.create_container_service("db", COUNTER, "--mount", "data:/data")


def create_db_with_odd_files(cluster: Cluster) -> None:
    create_db(cluster)
    if not (cluster.root / "odd").exists():
        add_odd_files(cluster.root / "odd")
    run("cp", "--archive", cluster.root / "odd", cluster.files("data"))


def other_than(*workers: str) -> str:
    return next(worker for worker in WORKERS if worker not in workers)


def count(files: Path) -> int:
    numbers = [int(line) for line in (files / "count").read_text().split()]
    assert numbers == list(range(1, len(numbers) + 1)), f"{files}/count has a gap or a repetition"
    return len(numbers)


def wait_for_writer(cluster: Cluster) -> None:
    files = cluster.files("data")
    before = count(files)
    wait_until("db writes", lambda: count(files) > before)


def add_odd_files(root: Path) -> None:
    (root / "deep/er").mkdir(parents=True)
    (root / "deep/er/random").write_bytes(os.urandom(3_000_000))
    (root / os.fsdecode(b"not \xff utf-8\n")).write_text("odd name")
    (root / "owned").write_text("mine")
    os.chown(root / "owned", 1234, 5678)
    os.chmod(root / "owned", 0o4750)
    os.setxattr(root / "owned", "user.colour", b"\0green")
    os.link(root / "owned", root / "deep/hard")
    os.symlink("/etc/passwd", root / "absolute")
    os.mkfifo(root / "pipe")
    with (root / "holes").open("wb") as file:
        file.seek(HOLE_BYTES)
        file.write(b"end")
    os.chown(root, 70, 70)
    os.chmod(root, 0o750)


def differences(first: Path, second: Path) -> str:
    """Returns what rsync would change to make two directories equal."""
    options = ["--archive", "--hard-links", "--acls", "--xattrs", "--numeric-ids", "--checksum", "--delete"]
    return run("rsync", *options, "--dry-run", "--itemize-changes", f"{first}/", f"{second}/", timeout=600)


def assert_odd_files(cluster: Cluster, files: Path) -> None:
    changes = differences(cluster.root / "odd", files / "odd")
    assert changes == "", changes
