"""Tests of the gate's own decisions: a gate that selects or judges wrongly would hide every other fault."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import affected
import catalogue
import cores
import pytest
import reuse
import runner
from job import ROOT, Job, Need
from records import Records

GRAPH = {
    "core": affected.Crate(frozenset(), frozenset()),
    "proto": affected.Crate(frozenset({"core"}), frozenset()),
    "ctl": affected.Crate(frozenset({"proto"}), frozenset()),
    "worker": affected.Crate(frozenset({"proto", "worker/proxy"}), frozenset({"tests"})),
    "worker/proxy": affected.Crate(frozenset(), frozenset()),
    "tests": affected.Crate(frozenset(), frozenset()),
}
JOBS = [
    Job("core/core", [], crate="core", sources=("core/tests/core/main.rs",)),
    Job("ctl/ctl", [], crate="ctl", sources=("core/tests/core/full_spec.json",)),
    Job("worker/session", [], crate="worker"),
    Job("proxy/goat_proxy", [], crate="worker/proxy"),
    Job("tests/e2e::user_workflows", [], crate="tests"),
    Job("tests/harm::volumes::one_writer", [], crate="tests"),
    Job("scenarios/routes/protocols", [], sources=("tests/scenarios/routes/",)),
]
SMOKE = "tests/e2e::user_workflows"


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("ctl/src/output.rs", ["ctl/ctl", SMOKE]),
        ("ctl/src/cmd/volume.rs", ["ctl/ctl", SMOKE, "tests/harm::volumes::one_writer"]),
        ("core/src/plan.rs", ["core/core", "ctl/ctl", "worker/session", SMOKE]),
        ("worker/proxy/src/lib.rs", ["worker/session", "proxy/goat_proxy", SMOKE, "scenarios/routes/protocols"]),
        ("core/tests/core/main.rs", ["core/core"]),
        ("core/tests/core/full_spec.json", ["ctl/ctl"]),
        ("tests/src/wait.rs", ["worker/session", SMOKE]),
        ("tests/scenarios/routes/backends.py", ["scenarios/routes/protocols"]),
        ("docs/gaps.md", []),
    ],
)
def test_quick_runs_the_jobs_that_a_file_can_affect(path: str, expected: list[str]) -> None:
    assert [job.name for job in affected.affected_jobs([path], JOBS, GRAPH)] == expected


def test_a_sample_repeats_and_consecutive_samples_leave_out_no_job() -> None:
    jobs = [Job(f"{rotation}/{number}", [], rotation=rotation) for rotation in catalogue.ROTATIONS for number in range(7)]
    jobs.append(Job("always", []))
    samples = [[job.name for job in catalogue.sample_of(jobs, sample)] for sample in range(100, 107)]
    assert all(len(names) == sum(catalogue.ROTATIONS.values()) + 1 and "always" in names for names in samples)
    assert {name for names in samples for name in names} == {job.name for job in jobs}
    assert [job.name for job in catalogue.sample_of(jobs, 100)] == samples[0]


@pytest.mark.parametrize(("program", "jobs"), [("core/core", 1), ("worker/docker", 2), ("tests/e2e", 3)])
def test_each_test_of_a_split_program_is_in_one_job(program: str, jobs: int) -> None:
    tests = ["a::first", "a::second", "user_workflows::first", "user_workflows::second"]
    parts = catalogue.split(Job(program, [], tests={test: test for test in tests}))
    assert len(parts) == jobs
    assert sorted(test for part in parts for test in part.tests) == tests


def test_a_name_selects_jobs_or_one_test() -> None:
    job = Job("core/core", ["program"], tests={"jobs::first": "1", "jobs::second": "2"}, is_whole_program=True)
    assert job.selected_by("core") is job and job.arguments() == ["program"]
    for name in ("second", "jobs::second", "core/core::jobs::second"):
        selected = job.selected_by(name)
        assert selected and (selected.name, selected.arguments()) == ("core/core::jobs::second", ["program", "2"])
    assert job.selected_by("cor") is None


@pytest.mark.parametrize("output", ["not run: requires root", "tool: not run: requires root", "a/b.py .snot run: requires root"])
def test_a_test_that_did_not_run_fails_only_in_ci(output: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("GOAT_TESTS_MUST_RUN", raising=False)
    assert runner.judge(0, output) == (True, ["not run: requires root"])
    assert runner.judge(1, "") == (False, [])
    monkeypatch.setenv("GOAT_TESTS_MUST_RUN", "1")
    assert runner.judge(0, output) == (False, ["not run: requires root"])


def test_the_reason_of_a_failure_is_found_among_the_logs_of_its_cluster() -> None:
    logs = "INFO a line\n" * 100
    assert runner.reasons(f"{logs}thread 'a' panicked at a.rs:1:\nwrong\n\n{logs}") == ["thread 'a' panicked at a.rs:1:", "wrong"]
    assert runner.reasons(f"{logs}E   assert 1 == 2\n{logs}") == ["E   assert 1 == 2"]
    assert runner.reasons(f"{logs}timeout: sending signal TERM")[-1] == "timeout: sending signal TERM"


def test_the_reason_of_a_failed_command_has_the_end_of_its_output() -> None:
    logs = "INFO a line\n" * 100
    panic = f"thread 'a' panicked at a.rs:1:\nassertion `left == right` failed: drill: \n{logs}\nFAIL an election\n  left: 1\n right: 0\n"
    found = runner.reasons(f"{logs}{panic}{logs}")
    assert found[0] == "thread 'a' panicked at a.rs:1:"
    assert found[-3:] == ["FAIL an election", "  left: 1", " right: 0"]


def test_full_resumes_only_on_the_same_files_and_repeats_what_did_not_pass(tmp_path: Path) -> None:
    records = Records()
    records.begin_full("one")
    records.add(runner.Result("passed", True, True, 1, 1), is_of_full=True)
    records.add(runner.Result("failed", False, True, 1, 1), is_of_full=True)
    records.add(runner.Result("not run", True, False, 1, 1), is_of_full=True)
    records.save(tmp_path / "file")
    records = Records.load(tmp_path / "file")
    records.begin_full("one")
    assert (records.full_passed, records.failed) == (["passed"], ["failed"])
    records.begin_full("two")
    records.add(runner.Result("failed", True, True, 1, 1), is_of_full=False)
    assert (records.full_passed, records.failed) == ([], [])


def test_a_job_that_needs_all_cores_leaves_none(tmp_path: Path) -> None:
    with contextlib.ExitStack() as other:
        with cores.reserve(Need.ALL_CORES, tmp_path):
            assert not any(cores.try_lock(tmp_path / str(half), other) for half in range(2 * cores.CORES))
        with cores.reserve(Need.ONE_CORE, tmp_path):
            assert sum(cores.try_lock(tmp_path / str(half), other) for half in range(2 * cores.CORES)) == 2 * cores.CORES - 2


def test_the_time_of_a_detached_process_is_counted(tmp_path: Path) -> None:
    spin = "import time\nwhile time.process_time() < 0.5: pass"
    # The inner shell ends at once, and leaves an orphan. `tail` waits until that has been reaped, however busy the machine is.
    script = 'orphan=$("$0" -c "$1" >/dev/null & echo $!); tail --pid="$orphan" -s 0.1 -f /dev/null; exit 3'
    command = [sys.executable, str(Path(__file__).with_name("measure.py")), str(tmp_path / "time")]
    assert subprocess.call([*command, "sh", "-c", script, sys.executable, spin]) == 3
    assert float((tmp_path / "time").read_text()) >= 0.5


def test_a_computation_yields_to_other_sessions_and_ends_with_the_run(tmp_path: Path) -> None:
    job = Job("computation", ["sh", "-c", "nice; cat /proc/self/autogroup || echo none; exec sleep 600"], Need.REST)
    command, environment = runner.launch(job, str(tmp_path / "time"))
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True, start_new_session=True) as process:
        assert process.stdout
        niceness, group = process.stdout.readline(), process.stdout.readline()
        os.killpg(process.pid, signal.SIGTERM)
        assert process.stdout.read() == ""
    assert niceness == "19\n"
    assert group == "none\n" or group.endswith(" nice 19\n")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["kill", "ctrl-c"])
def test_a_signal_ends_the_jobs_before_the_run(number: int) -> None:
    job = "import time\ntry: print('began', flush=True); time.sleep(60)\nexcept KeyboardInterrupt: print('job')"
    gate = ["bash", "-c", 'trap "echo gate" INT; "$@"; :', "gate", sys.executable, "-c", job]
    script = 'set -e; . tests/tools/interruptible.sh; trap "echo run" EXIT; interruptible "$@"'
    command = ["env", "--default-signal=INT", "bash", "-c", script, "run", *gate]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, start_new_session=True) as process:
        assert process.stdout and process.stdout.readline() == "began\n"
        os.kill(process.pid if number == signal.SIGTERM else -process.pid, number)
        assert process.stdout.read().split() == ["job", "gate", "run"]
    assert process.returncode == 128 + number


def test_a_run_has_the_exit_code_of_its_gate() -> None:
    assert subprocess.call(["bash", "-c", ". tests/tools/interruptible.sh; interruptible sh -c 'exit 3'"], cwd=ROOT) == 3


def test_only_the_crates_of_others_are_copied_from_another_clone(tmp_path: Path) -> None:
    for path in ["build/tokio-util/a1/out", "build/tokio-util/a2/fingerprint", "build/goat-core/b2/out", "incremental/tokio-util"]:
        (tmp_path / path).mkdir(parents=True)
    assert reuse.foreign_entries(tmp_path, {"tokio-util", "tokio"}) == [Path("build/tokio-util")]
