#!/usr/bin/env python3
"""Runs the tests of CI on programs that are built. tests/run builds them, and calls this.

    tests/gate.py DIR [NAME...]     DIR contains GOAT's programs; NAME selects jobs

A name also selects the jobs below it, as in `tests/harm`. The groups run at the same time, each with some of its jobs. A job
prints its output only if it fails.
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
# Each commit runs some of these short drills. `tests/run full` runs all drills.
ROTATING_DRILLS = [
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
ROTATING_DRILLS_PER_COMMIT = 2


@dataclass(frozen=True)
class Job:
    name: str
    group: Group
    command: list[str]
    directory: Path = ROOT

    def is_below(self, name: str) -> bool:
        return f"{self.name}/".startswith(f"{name}/")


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
    for line in output_of("tests/build", "--quiet", "--message-format=json-render-diagnostics").splitlines():
        artifact = json.loads(line)
        if artifact.get("executable") and artifact["profile"]["test"]:
            directory = Path(artifact["manifest_path"]).parent
            name = f"{directory.name}/{artifact['target']['name']}"
            command = [artifact["executable"], "--show-output"]
            programs.append(Job(name, GROUPS.get(name, Group.PROCESSES), command, directory))
    if missing := (GROUPS.keys() | SPLIT_PROGRAMS) - {program.name for program in programs}:
        sys.exit(f"these test programs do not exist: {', '.join(missing)}")
    programs.sort(key=lambda program: (program.name in SPLIT_PROGRAMS, program.name))
    return [job for program in programs for job in jobs_of(program)]


def drills(built: Path) -> list[Job]:
    # The same files always select the same drills.
    choice = random.Random(output_of("git", "rev-parse", "HEAD^{tree}"))
    rotating = dict.fromkeys(choice.sample(ROTATING_DRILLS, ROTATING_DRILLS_PER_COMMIT), Group.PROCESSES)
    command = [str(built / "testcluster"), "drill"]
    jobs = [Job(f"drill/{name}", group, [*command, name]) for name, group in (DRILLS | rotating).items()]
    with_newest_docker = ["tests/with-docker", "unstable", *command, "network-names"]
    return [*jobs, Job("drill/network-names", Group.DOCKER, with_newest_docker)]


def other_jobs(built: Path) -> list[Job]:
    return [
        # simulator/runs has the first 150 seeds.
        Job("simulator/seeds", Group.COMPUTE, [str(built / "goat-simulator"), "--from", "151", "--runs", "850"]),
        Job("fuzz", Group.COMPUTE, [str(built / "goat-fuzz"), "--seconds", "1"]),
        Job("mutations", Group.COMPUTE, ["tests/mutate", "--check"]),
        Job("reference", Group.COMPUTE, ["docs/generator/generate.py", str(built), "--check"]),
        Job("figures", Group.COMPUTE, ["docs/generator/figures.py", "--check"]),
        Job("routes/protocols", Group.PROCESSES, ["tests/routes/protocols.py", str(built)]),
        Job("routes/certificates", Group.PROCESSES, ["tests/routes/certificates.py", str(built)]),
        Job("volumes/features", Group.DOCKER, ["tests/volumes/features.py", str(built)]),
        Job("team/dashboard", Group.PROCESSES, ["tests/team/dashboard.py", str(built)]),
        Job("team/roles", Group.DOCKER, ["tests/team/roles.py", str(built)]),
        Job("manual", Group.DOCKER, ["tests/manual.py", str(built)]),
    ]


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
    jobs = [*other_jobs(built), *drills(built), *test_programs()]
    if unknown := [name for name in names if not any(job.is_below(name) for job in jobs)]:
        sys.exit(f"unknown job {', '.join(unknown)}; the jobs are {', '.join(job.name for job in jobs)}")
    jobs = [job for job in jobs if not names or any(job.is_below(name) for name in names)]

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
