#!/usr/bin/env python3
"""Makes the pictures of the README: the dashboard after two faults, and the report of a drill.

    tests/team/pictures.py DIR     DIR contains GOAT's programs
"""

import sys
import tempfile
from pathlib import Path

from browser import started_browser

# isort: split
from dashboard import Scene, draw_drill
from data_cluster import started_cluster

PICTURES = Path(__file__).resolve().parents[2] / "docs" / "pictures"


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    built = Path(sys.argv[1])
    with started_browser() as browser, tempfile.TemporaryDirectory(prefix="goat-report-") as directory:
        with started_cluster(built, "--runtime", "process") as cluster:
            scene = Scene(cluster, browser, None)
            cluster.wait_until_ready()
            for name, replicas in [("web", 6), ("queue", 3), ("cache", 2)]:
                scene.create(name, "exec sleep 9999", f"--replicas={replicas}", "--cpu=1", "--memory=768m")
            cluster.kill_leader()
            cluster.testcluster("kill", "w3", "--with-tasks")
            scene.log_in()
            browser.wait_for("#problems", "Node w3 is down")
            browser.wait_for("#totals", "11 of 11")
            browser.save_picture(PICTURES / "dashboard.png")
            browser.go("about:blank")
        draw_drill(built, browser, "leader-and-worker", Path(directory))
        browser.save_picture(PICTURES / "drill.png")


if __name__ == "__main__":
    main()
