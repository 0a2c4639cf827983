"""Runs the commands of the README and of the tutorial as they are written.

A line of a `console` block that begins with `$ ` is a command. The lines below it must occur in its output; `...` matches any
text, and ids and numbers of managers may differ. A command must fail if and only if one of those lines begins with `error:`.
A command that only reads is repeated until a deadline, as a reader would repeat it.

The README's cluster uses the daemon at DOCKER_HOST, and port 7777.
"""

import contextlib
import re
import subprocess
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from support.programs import ROOT, environment_with
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("docker", "curl")]

# The pages, and the commands that their prose asks for. `testcluster/run` is a build and this command; tests/tools/fresh runs it.
PAGES = {"README.md": ["testcluster up --detach"], "docs/tutorial.md": []}
READS = re.compile(r"goatctl \w+ (ls|ps|services) ?|curl |visit [\d.]+$")
READ_DEADLINE_S = 60
COMMAND_TIMEOUT_S = 330


@dataclass
class Step:
    command: str
    expected: list[str] = field(default_factory=list)


def read_steps(page: str) -> list[Step]:
    steps: list[Step] = []
    for block in re.findall(r"^```console\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
        for line in block.splitlines():
            if line.startswith("$ "):
                steps.append(Step(line[2:]))
            else:
                steps[-1].expected.append(line)
    return steps


def normalized(line: str) -> str:
    line = re.sub(r"\bm\d\b", "MANAGER", line)
    return " ".join(re.sub(r"^[0-9a-z]{12}\b", "ID", line).split())


def find_problem(step: Step, code: int, output: str) -> str | None:
    if (code != 0) != any(line.startswith("error:") for line in step.expected):
        return f"unexpected exit code {code}"
    lines = [normalized(line) for line in output.splitlines()]
    for expected in step.expected:
        pattern = ".*".join(re.escape(part.strip()) for part in normalized(expected).split("..."))
        if not any(re.fullmatch(pattern, line) for line in lines):
            return f"no line matches {expected!r}"
    return None


class Shell:
    """A directory that looks like a built clone, and the variables and functions that commands have defined in it."""

    def __init__(self, work: Path, programs: Path) -> None:
        self.work = work
        (work / "examples").symlink_to(ROOT / "examples")
        (work / "target").mkdir()
        (work / "target" / "quick").symlink_to(programs)
        (work / "state").touch()
        self.environment = environment_with({"GOAT_TESTCLUSTER_DIR": str(work / "cluster")})

    def run(self, command: str) -> tuple[int, str]:
        script = f". ./state\n{command}\ncode=$?\n{{ export -p; declare -f; }} >state\nexit $code"
        # A file instead of a pipe, which a detached cluster could keep open.
        with tempfile.TemporaryFile("w+") as output:
            code = subprocess.call(
                ["bash", "-c", script],
                cwd=self.work,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                timeout=COMMAND_TIMEOUT_S,
            )
            output.seek(0)
            return code, output.read()


def run_step(shell: Shell, step: Step) -> None:
    print(f"$ {step.command}", flush=True)
    attempts: list[tuple[int, str]] = []

    def works() -> bool:
        attempts.append(shell.run(step.command))
        return find_problem(step, *attempts[-1]) is None

    # The assertion below names the problem.
    with contextlib.suppress(AssertionError):
        wait_until("the command works", works, timeout=READ_DEADLINE_S if READS.match(step.command) else 0)
    code, output = attempts[-1]
    print(output.rstrip("\n"), end="\n" if output else "", flush=True)
    problem = find_problem(step, code, output)
    assert problem is None, f"`{step.command}`: {problem}"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: Path(page).stem)
def test_the_commands_work_as_written(programs: Path, directory: Path, page: str) -> None:
    steps = read_steps((ROOT / page).read_text())
    assert any(step.expected for step in steps), f"{page} has no console block with output"
    shell = Shell(directory, programs)
    try:
        for step in [Step(f"target/quick/{command}") for command in PAGES[page]] + steps:
            run_step(shell, step)
    except BaseException:
        print(shell.run("target/quick/testcluster logs")[1])
        raise
    finally:
        shell.run("target/quick/testcluster down")
