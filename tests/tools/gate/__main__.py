"""Checks, builds and runs the tests. tests/run installs what they need, starts their Docker daemon, and calls this with its arguments.

    tests/run [--sample N]              the gate, as in CI
    tests/run quick [--since COMMIT]    only what the changes since the last passed run, or since COMMIT, can affect
    tests/run quick --failed            the jobs that have failed
    tests/run NAME...                   jobs or single tests; a prefix such as scenarios/volumes selects all below it
    tests/run list                      the names of the jobs
    tests/run full [PART...] [--again]  the gate and the long tests, or parts of these; continues where it stopped on the same files
    tests/run campaign                  then also the tests with random seeds, which take a day
    tests/run chaos ...                 only chaos tests; the arguments are those of `proving chaos`, as in --minutes 180 --seed 1
"""

import argparse
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import affected
import catalogue
import full
import records
import reuse
from job import ROOT, Job, Need, Network, output_of
from records import Records
from runner import HEADER, Result, log_of, reasons, run_job, run_jobs

BUILD_LIMIT_MINUTES = 90
# The tests have no route to a mirror.
DOWNLOADS = {
    "download/docker-trixie": ["tests/tools/with-docker", "trixie", "true"],
    "download/docker-unstable": ["tests/tools/with-docker", "unstable", "true"],
    "download/compose": ["tests/tools/conda", "docker-compose", "install"],
    "download/site": ["tests/tools/site"],
}
BUILDS = {"build/echo": ["testcluster/build", "echo"], "build/workspace": [catalogue.BUILD]}


def announce(text: str) -> None:
    print(f"=== {text}", flush=True)


class Run:
    """One call of tests/run."""

    def __init__(self, is_full: bool) -> None:
        self.is_full = is_full
        self.began = time.monotonic()
        self.records = Records.load()
        self.tree = records.working_tree()
        self.results: list[Result] = []

    def record(self, result: Result) -> None:
        with records.WRITING:
            self.results.append(result)
            self.records.add(result, self.is_full)
            self.records.save()

    def prepare(self, is_checked: bool) -> None:
        """Runs the static checks and the builds. Exits at the first stage that fails."""

        def run_step(name: str, command: list[str]) -> None:
            self.record(run_job(Job(name, command, Need.ALL_CORES, Network.MACHINE, limit_minutes=BUILD_LIMIT_MINUTES)))

        reuse.copy_dependencies()
        print(HEADER, flush=True)
        run_step("download/python", ["tests/tools/python"])
        if is_checked and not self.failed():
            run_jobs(catalogue.static_checks(), self.record)
        if self.failed():
            self.finish()
        with ThreadPoolExecutor() as threads:
            downloads = [threads.submit(run_step, name, command) for name, command in DOWNLOADS.items()]
            for name, command in BUILDS.items():
                run_step(name, command)
            for download in downloads:
                download.result()
        if self.failed():
            self.finish()
        reuse.offer_dependencies()

    def run(self, jobs: Sequence[Job]) -> None:
        """Long jobs start first, so that none runs alone at the end. Jobs that need all cores are last."""

        def rank(job: Job) -> tuple[bool, float]:
            return job.need is Need.ALL_CORES, -self.records.wall_s.get(job.name, len(job.tests))

        run_jobs(sorted(jobs, key=rank), self.record)

    def failed(self) -> list[str]:
        return [result.name for result in self.results if not result.has_passed]

    def finish(self) -> None:
        self.records.save()
        minutes, seconds = divmod(round(time.monotonic() - self.began), 60)
        processor_s = sum(result.processor_s for result in self.results)
        announce(f"{minutes}:{seconds:02} of wall time, {processor_s:.0f} s of processor time")
        for result in self.results:
            if result.wall_s / 60 > result.limit_minutes / 2:
                print(f"slow: {result.name} took {result.wall_s / 60:.0f} of its {result.limit_minutes} minutes")
        for name in self.failed():
            print(f"failed: {name}  ({log_of(name)})")
            for line in reasons(log_of(name).read_text(errors="replace")):
                print(f"    {line}")
        if self.failed():
            print("to repeat the failed jobs: tests/run quick --failed")
        print(f"jobs: {len(self.results) - len(self.failed())} passed, {len(self.failed())} failed")
        sys.exit(1 if self.failed() else 0)


def sampled(jobs: Sequence[Job], sample: int) -> list[Job]:
    kept = catalogue.sample_of(jobs, sample)
    announce(f"sample {sample} (tests/run --sample {sample}): {', '.join(job.name for job in kept if job.rotation)}")
    return kept


def sample_of_commit() -> int:
    return int(output_of("git", "rev-list", "--count", "HEAD"))


def run_gate(run: Run, jobs: Sequence[Job], sample: int | None) -> None:
    # A gate that has failed is repeated with its sample, also after the commit of a fix.
    if sample is None:
        sample = run.records.unfinished_sample
    if sample is None:
        sample = sample_of_commit()
    run.records.unfinished_sample = sample
    run.run(sampled(jobs, sample))
    if not run.failed():
        run.records.unfinished_sample = None
        run.records.passed_tree = run.tree


