"""Runs programs and checks their output. No program inherits a GOAT_ variable, which could name the user's own cluster."""

import contextlib
import os
import re
import shlex
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The directory of the scripts `conda` and `with-docker`.
TOOLS = ROOT / "tests/tools"
TIMEOUT_SECONDS = 120

Variables = Mapping[str, str]


class ProgramError(Exception):
    """A program has ended with another exit code than 0."""


def environment_with(variables: Variables | None = None) -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("GOAT_")}
    return inherited | dict(variables or {})


def attempt(
    *words: object, stdin: str = "", timeout: int = TIMEOUT_SECONDS, env: Variables | None = None, cwd: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Runs a program until it ends, with any exit code."""
    return subprocess.run(
        [str(word) for word in words],
        input=stdin,
        capture_output=True,
        text=True,
        timeout=timeout,
        env=environment_with(env),
        cwd=cwd,
        check=False,
    )


def output_of_success(ended: subprocess.CompletedProcess[str]) -> str:
    if ended.returncode != 0:
        raise ProgramError(f"{shlex.join(ended.args)}: exit code {ended.returncode}: {ended.stdout}{ended.stderr}")
    return ended.stdout


def output_of_failure(ended: subprocess.CompletedProcess[str]) -> str:
    assert ended.returncode != 0, f"{shlex.join(ended.args)} has succeeded: {ended.stdout}"
    return f"{ended.returncode}: {ended.stdout}{ended.stderr}"


def run(
    *words: object, stdin: str = "", timeout: int = TIMEOUT_SECONDS, env: Variables | None = None, cwd: Path | None = None
) -> str:
    """Returns the standard output of a program that must succeed."""
    return output_of_success(attempt(*words, stdin=stdin, timeout=timeout, env=env, cwd=cwd))


def refusal(*words: object, env: Variables | None = None) -> str:
    """Returns the exit code and the whole output of a program that must fail."""
    return output_of_failure(attempt(*words, env=env))


def expect(text: str, *parts: str) -> None:
    for part in parts:
        assert part in text, f"{part!r} is not in: {text}"


@contextlib.contextmanager
def started(*words: object, log: Path, env: Variables | None = None) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program in the background, and kills it at the end. Its output is appended to `log`."""
    with log.open("a") as file:
        command = [str(word) for word in words]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=environment_with(env))
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@contextlib.contextmanager
def temporary_directory() -> Iterator[Path]:
    """Provides a directory whose path, unlike that of pytest's `tmp_path`, is short enough for Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="goat-scenario-") as path:
        yield Path(path).resolve()


def libraries_of(programs: Sequence[Path]) -> set[Path]:
    return {Path(path) for path in re.findall(r"(/\S+) \(0x", run("ldd", *programs))}
