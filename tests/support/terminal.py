"""Answers the questions that goatctl asks only on a terminal."""

import os
import subprocess

from support.cluster import Cluster
from support.programs import TIMEOUT_SECONDS, environment_with


def on_terminal(cluster: Cluster, answer: str, *words: object) -> int:
    """Runs goatctl on a terminal, types an answer, and returns the exit code."""
    keyboard, terminal = os.openpty()
    os.write(keyboard, f"{answer}\n".encode())
    ended = subprocess.run(
        cluster.command(*words),
        stdin=terminal,
        stdout=subprocess.DEVNULL,
        stderr=terminal,
        env=environment_with(cluster.environment),
        timeout=TIMEOUT_SECONDS,
        check=False,
    )
    os.close(terminal)
    os.close(keyboard)
    return ended.returncode
