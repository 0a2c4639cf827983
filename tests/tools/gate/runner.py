"""Runs jobs, as many at a time as the cores allow, and prints a line for each: verdict, wall time, processor time, name.

A job prints its output only if it fails. A test that lacks root or a program prints `not run: ...`; with GOAT_TESTS_MUST_RUN set,
that is a failure.
"""

import contextlib
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import cores
from job import BUILT, TARGET, Job, Need, Network

LOGS = TARGET / "test-runs/logs"
# Root has no CAP_SYS_RESOURCE on the machines of CI.
MAY_NOT_RUN = {"not run: this user may not lower an OOM score"}
HEADER = f"{'':6} {'wall':>7} {'processor':>9}  job"
MAX_REASON_LINES = 20
MAX_REASON_WIDTH = 400


@dataclass(frozen=True)
class Result:
    name: str
    has_passed: bool
    # Whether no test of the job lacked root or a program.
    is_complete: bool
    wall_s: float
    processor_s: float
    limit_minutes: int = Job.limit_minutes


def log_of(name: str) -> Path:
    return LOGS / (re.sub(r"[^\w.+-]+", "-", name) + ".log")


def launch(job: Job, time_file: str) -> tuple[list[str], dict[str, str]]:
    """Returns the command line and the environment of a job."""
    command = [sys.executable, str(Path(__file__).with_name("measure.py")), time_file]
    command += ["timeout", "--foreground", "--verbose", "--kill-after=10s", f"{job.limit_minutes}m"]
    if job.need is Need.REST:
        command += [sys.executable, str(Path(__file__).with_name("idle.py"))]
    environment = os.environ | {"GOAT_TEST_CORES_RESERVED": "1", "GOAT_PROGRAMS": str(BUILT)}
    # Docker's daemon starts copies of itself, and each would collect garbage while it initialises. Benchmarks keep Go's default.
    if not job.is_report:
        environment["GOGC"] = "400"
    # tests/run sets this if it has started a daemon.
    daemon = environment.pop("GOAT_TEST_DOCKER_PID", "")
    if daemon and job.network is Network.TESTS:
        command += ["nsenter", f"--net=/proc/{daemon}/ns/net"]
    if daemon and job.network is Network.MACHINE:
        del environment["DOCKER_HOST"]
    return [*command, *job.arguments()], environment


def judge(code: int, output: str) -> tuple[bool, list[str]]:
    """Returns whether a job has passed, and its lines about tests that did not run."""
    if lack := re.match(r"error: cannot run \S+: it (requires .*)", output):
        code = 0
        output = f"not run: {lack[1]}"
    # pytest may have begun the line with its progress.
    not_run = sorted(set(re.findall(r"^(?:\S+:? )?[.s]*(not run: .*)", output, re.MULTILINE)))
    may_be_incomplete = MAY_NOT_RUN.issuperset(not_run) or "GOAT_TESTS_MUST_RUN" not in os.environ
    return code == 0 and may_be_incomplete, not_run


def totals(output: str) -> str:
    """Returns the last count of tests that cargo or pytest has printed."""
    counts = re.findall(r"^(?:test result: \S+|=+) (\d+ (?:passed|failed)(?:[;,] \d+ (?:failed|passed))?)", output, re.MULTILINE)
    return counts[-1] if counts else ""


def reasons(output: str) -> list[str]:
    """Returns the lines that say why a job has failed: panics and failed assertions, or else the end of its output."""
    # The message of `assert_eq!` can be a program's whole output, which has its verdict at the end.
    comparison = r"assertion `left .= right` failed(?:.*\n){1,200}?  left: .*\n right: .*"
    pattern = rf"^(?:thread .* panicked at .*(?:\n{comparison}|(?:\n.+){{0,3}})|E   .*|FAILED .*)"
    messages = [shortened(found.splitlines()) for found in re.findall(pattern, output, re.MULTILINE)]
    lines = [line for message in messages for line in message][:MAX_REASON_LINES] or output.splitlines()[-MAX_REASON_LINES:]
    return [line[:MAX_REASON_WIDTH] for line in lines]


def shortened(message: list[str]) -> list[str]:
    """Returns the first two lines of a message, and as many of its last ones as fit."""
    lines = [line for line in message if line.strip()]
    return lines[:2] + lines[2:][2 - MAX_REASON_LINES :]


def run_job(job: Job) -> Result:
    LOGS.mkdir(parents=True, exist_ok=True)
    began = time.monotonic()
    # Files, since a process that a failed test leaves behind would keep a pipe open.
    with log_of(job.name).open("w") as log, tempfile.NamedTemporaryFile("r") as time_file:
        command, environment = launch(job, time_file.name)
        code = subprocess.call(command, cwd=job.directory, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        processor_s = float(time_file.read() or 0)
    output = log_of(job.name).read_text(errors="replace")
    has_passed, not_run = judge(code, output)
    result = Result(job.name, has_passed, MAY_NOT_RUN.issuperset(not_run), time.monotonic() - began, processor_s, job.limit_minutes)
    summary = f"{'ok' if has_passed else 'FAILED':6} {result.wall_s:5.0f} s {processor_s:7.0f} s  {job.name:28} {totals(output)}"
    details = [output] if job.is_report or not has_passed else []
    print("\n".join([*details, summary.rstrip(), *not_run]), flush=True)
    return result


def run_jobs(jobs: Sequence[Job], record: Callable[[Result], None]) -> list[Result]:
    """Starts the jobs in their order. Those that take the rest of the processor time have a queue of their own."""

    def run(job: Job, reservation: contextlib.ExitStack) -> Result:
        with reservation:
            result = run_job(job)
        record(result)
        return result

    background = ThreadPoolExecutor(cores.CORES)
    foreground = ThreadPoolExecutor(cores.HALVES[Need.ALL_CORES])
    try:
        started: list[Future[Result]] = []
        started += [background.submit(run, job, contextlib.ExitStack()) for job in jobs if job.need is Need.REST]
        started += [foreground.submit(run, job, cores.reserve(job.need)) for job in jobs if job.need is not Need.REST]
        return [future.result() for future in started]
    finally:
        # After Ctrl-C, no further job starts.
        background.shutdown(cancel_futures=True)
        foreground.shutdown(cancel_futures=True)
