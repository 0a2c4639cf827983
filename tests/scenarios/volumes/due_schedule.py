"""A schedule that comes due between the empty start of a database and the load of its dump saves and deletes nothing."""

import time
from pathlib import Path

import pytest
from support.cluster import docker_cluster
from support.programs import expect
from support.restic import PASSWORD, restic
from support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.docker, pytest.mark.requires("restic")]

# The time in which the leader would have started a backup that is due.
START_SECONDS = 15


def test_a_schedule_that_comes_due_in_a_recovery_keeps_the_good_backup(programs: Path, directory: Path) -> None:
    store = directory / "store"
    with docker_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        cluster.create_container_service("db", "[ -e /data/db ] || echo none >/data/db", "--mount", "data:/data")
        read = ["exec", "db.1", "cat", "/data/db"]
        wait_until("db has started", lambda: cluster.goatctl(*read))
        (cluster.files("data") / "db").write_text("rows")
        options = ["--store", store, "--password-secret", "password", "--dump", "cat /data/db", "--keep-daily", 7]
        cluster.goatctl("volume", "backup", "data", *options, "--monitor", "0")
        (good,) = cluster.read("volume", "backups", "data")
        home = cluster.node_of("data")
        cluster.testcluster("kill", home, "--with-tasks")
        wait_until("the node is down", lambda: cluster.read("node", "inspect", home)["state"] == "down")

        wait_until("the next minute is too far for a backup of the lost copy", lambda: 5 < time.time() % 60 < 40)
        cluster.goatctl("volume", "backup", "data", "--schedule", "* * * * *")
        cluster.goatctl("volume", "rm", "data", "--forget")
        wait_until("db has started empty", lambda: cluster.goatctl(*read) == "none\n")
        due = (time.time() // 60 + 1) * 60
        wait_until("the schedule has come due", lambda: time.time() > due + START_SECONDS and not cluster.active_transfers())
        assert [row["id"] for row in cluster.read("volume", "backups", "data")] == [good["id"]]
        expect(cluster.goatctl("status"), "as after an empty start")

        cluster.goatctl("volume", "restore", "data", "--force", "--load", "sh -c 'cat >/data/db'", "--monitor", "0")
        assert cluster.goatctl(*read) == "rows"
        wait_until("the schedule saves again", lambda: any(row["id"] != good["id"] for row in cluster.read("volume", "backups", "data")))
        wait_until("the backup has ended", lambda: not cluster.active_transfers())
        assert restic(store, "--no-lock", "dump", "latest", "dump") == "rows"
