#!/usr/bin/env python3
"""Measures the figures of the manual, and writes them into docs/benchmarks.md and the README.

    docs/generator/figures.py                                     write the pages from docs/benchmarks/*.json
    docs/generator/figures.py --check                             fail if a page differs
    docs/generator/figures.py --measure target/release [RUN...]   first repeat the runs; the machine must be idle

In a page, the lines between `<!-- figures: NAME -->` and `<!-- end -->` are generated.
"""

import argparse
import difflib
import json
import os
import platform
import re
import subprocess
import sys
import tempfile
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from generate import ROOT, table

RESULTS = ROOT / "docs" / "benchmarks"
PAGES = [ROOT / "docs" / "benchmarks.md", ROOT / "README.md"]
BLOCK = re.compile(r"(<!-- figures: (\S+) -->\n).*?(<!-- end -->)", re.DOTALL)
# The exit code of a benchmark that has run, and missed a target.
TARGET_MISSED = 3

# The arguments of testcluster for each run.
RUNS = {
    "cluster": "bench --runtime docker --seconds 5 --repeat 9 --plot docs/benchmarks",
    "worker-kill": "drill worker-kill --runtime docker --repeat 5",
    "leader-and-worker": "drill leader-and-worker --runtime docker --repeat 5",
    "slow-links": "drill slow-links --runtime process --seconds 600",
    "slow-disks": "drill slow-disks --runtime process --seconds 600",
    "load": "drill load --runtime process --seconds 600",
    "scale": "bench scale --workers 10000 --tasks 1000000 --seconds 5 --plot docs/benchmarks",
}
# Run, measure, description, and the target of the median in ms.
LOST_WORKER = [
    ("worker-kill", "replaced (keep)", "a worker and its containers: `keep` tasks", 3000),
    ("worker-kill", "replaced (stop)", "the same: `stop` tasks", 3000),
    ("leader-and-worker", "replaced (stop)", "also the leader: `stop` tasks", 4000),
]
SLOW = [
    ("slow-links", "write gap at a round trip of 300 ms", "round trips of 300 ms", 3000),
    ("slow-links", "write gap of a leadership transfer", "the same, leadership transferred", 1500),
    ("slow-links", "write gap after SIGKILL", "the same, leader killed", 3000),
    ("slow-disks", "write gap at an fsync of 200 ms", "fsyncs of 200 ms", 3000),
    ("load", "write gap", "stress-ng on all cores and the disk", 3000),
]

Result = dict[str, Any]


@dataclass(frozen=True)
class Run:
    command: str
    commit: str
    machine: str
    # The figures of a benchmark, or the measures of a drill.
    results: list[Result]

    @staticmethod
    def load(name: str) -> "Run":
        return Run(**json.loads((RESULTS / f"{name}.json").read_text()))

    def find(self, key: str, beginning: str) -> Result:
        found = next((result for result in self.results if result[key].startswith(beginning)), None)
        return found or sys.exit(f"the results of `{self.command}` lack {beginning!r}; measure it again")


def output_of(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, text=True, stdout=subprocess.PIPE, check=True).stdout.strip()


def describe_machine() -> str:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    parts = [
        f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else platform.machine()})",
        f"{memory_gib:.0f} GiB",
        output_of("findmnt", "--noheadings", "--output=FSTYPE", "--target", tempfile.gettempdir()),
        platform.freedesktop_os_release()["PRETTY_NAME"],
        "Docker " + output_of("docker", "version", "--format={{.Server.Version}}"),
    ]
    return ", ".join(parts)


def measure(programs: Path, name: str) -> None:
    """Repeats a run and stores its results. A run that fails leaves the stored ones."""
    machine = describe_machine()
    command = [str(programs / "testcluster"), *RUNS[name].split(), "--output=json"]
    ended = subprocess.run(command, cwd=ROOT, text=True, stdout=subprocess.PIPE, check=False)
    if ended.returncode not in (0, TARGET_MISSED):
        sys.exit(f"{ended.stdout}\n{name}: testcluster has exited with {ended.returncode}")
    report = json.loads(ended.stdout)
    results = report["measures"] if isinstance(report, dict) else report
    run = Run(f"testcluster {RUNS[name]}", output_of("git", "rev-parse", "--short", "HEAD"), machine, results)
    (RESULTS / f"{name}.json").write_text(json.dumps(asdict(run), indent=1, ensure_ascii=False) + "\n")


