"""The one way to wait for a condition."""

import re
import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from support.programs import TIMEOUT_SECONDS, ProgramError

FIRST_PAUSE_SECONDS = 0.02
LONGEST_PAUSE_SECONDS = 0.5
PAUSE_FACTOR = 1.5

Value = TypeVar("Value")


def wait_until(
    what: str,
    probe: Callable[[], Value | None],
    timeout: float = TIMEOUT_SECONDS,
    longest_pause: float = LONGEST_PAUSE_SECONDS,
) -> Value:
    """Returns the first true value of `probe`. A program or a connection that fails in it counts as "not yet".

    A scenario that must act within a short phase lowers `longest_pause`. Both times are in seconds.
    """
    deadline = time.monotonic() + timeout
    pause = FIRST_PAUSE_SECONDS
    problem = ""
    while True:
        try:
            if value := probe():
                return value
        except (ProgramError, OSError) as error:
            problem = f"; last error: {error}"
        if time.monotonic() >= deadline:
            raise AssertionError(f"not within {timeout} s: {what}{problem}")
        pause = min(pause, longest_pause)
        time.sleep(pause)
        pause *= PAUSE_FACTOR


def wait_for_port(address: str, port: int) -> None:
    wait_until(f"{address}:{port} answers", lambda: socket.create_connection((address, port), 5)).close()


def wait_for_line(log: Path, pattern: str) -> str:
    """Returns the last match of a pattern in a file, or its only group."""
    return str(wait_until(f"{log.name} has {pattern}", lambda: re.findall(pattern, log.read_text()))[-1])
