#!/usr/bin/env python3
"""Runs the tests of CI. tests/run installs what they need, and calls this.

    tests/gate.py DIR [NAME...]     DIR is the directory in which tests/tools/build puts GOAT's programs; NAME selects jobs

A name also selects the jobs below it, as in `tests/harm`, or those of a rotation. Without names, a commit runs only a sample of
each rotation. The groups run at the same time, each with some of its jobs. A job prints its output only if it fails.
A test that lacks root or a program prints `not run: ...`; with GOAT_TESTS_MUST_RUN set, that is a failure.
"""

import enum
import json
import os
import random
import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TIME_LIMIT = "20m"
# A job of the lowest priority may have to wait for all others.
COMPUTE_TIME_LIMIT = "45m"
# Root has no CAP_SYS_RESOURCE on the machines of CI.
MAY_NOT_RUN = {"not run: this user may not lower an OOM score"}


class Group(enum.Enum):
    # Needs only processor time, and has the lowest priority.
    COMPUTE = enum.auto()
    # Clusters with the process runtime, and all other test programs.
    PROCESSES = enum.auto()
    # Clusters and workers with Docker daemons. They mostly wait.
    DOCKER = enum.auto()
    # Needs most of the machine, and runs after PROCESSES and DOCKER.
    ALONE = enum.auto()


# The jobs of a group that run at the same time. With more, clusters on two cores would hold elections.
SLOTS = {Group.COMPUTE: 2, Group.PROCESSES: 2, Group.DOCKER: 2, Group.ALONE: 1}
# Each test of these programs has a cluster of its own, and is a job of its own.
SPLIT_PROGRAMS = {"tests/harm", "tests/e2e", "testcluster/drills"}
# Test programs that are not in `Group.PROCESSES`.
GROUPS = {
    "core/core": Group.COMPUTE,
    "core/goat_core": Group.COMPUTE,
    "fencing/fencing": Group.COMPUTE,
    "clustersim/seeds": Group.COMPUTE,
    "simulator/runs": Group.COMPUTE,
    "tests/tidy": Group.COMPUTE,
    "tests/harm": Group.DOCKER,
    "worker/docker": Group.DOCKER,
}
# Drills in addition to those of testcluster/tests/drills.rs.
DRILLS = {
    "network-update": Group.ALONE,
    "docker-kill": Group.DOCKER,
    "quorum-recover": Group.PROCESSES,
    "manager-upgrade": Group.PROCESSES,
}
# The number of jobs that a commit runs of each rotation. `tests/run full` runs what they all do.
ROTATIONS = {"short-drills": 2, "load": 1, "seeds": 1}
# Tests that need much processor time, since they put a cluster under load.
LOAD_TESTS = {
    "testcluster/bench",
    "testcluster/drills/managers_with_slow_disks_accept_all_writes",
    "testcluster/drills/unauthenticated_clients_block_neither_members_nor_writes",
    "tests/harm/packets::many_tasks_are_removed_at_once",
}
# The first seeds of the jobs of the core simulator. simulator/runs has the seeds before them.
SEEDS = range(151, 1001, 170)
SHORT_DRILLS = [
    "hang",
    "never-ready",
    "rollback-cut",
    "global-service",
    "oom",
    "no-room",
    "agent-freeze",
    "worker-cut-leader",
    "leader-and-worker",
    "moved-worker",
    "scheduled-job",
    "leader-freeze",
    "leader-cut",
    "manager-replace",
    "two-managers-kill",
]


@dataclass(frozen=True)
class Job:
    name: str
    group: Group
    command: list[str]
    directory: Path = ROOT
    rotation: str | None = None

    def is_selected_by(self, name: str) -> bool:
        return name == self.rotation or f"{self.name}/".startswith(f"{name}/")


def output_of(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, text=True, stdout=subprocess.PIPE, check=True).stdout


def jobs_of(program: Job) -> list[Job]:
    if program.name not in SPLIT_PROGRAMS:
        return [program]
    tests = re.findall(r"^(.+): test$", output_of(*program.command, "--list"), re.MULTILINE)
    return [replace(program, name=f"{program.name}/{test}", command=[*program.command, "--exact", test]) for test in tests]


def test_programs() -> list[Job]:
    """Returns the jobs of cargo's tests. Whole programs are first: a long job should not be the last one."""
    programs = []
    for line in output_of("tests/tools/build", "--quiet", "--message-format=json-render-diagnostics").splitlines():
        artifact = json.loads(line)
        if artifact.get("executable") and artifact["profile"]["test"]:
            directory = Path(artifact["manifest_path"]).parent
            name = f"{directory.name}/{artifact['target']['name']}"
            command = [artifact["executable"], "--show-output"]
            programs.append(Job(name, GROUPS.get(name, Group.PROCESSES), command, directory))
    programs.sort(key=lambda program: (program.name in SPLIT_PROGRAMS, program.name))
    jobs = [job for program in programs for job in jobs_of(program)]
    if missing := (GROUPS.keys() | SPLIT_PROGRAMS | LOAD_TESTS) - {job.name for job in programs + jobs}:
        sys.exit(f"these tests do not exist: {', '.join(missing)}")
    return [replace(job, rotation="load") if job.name in LOAD_TESTS else job for job in jobs]


