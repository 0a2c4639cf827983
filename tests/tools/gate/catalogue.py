"""The jobs of the gate, and the sample that one run takes of them."""

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from job import BUILT, PYTHON, ROOT, Job, Need, Network, output_of

BUILD = "tests/tools/build"
PYTEST = [PYTHON, "-m", "pytest", "-c", "tests/pytest.ini"]
OF_GATE = "not full and not benchmark"
TESTCLUSTER = str(BUILT / "testcluster")
# A job of the lowest priority may have to wait for all others.
REST_LIMIT_MINUTES = 75
# Each test of these programs has a cluster of its own, and is a job of its own.
SPLIT_PROGRAMS = {"tests/harm", "tests/e2e", "testcluster/drills"}
# The modules of those programs that stay one job, since their tests share a cluster.
SHARING_MODULES = {"user_workflows"}
# The tests of these programs mostly wait, one after the other. Each program is dealt out to this many jobs.
DEALT_PROGRAMS = {"worker/docker": 2}
# The jobs that need something else than half of a core.
NEEDS = {
    "core/core": Need.REST,
    "core/goat_core": Need.REST,
    "core/write_cost": Need.REST,
    "fencing/fencing": Need.REST,
    "clustersim/seeds": Need.REST,
    "simulator/runs": Need.REST,
    "scenarios/site/everyday": Need.ONE_CORE,
    "scenarios/dashboard/pages": Need.ONE_CORE,
    "scenarios/manual/commands": Need.ONE_CORE,
    "manager/manager": Need.ONE_CORE,
    # In these, a worker must open its next session in the second that is left of its lease.
    "testcluster/drills::a_worker_that_cannot_reach_the_leader_finds_another_relay": Need.ALL_CORES,
    "drill/worker-cut-leader": Need.ALL_CORES,
    "drill/leader-freeze": Need.ALL_CORES,
    "drill/leader-cut": Need.ALL_CORES,
}
# These scenarios send many files through Docker. Debian 12's daemon starts a copy of itself for each archive, and that of Debian 13
# does not. `full` also runs them with the machine's daemon.
WITH_TRIXIE = {
    f"scenarios/volumes/{file}"
    for file in ("borrowed_files", "changed_mounts", "first_fills", "ignored_files", "renames", "sent_files", "shared_files")
}
# Tests that put a cluster under load.
LOAD_TESTS = {
    "testcluster/bench",
    "testcluster/drills::managers_with_slow_disks_accept_all_writes",
    "testcluster/drills::unauthenticated_clients_block_neither_members_nor_writes",
    "tests/harm::packets::many_tasks_are_removed_at_once",
}
# A drill writes all the time, and fails if a worker loses its lease. One alone uses about a core.
DRILL_NEED = Need.ONE_CORE
# The drills that every gate runs, in addition to those of testcluster/tests/drills.rs.
DRILLS = {"network-update": Need.ALL_CORES, "docker-kill": DRILL_NEED, "manager-upgrade": DRILL_NEED}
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
# The options without which a drill cannot run next to a Docker daemon.
DRILL_OPTIONS = {"stopped-reader": ["--runtime", "process"]}
# The first seeds of the jobs of the core simulator. simulator/runs has the seeds before them.
SEEDS = range(151, 1001, 170)
# The number of jobs that a gate runs of each rotation. `other-drills` has all drills that no list above names.
ROTATIONS = {"short-drills": 2, "other-drills": 1, "load": 1, "seeds": 1}


def static_checks() -> list[Job]:
    """Returns the checks that need none of GOAT's programs."""
    commands = {
        "lint": ["tests/tools/lint"],
        "patches": ["tests/tools/mutate", "--check"],
        "figures": ["docs/generator/figures.py", "--check"],
        "tidy": ["tests/tools/tidy"],
    }
    return [Job(f"static/{name}", command, Need.HALF_CORE, Network.MACHINE, limit_minutes=60) for name, command in commands.items()]


def sources_of(executable: Path) -> tuple[str, ...]:
    """Returns the files from which the compiler has made a test program, without those of the crates that it links."""
    rule = executable.with_suffix(".d").read_text().partition("\n")[0]
    paths = [(ROOT / word.replace("\\ ", " ")).resolve() for word in re.split(r"(?<!\\) ", rule)[1:]]
    return tuple(str(path.relative_to(ROOT)) for path in paths if path.is_relative_to(ROOT))


def test_programs() -> list[Job]:
    """Returns a job for each test program of cargo, which must have been built."""
    jobs = []
    for line in output_of(BUILD, "--quiet", "--message-format=json-render-diagnostics").splitlines():
        artifact = json.loads(line)
        if not artifact.get("executable") or not artifact["profile"]["test"]:
            continue
        directory = Path(artifact["manifest_path"]).parent
        tests = re.findall(r"^(.+): test$", output_of(artifact["executable"], "--list"), re.MULTILINE)
        job = Job(
            f"{directory.name}/{artifact['target']['name']}",
            [artifact["executable"], "--show-output", "--exact"],
            directory=directory,
            tests={test: test for test in tests},
            is_whole_program=True,
            crate=str(directory.relative_to(ROOT)),
            sources=sources_of(Path(artifact["executable"])),
        )
        # tidy is among the static checks.
        if tests and job.name != "tests/tidy":
            jobs.append(job)
    return sorted(jobs, key=lambda job: job.name)


