"""Runs a command, and writes the processor seconds of all its descendants to a file: measure.py FILE COMMAND...

`testcluster up -d` detaches its cluster, whose time would go to init. This process adopts such orphans instead. Containers of the
tests' shared Docker daemon are no descendants, and are not counted.
"""

import contextlib
import ctypes
import os
import resource
import signal
import sys
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36
ORPHAN_TIMEOUT_S = 5


def give_up(*_: object) -> None:
    raise TimeoutError


def main() -> None:
    file, *command = sys.argv[1:]
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    # Ctrl-C reaches the command by itself, which then removes its cluster.
    signal.signal(signal.SIGINT, lambda *_: None)
    # Python ignores these two, and its children would inherit that.
    child = os.posix_spawnp(command[0], command, os.environ, setsigdef=[signal.SIGPIPE, signal.SIGXFSZ])
    ended = None
    while ended != child:
        ended, status = os.wait()
    # The supervisor of a cluster ends shortly after `testcluster down`, and brings the time of all members.
    signal.signal(signal.SIGALRM, give_up)
    signal.alarm(ORPHAN_TIMEOUT_S)
    with contextlib.suppress(ChildProcessError, TimeoutError):
        while True:
            os.wait()
    signal.alarm(0)
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    Path(file).write_text(str(usage.ru_utime + usage.ru_stime))
    code = os.waitstatus_to_exitcode(status)
    sys.exit(code if code >= 0 else 128 - code)


if __name__ == "__main__":
    main()
