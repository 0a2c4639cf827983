"""The parts of `tests/run full`, as jobs. docs/testing.md describes their tests."""

import os
import re
from collections.abc import Callable, Sequence
from dataclasses import replace

from catalogue import OF_GATE, WITH_TRIXIE, drill, drill_names, scenarios, with_docker
from cores import CORES
from job import BUILT, TARGET, Job, Need, Network, output_of

LIMIT_MINUTES = 180
RELEASE = TARGET / "release"
DOCKER_RELEASES = ["trixie", "unstable", "unstable+containerd"]


def alone(name: str, *command: object, network: Network = Network.MACHINE_WITH_DOCKER) -> Job:
    return Job(name, [str(word) for word in command], Need.ALL_CORES, network, limit_minutes=LIMIT_MINUTES)


def scenario_files(markers: str, part: str) -> list[Job]:
    """These scenarios install systems and build releases, so they need a route to the mirrors."""
    return [
        replace(
            file,
            name=file.name.replace("scenarios", part, 1),
            need=Need.ALL_CORES,
            network=Network.MACHINE,
            limit_minutes=LIMIT_MINUTES,
        )
        for file in scenarios(markers)
    ]


def simulators(_gate: Sequence[Job]) -> list[Job]:
    simulator = ["cargo", "run", "--locked", "--profile", "sim", "-p", "goat-simulator", "--"]
    clustersim = BUILT / "clustersim"
    jobs = [
        alone("simulators/core", *simulator, "--runs", 10_000, "--demand-coverage"),
        alone("simulators/what-if", *simulator, "--what-if", "--runs", 10_000),
        alone("simulators/cluster", clustersim, "--seeds", "1..3", "--minutes", 30, "--jobs", CORES),
        alone("simulators/cluster-twice", clustersim, "--seeds", "100..103", "--minutes", 2, "--twice"),
        alone("simulators/fuzz", BUILT / "goat-fuzz", "--seconds", 3),
    ]
    return [replace(job, need=Need.REST) for job in jobs]


def faults(gate: Sequence[Job]) -> list[Job]:
    proving = BUILT / "proving"
    return [
        *(job for job in gate if job.rotation == "load"),
        alone("faults/histories", proving, "histories", "--minutes", 1, "--seed", 2),
        alone("faults/power", proving, "power", "--cycles", 10, "--seed", 1),
        alone("faults/chaos", proving, "chaos", "--minutes", 10, "--seed", 1, network=Network.TESTS),
    ]


def peers(_gate: Sequence[Job]) -> list[Job]:
    return [alone("peers/swarm", "tests/tools/docker-api", BUILT)]


def drills(gate: Sequence[Job]) -> list[Job]:
    return [job for job in gate if job.is_below("drill")]


def dockers(gate: Sequence[Job]) -> list[Job]:
    tests = [job for job in gate if job.is_below("tests/harm") or job.is_below("worker/docker")]
    tests += [drill(name) for name in drill_names() if re.match("(docker|network|registry)-", name)]
    jobs = [with_docker(release, job) for release in DOCKER_RELEASES for job in tests]
    jobs += [replace(job, name=f"docker-machine/{job.name}") for job in scenarios(OF_GATE) if job.name in WITH_TRIXIE]
    return jobs + [with_docker("unstable+upgrade", drill(name)) for name in ("docker-restart", "network-repair")]


def newest_restic(gate: Sequence[Job]) -> list[Job]:
    wrapper = "tests/tools/with-restic"
    by_name = {job.name: job for job in gate}
    tests = [by_name[f"scenarios/volumes/{file}"] for file in ("stores", "backups")]
    # The tests have no route to a mirror.
    download = alone("newest-restic/download", wrapper, "restic", "version", network=Network.MACHINE)
    return [download, *(replace(job, name=f"newest-restic/{job.name}", command=[wrapper, *job.command]) for job in tests)]


def packages(_gate: Sequence[Job]) -> list[Job]:
    in_container = ["tests/tools/package", "--programs", str(BUILT)] if os.geteuid() == 0 else ["echo", "not run: requires root"]
    return [alone("packages/container", *in_container), alone("packages/machine", "tests/tools/machine", BUILT)]


def mutations(_gate: Sequence[Job]) -> list[Job]:
    layers: dict[str, list[str]] = {}
    for line in output_of("tests/tools/mutate", "--list").splitlines():
        bug, layer = line.split()[:2]
        layers.setdefault(layer, []).append(bug)
    return [alone(f"mutations/{layer}", "tests/tools/mutate", *bugs, network=Network.MACHINE) for layer, bugs in layers.items()]


def rustdoc(_gate: Sequence[Job]) -> list[Job]:
    return [alone("rustdoc", "env", "RUSTDOCFLAGS=-D warnings", "cargo", "doc", "--workspace", "--no-deps", "--locked")]


def long_scenarios(_gate: Sequence[Job]) -> list[Job]:
    return scenario_files("full and not benchmark", "long-scenarios")


def benchmarks(_gate: Sequence[Job]) -> list[Job]:
    # A missed target (exit code 3) is shown, and fails nothing: speed depends on the machine.
    bench = ["sh", "-c", '"$0" bench || [ $? -eq 3 ]', RELEASE / "testcluster"]
    jobs = [
        alone("benchmarks/build", "testcluster/build", "release"),
        alone("benchmarks/release", "deploy/release", "--programs", RELEASE, network=Network.MACHINE),
        *(replace(job, command=["env", f"GOAT_PROGRAMS={RELEASE}", *job.command]) for job in scenario_files("benchmark", "benchmarks")),
        alone("benchmarks/bench", *bench, network=Network.TESTS),
    ]
    return [replace(job, is_report=True) for job in jobs]


# Each function gets all jobs of the gate.
PARTS: dict[str, Callable[[Sequence[Job]], list[Job]]] = {
    "simulators": simulators,
    "faults": faults,
    "peers": peers,
    "drills": drills,
    "dockers": dockers,
    "newest-restic": newest_restic,
    "packages": packages,
    "mutations": mutations,
    "rustdoc": rustdoc,
    "long-scenarios": long_scenarios,
    "benchmarks": benchmarks,
}
