"""Today's programs open the data that released programs wrote, and print what the released goatctl printed."""

from pathlib import Path

import pytest
from support.mixed_cluster import mixed_cluster
from support.printed import compare
from support.releases import RELEASED_FIXTURES, Fixture
from support.waiting import wait_until

pytestmark = pytest.mark.parametrize("fixture", RELEASED_FIXTURES, ids=lambda fixture: fixture.name)


def test_the_directories_of_a_release_open_with_their_contents(programs: Path, fixture: Fixture) -> None:
    with mixed_cluster(programs, fixture.subnet) as cluster:
        printed = cluster.unpack(fixture)
        for name in ("m1", "m2"):
            cluster.run_program(f"goat-manager check --data-dir {name}")
            cluster.start(name)
        cluster.renew_context(printed["made_at"])
        cluster.wait_for_managers()
        compare(cluster, printed["outputs"])

        cluster.goatctl("cluster", "upgrade")
        compare(cluster, printed["outputs"])

        # The worker's tasks have ended with the machine that wrote the fixture.
        cluster.start("w1")
        old_tasks = {task["id"] for task in printed["outputs"]["task ls --all"]}

        def running(service: str) -> set[str]:
            return set(cluster.goatctl("task", "ls", "-q", "--state", "running", "--service", service).split()) - old_tasks

        wait_until("the worker runs new tasks", lambda: len(running("web")) == 2 and running("single"))
        assert [node["id"] for node in cluster.read("node", "ls")] == [node["id"] for node in printed["outputs"]["node ls"]]


def test_the_backup_of_a_release_opens_with_its_contents(programs: Path, fixture: Fixture) -> None:
    with mixed_cluster(programs, fixture.subnet) as cluster:
        printed = cluster.unpack(fixture)
        if audit := printed["outputs"].get("audit --tail 1000"):
            # The backup need not contain the entry about itself.
            assert audit.pop()["action"] == "operator snapshot save"
        (cluster.root / "m1").rename(cluster.root / "lost")
        cluster.restore()
        cluster.renew_context(printed["made_at"])
        cluster.wait_for_managers()
        compare(cluster, printed["outputs"])
