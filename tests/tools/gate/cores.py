"""Counts jobs against the machine's cores, across all runs and clones of a user. Clusters that lack processor time hold elections.

| file in /tmp/goat-test-cores-UID | locked by |
| --- | --- |
| `0`, `1`, ..., two for each core | the job that has this half of a core |
| `queue` | the one job that collects halves, so that two jobs cannot each hold a part of what they need |

The kernel releases the locks of a process that dies. tests/src/cores.rs uses the same files for tests that `cargo test` starts.
"""

import contextlib
import fcntl
import os
import time
from pathlib import Path

from job import Need

CORES = len(os.sched_getaffinity(0))
HALVES = {Need.REST: 0, Need.HALF_CORE: 1, Need.ONE_CORE: 2, Need.ALL_CORES: 2 * CORES}
DIRECTORY = Path(f"/tmp/goat-test-cores-{os.geteuid()}")
POLL_INTERVAL_S = 0.1


def reserve(need: Need, directory: Path = DIRECTORY) -> contextlib.ExitStack:
    """Waits for the cores. They are free again when the result is closed."""
    directory.mkdir(exist_ok=True)
    held = contextlib.ExitStack()
    missing = HALVES[need]
    if not missing:
        return held
    with (directory / "queue").open("w") as queue:
        fcntl.flock(queue, fcntl.LOCK_EX)
        while True:
            for half in range(2 * CORES):
                if missing and try_lock(directory / str(half), held):
                    missing -= 1
            if not missing:
                return held
            time.sleep(POLL_INTERVAL_S)


def try_lock(path: Path, held: contextlib.ExitStack) -> bool:
    file = path.open("w")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        file.close()
        return False
    held.enter_context(file)
    return True
