"""A small file system for the volumes of w1, which a scenario may fill."""

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

from support.cluster import Cluster
from support.programs import run


def disk_of(cluster: Cluster) -> Path:
    return cluster.daemon_of("w1") / "root/volumes"


@contextlib.contextmanager
def small_disk(cluster: Cluster, options: str) -> Iterator[None]:
    """The options are those of a tmpfs."""
    run("mount", "-t", "tmpfs", "-o", options, "small", disk_of(cluster))
    try:
        yield
    finally:
        run("umount", "--lazy", disk_of(cluster))


def fill(filler: Path, disk_bytes: int, free_bytes: int) -> None:
    """Creates a file that leaves so many bytes free on a disk of this size."""
    disk = shutil.disk_usage(filler.parent)
    assert disk.total == disk_bytes, "the machine's own disk must not be filled"
    run("fallocate", "--length", disk.free - free_bytes, filler)
