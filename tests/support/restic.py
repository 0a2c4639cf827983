"""Stores of backups: restic reads them without GOAT, and SeaweedFS provides S3."""

import contextlib
import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.clients import own_address
from support.programs import TOOLS, run, started
from support.waiting import wait_for_port, wait_until

PASSWORD = "correct horse"


def restic(store: object, *words: object) -> str:
    return run("restic", "--no-cache", "--repo", store, *words, env={"RESTIC_PASSWORD": PASSWORD})


@contextlib.contextmanager
def locked(store: Path) -> Iterator[None]:
    """Locks a store exclusively, with a restic that waits for a new password. It is killed at the end, and leaves its lock."""
    pipe = store.parent / "new-password"
    os.mkfifo(pipe)
    command = ["restic", "--no-cache", "--repo", store, "key", "passwd", "--new-password-file", pipe]
    with started(*command, log=store.parent / "lock.log", env={"RESTIC_PASSWORD": PASSWORD}):
        wait_until("restic has locked the store", lambda: locks(store))
        yield
    pipe.unlink()


def locks(store: Path) -> list[Path]:
    return [path for path in (store / "locks").iterdir() if "tmp" not in path.name]


def installed(program: str) -> str:
    """Returns the path of conda-forge's build of a program, or else of the machine's, or skips the test."""
    path = run(TOOLS / "conda", program, "install", timeout=600).strip() or shutil.which(program)
    if not path:
        pytest.skip(f"requires {program}")
    return path


@contextlib.contextmanager
def seaweedfs(weed: str, directory: Path) -> Iterator[tuple[str, str]]:
    """Starts an S3 server. Returns a store in it, and the lines of its credentials."""
    address = own_address()
    directory.mkdir()
    keys = [{"accessKey": "goat", "secretKey": "only-for-this-test"}]
    identity = {"name": "goat", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    options = [f"-dir={directory}", f"-ip={address}", f"-ip.bind={address}", f"-s3.config={directory}/s3.json"]
    with started(weed, "server", "-s3", "-master.telemetry=false", "-volume.max=32", *options, log=directory / "log"):
        wait_for_port(address, 8333)
        yield f"s3:http://{address}:8333/backups", "AWS_ACCESS_KEY_ID=goat\nAWS_SECRET_ACCESS_KEY=only-for-this-test\n"