def drills(built: Path) -> list[Job]:
    command = [str(built / "testcluster"), "drill"]
    return [
        *(Job(f"drill/{name}", group, [*command, name]) for name, group in DRILLS.items()),
        *(Job(f"drill/{name}", Group.PROCESSES, [*command, name], rotation="short-drills") for name in SHORT_DRILLS),
        Job("drill/network-names", Group.DOCKER, ["tests/tools/with-docker", "unstable", *command, "network-names"]),
    ]


def simulations(built: Path) -> list[Job]:
    command = [str(built / "goat-simulator"), "--runs", str(SEEDS.step), "--from"]
    return [Job(f"simulator/from-{first}", Group.COMPUTE, [*command, str(first)], rotation="seeds") for first in SEEDS]


def other_jobs(built: Path) -> list[Job]:
    return [
        Job("fuzz", Group.COMPUTE, [str(built / "goat-fuzz"), "--seconds", "1"]),
        Job("mutations", Group.COMPUTE, ["tests/tools/mutate", "--check"]),
        Job("reference", Group.COMPUTE, ["docs/generator/generate.py", str(built), "--check"]),
        Job("figures", Group.COMPUTE, ["docs/generator/figures.py", "--check"]),
        Job("routes/protocols", Group.PROCESSES, ["tests/routes/protocols.py", str(built)]),
        Job("routes/certificates", Group.PROCESSES, ["tests/routes/certificates.py", str(built)]),
        Job("volumes/features", Group.DOCKER, ["tests/volumes/features.py", str(built)]),
        Job("team/dashboard", Group.PROCESSES, ["tests/team/dashboard.py", str(built)]),
        Job("team/roles", Group.DOCKER, ["tests/team/roles.py", str(built)]),
        Job("manual", Group.DOCKER, ["tests/manual.py", str(built)]),
    ]


def jobs_of_commit(jobs: list[Job]) -> list[Job]:
    """Keeps a sample of each rotation. The same files always give the same sample."""
    choice = random.Random(output_of("git", "rev-parse", "HEAD^{tree}"))
    samples = {name: choice.sample([job for job in jobs if job.rotation == name], size) for name, size in ROTATIONS.items()}
    return [job for job in jobs if job.rotation is None or job in samples[job.rotation]]


def run(job: Job) -> bool:
    """Runs a job and prints its result. Returns whether it has passed."""
    limits = [COMPUTE_TIME_LIMIT, "nice", "-n", "19"] if job.group is Group.COMPUTE else [TIME_LIMIT]
    command = ["timeout", "--foreground", "--verbose", "--kill-after=10s", *limits, *job.command]
    began = time.monotonic()
    # A file, since a process that a failed test leaves behind would keep a pipe open.
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        code = subprocess.run(command, cwd=job.directory, stdout=log, stderr=log, check=False).returncode
        log.seek(0)
        output = log.read()
    if lack := re.match(r"error: cannot run \S+: it (requires .*)", output):
        code, output = 0, f"not run: {lack[1]}"
    not_run = sorted(set(re.findall(r"^(?:\S+: )?not run: .*", output, re.MULTILINE)))
    has_passed = code == 0 and (MAY_NOT_RUN.issuperset(not_run) or "GOAT_TESTS_MUST_RUN" not in os.environ)
    totals = re.findall(r"^test result: \S+ (\d+ passed; \d+ failed)", output, re.MULTILINE)[-1:]
    summary = f"{'ok' if has_passed else 'FAILED':6} {time.monotonic() - began:5.0f} s  {job.name:28}"
    details = [output] if code != 0 else []
    print("\n".join([*details, " ".join([summary, *totals]).rstrip(), *not_run]), flush=True)
    return has_passed


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    built, names = Path(sys.argv[1]).resolve(), sys.argv[2:]
    jobs = [*other_jobs(built), *drills(built), *test_programs(), *simulations(built)]
    if unknown := [name for name in names if not any(job.is_selected_by(name) for job in jobs)]:
        sys.exit(f"unknown job {', '.join(unknown)}; the jobs are {', '.join(job.name for job in jobs)}")
    jobs = [job for job in jobs if any(map(job.is_selected_by, names))] if names else jobs_of_commit(jobs)

    def failures(group: Group) -> list[str]:
        own = [job for job in jobs if job.group is group]
        with ThreadPoolExecutor(SLOTS[group]) as slots:
            return [job.name for job, has_passed in zip(own, slots.map(run, own), strict=True) if not has_passed]

    with ThreadPoolExecutor() as threads:
        computing = threads.submit(failures, Group.COMPUTE)
        failed = [name for of_group in threads.map(failures, [Group.PROCESSES, Group.DOCKER]) for name in of_group]
        failed += failures(Group.ALONE) + computing.result()
    if failed:
        sys.exit(f"failed: {' '.join(failed)}")
    print(f"all {len(jobs)} jobs have passed")


if __name__ == "__main__":
    main()
