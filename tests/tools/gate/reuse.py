"""Lets a new clone begin with the dependencies that another clone of the same user has built.

A link in the user's cache leads to the directory of the last build. Only crates from crates.io are copied: cargo tells GOAT's own
crates apart by the times of their files, which say nothing about another clone. CI always builds everything.
"""

import contextlib
import fcntl
import os
import subprocess
import tomllib
from pathlib import Path

from job import BUILT, ROOT

LAST_BUILD = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "goat/last-build"
# cargo keeps all that it builds of a crate in a directory of this one, which has the crate's name.
UNITS = "build"


def foreign_entries(source: Path, crates: set[str]) -> list[Path]:
    """Returns the entries of a build's directory that belong to these crates."""
    return [entry.relative_to(source) for entry in (source / UNITS).iterdir() if entry.name in crates]


def copy_dependencies() -> None:
    if "CI" in os.environ or BUILT.exists() or not (LAST_BUILD / UNITS).is_dir():
        return
    source = LAST_BUILD.resolve()
    packages = tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]
    crates = {package["name"] for package in packages if "source" in package}
    print(f"copying built dependencies from {source}", flush=True)
    # A copy that is interrupted must not look like a build.
    new = BUILT.with_name("debug.new")
    new.mkdir(parents=True, exist_ok=True)
    with (source / ".cargo-build-lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        entries = foreign_entries(source, crates)
        if entries:
            subprocess.run(["cp", "--archive", "--reflink=auto", "--parents", *entries, new], cwd=source, check=True)
    new.rename(BUILT)


def offer_dependencies() -> None:
    if "CI" in os.environ:
        return
    # A user without a writable home can still run the tests.
    with contextlib.suppress(OSError):
        LAST_BUILD.parent.mkdir(parents=True, exist_ok=True)
        LAST_BUILD.unlink(missing_ok=True)
        LAST_BUILD.symlink_to(BUILT.resolve())
