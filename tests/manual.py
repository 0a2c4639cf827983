#!/usr/bin/env python3
"""Runs the commands of the README and of the tutorial as they are written.

    tests/manual.py target/debug [PAGE...]

A line of a `console` block that begins with `$ ` is a command. The lines below it must occur in its output; `...` matches any
text, and ids and numbers of managers may differ. A command must fail if and only if one of those lines begins with `error:`.
A command that only reads is repeated until a deadline, as a reader would repeat it.

Requires root and Docker. The README's cluster uses the daemon at DOCKER_HOST, and port 7777.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# The pages, and the commands that their prose asks for. `testcluster/run` is a build and this command; tests/fresh runs it.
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
        self.environment = {key: value for key, value in os.environ.items() if not key.startswith("GOAT_")}
        self.environment["GOAT_TESTCLUSTER_DIR"] = str(work / "cluster")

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


def run_step(shell: Shell, step: Step) -> str | None:
    print(f"$ {step.command}", flush=True)
    deadline = time.monotonic() + (READ_DEADLINE_S if READS.match(step.command) else 0)
    while True:
        code, output = shell.run(step.command)
        problem = find_problem(step, code, output)
        if problem is None or time.monotonic() >= deadline:
            print(output.rstrip("\n"), end="\n" if output else "", flush=True)
            return problem
        time.sleep(0.5)


def run_page(page: str, programs: Path) -> None:
    steps = read_steps((ROOT / page).read_text())
    if not any(step.expected for step in steps):
        sys.exit(f"{page} has no console block with output")
    with tempfile.TemporaryDirectory(prefix="goat-manual.") as work:
        shell = Shell(Path(work), programs)
        try:
            for step in [Step(f"target/quick/{command}") for command in PAGES[page]] + steps:
                if problem := run_step(shell, step):
                    sys.exit(f"{page}: `{step.command}`: {problem}")
        finally:
            shell.run("target/quick/testcluster down")
    print(f"{page}: {len(steps)} commands work as written")


def main() -> None:
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= PAGES.keys():
        sys.exit(f"usage: tests/manual.py PROGRAMS [{' | '.join(PAGES)}]")
    if os.geteuid() != 0 or not all(map(shutil.which, ["dockerd", "docker", "busybox", "curl"])):
        print("tests/manual.py: not run: requires root, Docker, busybox and curl")
        sys.exit(1 if "CI" in os.environ else 0)
    for page in sys.argv[2:] or PAGES:
        run_page(page, Path(sys.argv[1]).resolve())


if __name__ == "__main__":
    main()
