"""Starts dashboards, and opens the report of a drill."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from support.browser import Browser
from support.cluster import Cluster
from support.programs import run
from support.waiting import wait_for_line


def log_in_as_admin(browser: Browser, cluster: Cluster) -> None:
    """Opens the test cluster's own dashboard, which has buttons for faults."""
    browser.log_in(cluster.testcluster("ui").strip())


@contextlib.contextmanager
def dashboard_of(cluster: Cluster, client: str) -> Iterator[str]:
    """Runs `goatctl ui` as a client that `Cluster.issue_client` has made, and returns its link."""
    log = cluster.root / f"{client}-ui.log"
    log.unlink(missing_ok=True)
    with cluster.in_background(*cluster.as_client(client), "ui", log=log):
        yield wait_for_line(log, r"(http://\S+)\n")


def open_report_of_drill(browser: Browser, programs: Path, drill: str, directory: Path) -> None:
    report = directory / "drill.html"
    run(programs / "testcluster", "drill", drill, "--runtime=process", "--report", report, timeout=600)
    browser.go(report.as_uri())
