"""Runs a command with the processor time that all others leave: idle.py COMMAND...

`nice` alone is not enough. With autogroups, Linux gives each session an equal share, and a detached cluster is one session. So the
command gets a session of its own, with the lowest share.
"""

import contextlib
import os
import signal
import sys
import time
from pathlib import Path

LOWEST = 19
# Linux allows users other than root one change of any autogroup in this time.
AUTOGROUP_INTERVAL_S = 0.1


def lower_priority() -> None:
    os.nice(LOWEST)
    while True:
        try:
            Path("/proc/self/autogroup").write_text(str(LOWEST))
            return
        except BlockingIOError:
            time.sleep(AUTOGROUP_INTERVAL_S)
        except (FileNotFoundError, PermissionError):
            return


def main() -> None:
    child = os.fork()
    if child == 0:
        os.setsid()
        lower_priority()
        # Python ignores these two, and the command would inherit that.
        for number in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(number, signal.SIG_DFL)
        os.execvp("setpriv", ["setpriv", "--pdeathsig", "KILL", *sys.argv[1:]])

    def pass_on(number: int, _: object) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child, number)

    # Neither Ctrl-C nor the time limit reaches another session.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, pass_on)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    sys.exit(code if code >= 0 else 128 - code)


if __name__ == "__main__":
    main()