def split(program: Job) -> list[Job]:
    if program.name not in SPLIT_PROGRAMS | DEALT_PROGRAMS.keys():
        return [program]
    parts: dict[str, dict[str, str]] = {}
    for index, test in enumerate(program.tests):
        module = test.partition("::")[0]
        if program.name in DEALT_PROGRAMS:
            part = f"part-{index % DEALT_PROGRAMS[program.name] + 1}"
        else:
            part = module if module in SHARING_MODULES else test
        parts.setdefault(part, {})[test] = test
    need = DRILL_NEED if program.name == "testcluster/drills" else program.need
    return [replace(program, name=f"{program.name}::{part}", tests=tests, need=need, is_whole_program=False) for part, tests in parts.items()]


def scenarios(markers: str) -> list[Job]:
    """Returns a job for each file of tests/scenarios, with its scenarios that match an expression of pytest's markers."""
    files: dict[str, dict[str, str]] = {}
    listed = output_of(*PYTEST, "--collect-only", "--quiet", "-m", markers, "tests/scenarios")
    for file, test in re.findall(r"^scenarios/(\S+)\.py::(.+)$", listed, re.MULTILINE):
        files.setdefault(file, {})[test] = f"tests/scenarios/{file}.py::{test}"
    return [
        Job(f"scenarios/{file}", PYTEST, tests=tests, sources=(f"tests/scenarios/{Path(file).parent}/",))
        for file, tests in files.items()
    ]


def drill_names() -> list[str]:
    return re.findall(r"^  (\S+)", output_of(TESTCLUSTER, "drill", "list"), re.MULTILINE)


def drill(name: str) -> Job:
    """A drill that no list names has the machine to itself, since it may measure or cause load."""
    job = Job(f"drill/{name}", [TESTCLUSTER, "drill", name, *DRILL_OPTIONS.get(name, [])])
    if name in DRILLS:
        return replace(job, need=DRILLS[name])
    if name in SHORT_DRILLS:
        return replace(job, need=DRILL_NEED, rotation="short-drills")
    return replace(job, need=Need.ALL_CORES, rotation="other-drills")


def with_docker(release: str, job: Job) -> Job:
    command = [str(ROOT / "tests/tools/with-docker"), release, *job.command]
    return replace(job, name=f"docker-{release}/{job.name}", command=command, rotation=None)


def economical(scenario: Job) -> Job:
    """Spares a file of scenarios the processor time that other programs would spend on the same work again and again."""
    command = scenario.command
    if scenario.is_below("scenarios/volumes"):
        command = [str(ROOT / "tests/tools/with-light-keys"), *command]
    if scenario.name in WITH_TRIXIE:
        command = [str(ROOT / "tests/tools/with-docker"), "trixie", *command]
    return replace(scenario, command=command)


def simulation(first: int) -> Job:
    command = [str(BUILT / "goat-simulator"), "--runs", str(SEEDS.step), "--from", str(first)]
    return Job(f"simulator/from-{first}", command, Need.REST, rotation="seeds")


def classified(job: Job) -> Job:
    if job.name in LOAD_TESTS:
        return replace(job, need=Need.ALL_CORES, rotation="load")
    need = NEEDS.get(job.name, job.need)
    return replace(job, need=need, limit_minutes=REST_LIMIT_MINUTES if need is Need.REST else job.limit_minutes)


def gate_jobs() -> list[Job]:
    """Returns all jobs of the gate, with all of each rotation."""
    jobs = [
        *(job for program in test_programs() for job in split(program)),
        *map(economical, scenarios(OF_GATE)),
        *map(drill, drill_names()),
        with_docker("unstable", replace(drill("network-names"), need=Need.HALF_CORE)),
        *map(simulation, SEEDS),
        Job("fuzz", [str(BUILT / "goat-fuzz"), "--seconds", "1"], Need.REST, crate="tests/fuzz"),
        Job("reference", ["docs/generator/generate.py", str(BUILT), "--check"], Need.REST),
        Job("gate", [*PYTEST, "-o", "pythonpath=tools/gate", "tests/tools/gate/checks.py"], sources=("tests/tools/gate/",)),
    ]
    named = {*NEEDS, *WITH_TRIXIE, *LOAD_TESTS, *(f"drill/{name}" for name in [*DRILLS, *SHORT_DRILLS, *DRILL_OPTIONS])}
    if missing := named - {job.name for job in jobs}:
        raise SystemExit(f"tests/tools/gate/catalogue.py names jobs that do not exist: {', '.join(sorted(missing))}")
    return [classified(job) for job in jobs]


def sample_of(jobs: Sequence[Job], sample: int) -> list[Job]:
    """Keeps some jobs of each rotation. Consecutive samples take them in turn, so that none is left out."""
    chosen = []
    for rotation, size in ROTATIONS.items():
        names = [job.name for job in jobs if job.rotation == rotation]
        chosen += [names[(sample * size + offset) % len(names)] for offset in range(size)]
    return [job for job in jobs if job.rotation is None or job.name in chosen]