def changed_files(run: Run, since: str | None) -> list[str]:
    """Without a passed run whose tree git still has, the changes are those that the upstream branch lacks."""
    for base in [since] if since else [run.records.passed_tree, "@{upstream}", "HEAD"]:
        if base and subprocess.run(["git", "cat-file", "-e", base], cwd=ROOT, capture_output=True, check=False).returncode == 0:
            return output_of("git", "diff", "--name-only", "--no-renames", "-z", base, run.tree).split("\0")[:-1]
    raise SystemExit(f"--since {since}: git has no such commit")


def run_quick(run: Run, jobs: Sequence[Job], changed: Sequence[str], is_since_last_pass: bool) -> None:
    chosen = affected.affected_jobs(changed, jobs, affected.crates())
    announce(f"changed files: {len(changed)}; jobs for them: {len(chosen)}; the gate has the other clusters")
    run.run(chosen)
    if is_since_last_pass and not run.failed():
        run.records.passed_tree = run.tree


def all_jobs(gate: Sequence[Job]) -> list[Job]:
    return list({job.name: job for job in [*gate, *(job for part in full.PARTS.values() for job in part(gate))]}.values())


def named(name: str, gate: Sequence[Job]) -> list[Job]:
    def among(jobs: Sequence[Job]) -> list[Job]:
        return [selected for job in jobs if (selected := job.selected_by(name))]

    return among([*catalogue.static_checks(), *gate]) or among(all_jobs(gate))


def run_named(run: Run, gate: Sequence[Job], names: Sequence[str]) -> None:
    selections = {name: named(name, gate) for name in names}
    if unknown := [name for name, jobs in selections.items() if not jobs]:
        raise SystemExit(f"no job or test has the name {', '.join(unknown)}; `tests/run list` shows the jobs")
    run_jobs(list({job.name: job for jobs in selections.values() for job in jobs}.values()), run.record)


def run_failed(run: Run, gate: Sequence[Job]) -> None:
    # A job may have been renamed since it failed.
    run.records.failed = [name for name in run.records.failed if named(name, gate)]
    announce(f"jobs that have failed: {len(run.records.failed)}")
    run_named(run, gate, list(run.records.failed))


def run_full(run: Run, gate: Sequence[Job], parts: Sequence[str]) -> None:
    """A job that fails does not end the run. The next run on the same files has only the jobs that have not passed."""
    for part in parts or ["gate", *full.PARTS]:
        jobs = sampled(gate, sample_of_commit()) if part == "gate" else full.PARTS[part](gate)
        left = [job for job in jobs if job.name not in run.records.full_passed and job.name not in run.failed()]
        announce(f"{part}: {len(left)} of {len(jobs)} jobs are left")
        if part == "gate":
            run.run(left)
        else:
            run_jobs(left, run.record)


def parse_arguments() -> argparse.Namespace:
    usage = "\n" + str(__doc__).partition("\n\n")[2] + f"\nThe parts of `full` are: {' '.join(full.PARTS)}"
    parser = argparse.ArgumentParser(prog="tests/run", usage=usage, allow_abbrev=False)
    parser.add_argument("words", nargs="*", help=argparse.SUPPRESS)
    parser.add_argument("--sample", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--since", help=argparse.SUPPRESS)
    parser.add_argument("--failed", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--again", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    if not options.words:
        options.mode = "gate"
    elif options.words[0] in ("quick", "list", "full"):
        options.mode = options.words.pop(0)
    else:
        options.mode = "names"
    for option, mode in {"sample": "gate", "since": "quick", "failed": "quick", "again": "full"}.items():
        if getattr(options, option) != parser.get_default(option) and options.mode != mode:
            parser.error(f"--{option} is only for {'the gate' if mode == 'gate' else mode}")
    if options.failed and options.since:
        parser.error("--failed and --since exclude each other")
    allowed = {"names": options.words, "full": full.PARTS}.get(options.mode, [])
    if unknown := [word for word in options.words if word not in allowed]:
        parser.error(f"{options.mode} does not take {unknown[0]}")
    return options


def main() -> None:
    options = parse_arguments()
    run = Run(is_full=options.mode == "full")
    changed = changed_files(run, options.since) if options.mode == "quick" else []
    if options.again:
        run.records.full_tree = None
    if run.is_full:
        run.records.begin_full(run.tree)
    run.prepare(is_checked=options.mode not in ("names", "list"))
    gate = catalogue.gate_jobs()
    if unknown := affected.unknown_names(gate):
        raise SystemExit(f"tests/tools/gate/affected.py names jobs that do not exist: {', '.join(unknown)}")
    if options.mode == "list":
        print(*(job.name for job in [*catalogue.static_checks(), *all_jobs(gate)]), sep="\n")
        return
    if options.mode == "gate":
        run_gate(run, gate, options.sample)
    elif options.mode == "full":
        run_full(run, gate, options.words)
    elif options.mode == "names":
        run_named(run, gate, options.words)
    elif options.failed:
        run_failed(run, gate)
    else:
        run_quick(run, gate, changed, is_since_last_pass=not options.since)
    run.finish()


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
