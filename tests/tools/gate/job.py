"""A job: one command of a run, with what it needs of the machine."""

import enum
import os
import subprocess
from dataclasses import dataclass, field, replace
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
BUILT = TARGET / "debug"
# The Python that has the linters and pytest.
PYTHON = str(TARGET / "python/bin/python")


class Need(enum.Enum):
    """The processor time that a job gets."""

    # What other jobs leave: for computations without deadlines, which run at the lowest priority.
    REST = enum.auto()
    # A cluster that mostly waits.
    HALF_CORE = enum.auto()
    ONE_CORE = enum.auto()
    # A cluster under load, a benchmark or a build.
    ALL_CORES = enum.auto()


class Network(enum.Enum):
    # The namespace of the tests' Docker daemon, which has no way out.
    TESTS = enum.auto()
    # For jobs that download. They do not see the tests' Docker daemon.
    MACHINE = enum.auto()
    # For jobs that download, and use the daemon through its socket.
    MACHINE_WITH_DOCKER = enum.auto()


@dataclass(frozen=True)
class Job:
    name: str
    command: list[str]
    need: Need = Need.HALF_CORE
    network: Network = Network.TESTS
    directory: Path = ROOT
    limit_minutes: int = 20
    # Whether the output is shown also if the job passes, since it has figures.
    is_report: bool = False
    # The name of the list of which a gate runs only a sample.
    rotation: str | None = None
    # The tests of the job by their names, each with the argument that selects it.
    tests: dict[str, str] = field(default_factory=dict)
    # Whether the command runs all of `tests`, and no others, without their arguments.
    is_whole_program: bool = False
    # The crate of a test program of cargo.
    crate: str | None = None
    # The files and directories that the job itself consists of, relative to the root.
    sources: tuple[str, ...] = ()

    def arguments(self) -> list[str]:
        return self.command if self.is_whole_program else [*self.command, *self.tests.values()]

    def is_below(self, name: str) -> bool:
        return self.name == name or self.name.startswith((f"{name}/", f"{name}::"))

    def selected_by(self, name: str) -> "Job | None":
        """Returns this job if `name` is its own, its rotation's or a prefix; a job of one test if `name` is that test's."""
        if name == self.rotation or self.is_below(name):
            return self
        for test, argument in self.tests.items():
            # The name of a part of a program, as in `tests/e2e::user_workflows`, is no part of its tests' names.
            full_name = f"{self.name.partition('::')[0]}::{test}"
            if name in (test, test.rpartition("::")[2], full_name):
                if len(self.tests) == 1:
                    return self
                return replace(self, name=full_name, tests={test: argument}, is_whole_program=False)
        return None


def output_of(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, text=True, stdout=subprocess.PIPE, check=True).stdout