def amount(value: float, unit: str) -> str:
    decimals = 0 if value >= 100 or not unit else 1 if value >= 10 else 2
    return f"{value:.{decimals}f} {unit}".strip()


def verdict(target: str, is_met: bool) -> str:
    return target if is_met else f"**{target}: missed**"


def method(*names: str) -> str:
    """Returns the commands of some runs, with the commit and the machine of each."""
    commands: dict[tuple[str, str], list[str]] = {}
    for run in map(Run.load, names):
        commands.setdefault((run.commit, run.machine), []).append(f"`{run.command}`")
    return "\n".join(f"{' and '.join(texts)} at {commit}, on {machine}." for (commit, machine), texts in commands.items())


def benchmark(name: str) -> str:
    rows = []
    for figure in Run.load(name).results:
        baseline = figure["yardstick"]
        rows.append(
            [
                figure["what"],
                amount(figure["value"], figure["unit"]),
                f"{baseline['what']}: {amount(baseline['value'], figure['unit'])}" if baseline else "",
                f"{figure['ratio']:.2f}" if baseline else "",
                verdict(figure["target"].removesuffix(" the baseline").strip("– "), figure["is_met"]),
            ]
        )
    return f"{method(name)}\n\n{table(['what', 'measured', 'baseline, same run', 'ratio', 'target'], rows)}"


def drills(heading: str, measures: list[tuple[str, str, str, int]]) -> str:
    rows = []
    for name, measured, what, target_ms in measures:
        found = Run.load(name).find("name", measured)
        target = verdict(f"≤ {target_ms} ms", found["p50_ms"] <= target_ms)
        rows.append([what, amount(found["p50_ms"], "ms"), amount(found["max_ms"], "ms"), target])
    names = dict.fromkeys(name for name, *_ in measures)
    return f"{method(*names)}\n\n{table([heading, 'median', 'maximum', 'target'], rows)}"


def headlines() -> str:
    cluster = Run.load("cluster")

    def value(what: str) -> str:
        figure = cluster.find("what", what)
        return amount(figure["value"], figure["unit"])

    writes = "accepted control writes, 64 clients"
    etcd = cluster.find("what", writes)["yardstick"]["value"]
    worker_ms = Run.load("worker-kill").find("name", "replaced (keep)")["p50_ms"]
    rows = [
        ["leader killed, until the next accepted write (median)", value("leader killed: write gap, median")],
        ["worker killed, until its `keep` tasks run elsewhere (median)", amount(worker_ms, "ms")],
        ["container killed, until it runs again (median)", value("container killed to running again")],
        ["accepted writes of 64 clients; etcd in the same run", f"{value(writes)}; {amount(etcd, '/s')}"],
        ["memory of an idle manager", value("idle manager")],
    ]
    return table(["what", "measured"], rows)


def fill(block: re.Match[str]) -> str:
    special = {
        "lost-worker": lambda: drills("killed", LOST_WORKER),
        "slow": lambda: drills("longest write gap", SLOW),
        "headlines": headlines,
    }.get(block[2])
    return f"{block[1]}{special() if special else benchmark(block[2])}\n\n{block[3]}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--check", action="store_true", help="compare instead of writing")
    mode.add_argument("--measure", type=Path, metavar="DIR", help="repeat the runs with the programs in DIR")
    parser.add_argument("runs", nargs="*", metavar="RUN", help=f"only these runs: {', '.join(RUNS)}")
    options = parser.parse_args()
    if options.runs and (not options.measure or set(options.runs) - RUNS.keys()):
        parser.error(f"runs need --measure, and are named {', '.join(RUNS)}")
    if options.measure:
        for name in options.runs or RUNS:
            measure(options.measure.resolve(), name)
    for page in PAGES:
        present = page.read_text()
        wanted, blocks = BLOCK.subn(fill, present)
        if not blocks:
            sys.exit(f"{page.name} has no block of figures")
        if not options.check:
            page.write_text(wanted)
        elif wanted != present:
            sys.stdout.writelines(difflib.unified_diff(present.splitlines(True), wanted.splitlines(True), page.name, "generated"))
            sys.exit(f"outdated: {page.name}; run docs/generator/figures.py")


if __name__ == "__main__":
    main()
