"""The official images of databases run their init scripts only once. Neither a transfer nor a health check cuts them off."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import WORKERS, Cluster, docker_cluster
from support.programs import expect, libraries_of
from support.projects import Project, service
from support.restic import PASSWORD
from support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.docker, pytest.mark.requires("restic")]

# It has the marks by which the agent knows the official script.
ENTRYPOINT = """#!/usr/bin/bash
docker_temp_server_start() { touch /data/begun; }
if [ ! -e /data/begun ]; then
    docker_temp_server_start
    until [ -e /data/may-end ]; do sleep 0.1; done
    touch /data/rows
fi
exec "$@"
"""


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with docker_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        script = cluster.root / "docker-entrypoint.sh"
        script.write_text(ENTRYPOINT)
        script.chmod(0o755)
        shell = [Path("/usr/bin/bash")]
        cluster.add_image("db:1", [*shell, *libraries_of(shell), script])
        yield cluster


@pytest.mark.parametrize("kind", ["move", "backup"])
def test_a_transfer_waits_for_the_init_scripts(shared_cluster: Cluster, directory: Path, kind: str) -> None:
    cluster = shared_cluster.reset()
    options = ["--monitor", "0", "--no-resolve-image", "--pull", "never", "--stop-grace", "0s", "--mount", "data:/data"]
    cluster.goatctl("service", "create", "--name", "db", *options, "db:1", "--", cluster.root / "docker-entrypoint.sh", "sleep", "600")
    wait_until("the scripts run", (cluster.files("data") / "begun").exists)
    target = next(worker for worker in WORKERS if worker != cluster.node_of("data"))
    how = ["--to", target] if kind == "move" else ["--stop", "--store", str(directory / "store"), "--password-secret", "password"]
    log = directory / "transfer.log"
    with cluster.in_background("volume", kind, "data", *how, "--monitor", "0", log=log) as transfer:
        wait_until("the transfer waits or has ended", lambda: "still initializes" in log.read_text() or transfer.poll() is not None)
        (cluster.files("data") / "may-end").touch()
        assert transfer.wait(120) == 0, log.read_text()
    assert (cluster.files("data") / "rows").exists()


def test_a_health_check_does_not_cut_the_init_scripts_off(shared_cluster: Cluster) -> None:
    cluster = shared_cluster.reset()
    options = ["--detach", "--no-resolve-image", "--pull", "never", "--stop-grace", "0s", "--mount", "data:/data"]
    options += ["--health-cmd", "echo >>/data/probes; test -e /data/rows", "--health-interval", "300ms", "--health-retries", "2"]
    cluster.goatctl("service", "create", "--name", "db", *options, "db:1", "--", cluster.root / "docker-entrypoint.sh", "sleep", "600")
    wait_until("many probes have failed", lambda: len((cluster.files("data") / "probes").read_text()) > 12)
    (cluster.files("data") / "may-end").touch()
    assert [task["state"] for task in cluster.read("service", "ps", "db")] in (["starting"], ["running"])
    wait_until("the database is healthy", lambda: cluster.running("db"))


def test_apply_names_the_scripts_that_a_failed_task_may_have_skipped(shared_cluster: Cluster, directory: Path) -> None:
    project = Project(shared_cluster.reset(), directory / "shop", "shop")
    script = "[ -e /data/begun ] || { touch /data/begun; echo running /docker-entrypoint-initdb.d/dump.sql; seq 5000; exit 3; }; exec sleep 600"
    db = service("data:/data", script=script, image="db:1", stop_grace_period="0s")
    db["healthcheck"] = {"test": ["CMD", "pidof", "sleep"], "interval": "1s"}
    web = service(script="exit 1", image="db:1", restart="no", depends_on={"db": {"condition": "service_healthy"}})
    web["healthcheck"] = {"test": ["CMD", "false"]}
    warning = "a task of shop-db has failed in the scripts of /docker-entrypoint-initdb.d/"
    project.write({"db": db, "web": web}, volumes={"data": {}})
    expect(project.refusal(), warning)
    project.write({"db": db}, volumes={"data": {}})
    expect(project.apply("--prune"), warning)
