"""The fixtures of all scenarios, the check of their requirements, and the logs of their clusters after a failure."""

import os
import shutil
import signal
import subprocess
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

pytest.register_assert_rewrite("support")

from support.cluster import Cluster
from support.programs import ROOT, ProgramError, temporary_directory

NEEDS_OF_DOCKER = ["root", "dockerd", "busybox"]


@pytest.fixture(scope="session")
def programs() -> Path:
    """The directory of GOAT's programs."""
    return Path(os.environ.get("GOAT_PROGRAMS", ROOT / "target/debug")).resolve()


@pytest.fixture
def directory() -> Iterator[Path]:
    """An empty directory for one scenario."""
    with temporary_directory() as path:
        yield path


@pytest.fixture(scope="session")
def seed(pytestconfig: pytest.Config) -> int:
    return int(pytestconfig.getoption("seed"))


@pytest.fixture(scope="session")
def pictures(pytestconfig: pytest.Config) -> Path | None:
    directory: Path | None = pytestconfig.getoption("pictures")
    return directory


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--seed", type=int, default=1, help="the first seed of random scenarios")
    parser.addoption("--pictures", type=Path, help="a directory that gets screenshots of the dashboard's pages")
    parser.addoption("--releases", default="bookworm,trixie", help="the Debian releases that machines run in turn")
    parser.addoption("--requests", type=int, default=100_000, help="the least number of requests of a drill on machines")


def pytest_configure() -> None:
    # A time limit then ends the clusters, as Ctrl-C does.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def is_available(need: str) -> bool:
    return os.geteuid() == 0 if need == "root" else shutil.which(need) is not None


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    needs = [str(need) for marker in item.iter_markers("requires") for need in marker.args]
    if item.get_closest_marker("docker"):
        needs = NEEDS_OF_DOCKER + needs
    if missing := [need for need in needs if not is_available(need)]:
        pytest.skip(f"requires {', '.join(missing)}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the logs of each cluster among a scenario's fixtures to the report of its failure."""
    report = yield
    if report.failed and report.when != "teardown" and isinstance(item, pytest.Function):
        for cluster in {value for value in item.funcargs.values() if isinstance(value, Cluster)}:
            try:
                report.sections.append(("logs of the cluster", cluster.logs()))
            except (ProgramError, subprocess.TimeoutExpired) as error:
                report.sections.append(("no logs of the cluster", str(error)))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the lines by which the gate recognises scenarios that have not run."""
    reasons = {report.longrepr[2].removeprefix("Skipped: ") for report in terminalreporter.stats.get("skipped", [])}
    for reason in sorted(reasons):
        terminalreporter.write_line(f"not run: {reason}")
