#!/usr/bin/env -S PYTHONPATH=tests python3
"""Makes the pictures of the README: the dashboard after two faults, and the report of a drill.

    tests/tools/pictures.py DIR     from the repository's root; DIR contains GOAT's programs
"""

import sys
from pathlib import Path

from support.browser import started_browser
from support.cluster import process_cluster
from support.dashboard import log_in_as_admin, open_report_of_drill
from support.programs import ROOT, expect, temporary_directory

PICTURES = ROOT / "docs" / "pictures"


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    programs = Path(sys.argv[1]).resolve()
    with started_browser() as browser, temporary_directory() as directory:
        with process_cluster(programs) as cluster:
            for name, replicas in [("web", 6), ("queue", 3), ("cache", 2)]:
                options = [f"--replicas={replicas}", "--cpu=1", "--memory=768m"]
                cluster.create_process_service(name, "exec sleep 9999", *options)
            cluster.kill_leader()
            cluster.testcluster("kill", "w3", "--with-tasks")
            log_in_as_admin(browser, cluster)
            browser.wait_for("#problems", "Node w3 is down")
            browser.wait_for("#totals", "11 of 11")
            browser.save_picture(PICTURES / "dashboard.png")
            browser.go("about:blank")
        open_report_of_drill(browser, programs, "leader-and-worker", directory)
        expect(browser.text("body"), "leader-and-worker", "m1", "w1", "writes")
        browser.check_console()
        browser.save_picture(PICTURES / "drill.png")


if __name__ == "__main__":
    main()
