"""Of several copies of a volume, tasks get the one that was used last, also if the managers have lost that knowledge."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import WORKERS, Cluster
from support.programs import expect, run
from support.projects import Project, project_cluster, service
from support.restic import PASSWORD
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic")]

EARLIER_CLUSTER = {"io.goat.cluster": "000000000001", "io.goat.node": "000000000002"}


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    """The shared cluster, with a service `db` on a volume `data`."""
    shared_cluster.reset().create_container_service("db", ":", "--mount", "data:/data")
    (shared_cluster.files("data") / "db").write_text("old")
    return shared_cluster


def move_and_write(cluster: Cluster) -> str:
    """Returns the target."""
    target = next(worker for worker in WORKERS if worker != cluster.node_of("data"))
    cluster.goatctl("volume", "move", "data", "--to", target, "--monitor", "0")
    (cluster.files("data") / "db").write_text("new")
    return target


def recover(cluster: Cluster, snapshot: Path) -> None:
    cluster.testcluster("kill", "m1")
    shutil.rmtree(cluster.directory / "m1")
    place = ["--data-dir", cluster.directory / "m1", "--name", "m1", "--advertise", cluster.environment["GOAT_ADDR"]]
    run(cluster.programs / "goat-manager", "init", "--from-snapshot", snapshot, *place)
    cluster.testcluster("start", "m1")
    wait_until("the recovery has ended", lambda: "restored from a snapshot" not in cluster.goatctl("status"))


def rows(cluster: Cluster) -> str:
    cluster.goatctl("service", "scale", "db", 1, "--monitor", "0")
    return cluster.goatctl("exec", "db.1", "cat", "/data/db")


def back_up(cluster: Cluster, directory: Path) -> None:
    store = ["--store", directory / "store", "--password-secret", "password"]
    cluster.goatctl("volume", "backup", "data", "--pause", "--keep-last", 1, "--monitor", "0", *store)


def has_copy(cluster: Cluster, worker: str) -> bool:
    return any(row["node"] == worker for row in cluster.read("volume", "ls"))


def test_recovered_managers_find_a_move_of_a_service_that_they_do_not_know(cluster: Cluster, directory: Path) -> None:
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    cluster.remove_services()
    cluster.create_container_service("renamed", ":", "--mount", "data:/data")
    move_and_write(cluster)
    recover(cluster, directory / "snapshot")
    assert rows(cluster) == "new"


def test_managers_are_recovered_while_a_service_mounts_its_volume_twice(cluster: Cluster, directory: Path) -> None:
    cluster.goatctl("service", "update", "db", "--mount-add", "data:/again", "--monitor", "0")
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    recover(cluster, directory / "snapshot")
    assert rows(cluster) == "old"


def test_recovered_managers_find_a_move_back_to_an_earlier_copy(cluster: Cluster, directory: Path) -> None:
    first = cluster.node_of("data")
    move_and_write(cluster)
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    cluster.goatctl("volume", "move", "data", "--to", first, "--force", "--monitor", "0")
    (cluster.files("data") / "db").write_text("newest")
    recover(cluster, directory / "snapshot")
    assert [row["node"] for row in cluster.read("volume", "ls") if not row["spare"]] == [first]
    cluster.goatctl("service", "scale", "db", 0)
    assert rows(cluster) == "newest"


def test_a_volume_that_was_used_after_the_snapshot_is_named_and_not_pruned(cluster: Cluster, directory: Path) -> None:
    earlier = ["--mount", "older:/older", "--mount", "again:/again"]
    cluster.create_container_service("trial", ":", *earlier)
    cluster.goatctl("service", "update", "trial", "--mount-rm", "/again", "--replicas", "0")
    wait_until("the task has ended", lambda: not cluster.running("trial"))
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    cluster.remove_services()
    cluster.goatctl("volume", "rm", "again", "--force")
    cluster.create_container_service("db", ":", "--mount", "later:/data", *earlier)
    (cluster.files("later") / "db").write_text("new")
    recover(cluster, directory / "snapshot")
    assert rows(cluster) == "old"
    cluster.goatctl("service", "rm", "trial")
    wait_until("status names the volumes", lambda: cluster.goatctl("status").count("no service mounts the volume") == 3)
    cluster.create_container_service("reader", ":", "--mount", "later:/data:ro")
    cluster.remove_services()
    kept = cluster.attempt("volume", "prune", "--force").stderr
    expect(kept, "later stays, since tasks that the managers do not know", "older stays", "again stays")
    cluster.remove_services()
    cluster.create_container_service("db", ":", "--mount", "later:/data")
    assert rows(cluster) == "new"
    cluster.remove_services()
    assert "no service mounts the volume later" not in cluster.goatctl("status")
    assert "later" in cluster.goatctl("volume", "prune", "--force")


def test_the_volumes_of_a_global_service_and_of_an_import_on_a_late_node_are_not_pruned(cluster: Cluster, directory: Path) -> None:
    late = next(worker for worker in WORKERS if worker != cluster.node_of("data"))
    (directory / "files").mkdir()
    (directory / "files/db").write_text("rows")
    cluster.create_container_service("trial", ":", "--mount", "older:/data", "--constraint", f"node.name=={late}")
    cluster.goatctl("service", "rm", "trial")
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    cluster.goatctl("volume", "import", "older", directory / "files", "--force")
    cluster.create_container_service("logs", ":", "--mount", "later:/data", "--mode", "global", "--constraint", f"node.name=={late}")
    cluster.testcluster("kill", late, "--with-tasks")
    recover(cluster, directory / "snapshot")
    cluster.repair()
    wait_until("status names the volume", lambda: "no service mounts the volume later" in cluster.goatctl("status"))
    expect(cluster.attempt("volume", "prune", "--force").stderr, "later stays", "older stays")
    cluster.goatctl("volume", "move", "later", "--to", cluster.node_of("data"))
    expect(cluster.attempt("volume", "prune", "--force").stderr, "later stays")


def test_a_newer_copy_that_was_away_during_the_recovery_is_named(cluster: Cluster, directory: Path) -> None:
    back_up(cluster, directory)
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    target = move_and_write(cluster)
    back_up(cluster, directory)
    cluster.testcluster("kill", target, "--with-tasks")
    recover(cluster, directory / "snapshot")
    assert rows(cluster) == "old"
    expect(cluster.refusal("volume", "backup", "data"), "which the managers do not know")
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert rows(cluster) == "new"
    back_up(cluster, directory)
    cluster.repair()
    wait_until("the node has reported its copy", lambda: has_copy(cluster, target))
    expect(cluster.goatctl("status"), f"{target} has an unused copy of data")
    home = cluster.node_of("data")
    cluster.remove_services()
    pruned = cluster.attempt("volume", "prune", "--force")
    expect(pruned.stderr, f"data stays, since its copy on {target} was set aside")
    assert pruned.returncode == 0
    assert has_copy(cluster, target)
    assert cluster.node_of("data") == home
    expect(cluster.attempt("volume", "rm", "data", "--node", target, "--force").stderr, "no other copy of data has")
    assert not has_copy(cluster, target)


def test_a_new_cluster_does_not_start_with_the_copy_that_a_move_has_left(cluster: Cluster, directory: Path) -> None:
    source = cluster.node_of("data")
    target = move_and_write(cluster)

    def leave_unrecorded_copy(worker: str) -> None:
        # With the records of this cluster, the worker's next listing would report the copy.
        earlier = directory / f"earlier-{worker}"
        run("cp", "-aT", cluster.files("data", worker).parent, earlier)
        for record in earlier.glob("goat-*use.json"):
            record.write_text(json.dumps(json.loads(record.read_text()) | {"cluster": "00000000000a"}))
        cluster.docker(worker, "/volumes/create", "--json", '{"Name": "shop_data"}')
        run("cp", "-aT", earlier, cluster.files("shop_data", worker).parent)

    project = Project(cluster, directory, "shop")
    (third,) = set(WORKERS) - {source, target}

    def exclude(worker: str) -> None:
        placement = {"constraints": [f"node.hostname != {worker}"]}
        project.write({"db": service("data:/data", deploy={"placement": placement})}, volumes={"data": {}})

    exclude(third)
    leave_unrecorded_copy(source)
    expect(project.refusal(), f"a move has copied the volume shop_data from {source}", "lists one from after that time")
    leave_unrecorded_copy(target)
    exclude(target)
    expect(project.refusal(), "which the constraints exclude")
    exclude(third)
    of_compose = cluster.files("shop_data", source) / "later"
    of_compose.write_text("rows")
    expect(project.refusal(), "it was written there since", "could get an older copy")
    of_compose.unlink()
    expect(project.apply(), f"shop_data on {source} is older than that on {target}")
    assert project.inside("db", "cat /data/db") == "new"
    cluster.goatctl("volume", "export", "shop_data", directory / "left", "--node", source)
    assert (directory / "left/db").read_text() == "old"
    cluster.goatctl("volume", "move", "shop_data", "--to", source, "--force", "--monitor", "0")
    assert project.inside("db", "cat /data/db") == "new"
    assert not cluster.files("shop_data").with_name("goat-sent").exists()


def test_a_copy_that_was_given_up_returns_before_an_older_one(cluster: Cluster) -> None:
    target = move_and_write(cluster)
    cluster.remove_services()
    cluster.testcluster("kill", target)
    cluster.goatctl("volume", "rm", "data", "--node", target, "--forget")
    cluster.repair()
    wait_until("the node has reported its copy", lambda: has_copy(cluster, target))
    # The scheduler would now prefer the node with the older copy.
    cluster.create_container_service("load", ":", "--cpu", "0.5", "--constraint", f"node.name=={target}")
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    assert rows(cluster) == "new"


def test_a_volume_of_an_earlier_cluster_is_reported_again_after_it_was_given_up(cluster: Cluster, directory: Path) -> None:
    cluster.docker("w2", "/volumes/create", "--json", json.dumps({"Name": "shop_data", "Labels": EARLIER_CLUSTER}))
    project = Project(cluster, directory, "shop")
    project.write({"db": service("data:/data")}, volumes={"data": {}})
    project.apply()
    cluster.remove_services()
    cluster.testcluster("kill", "w2")
    cluster.goatctl("volume", "rm", "shop_data", "--forget")
    cluster.repair()
    wait_until("the node has reported its copy", lambda: "shop_data" in cluster.goatctl("volume", "ls"))


def test_an_old_copy_that_was_forgotten_is_still_older_than_the_backup(cluster: Cluster, directory: Path) -> None:
    source = cluster.node_of("data")
    target = move_and_write(cluster)
    cluster.testcluster("kill", source)
    cluster.goatctl("volume", "rm", "data", "--node", source, "--forget")
    back_up(cluster, directory)
    cluster.repair()
    wait_until("the node has reported its copy", lambda: has_copy(cluster, source))
    cluster.remove_services()
    cluster.goatctl("volume", "rm", "data", "--node", target)
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    expect(cluster.refusal("volume", "backup", "data"), "the return to an earlier copy")


def test_the_first_backup_of_recovered_managers_deletes_none(cluster: Cluster, directory: Path) -> None:
    back_up(cluster, directory)
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    cluster.goatctl("volume", "backup", "data", "--keep-last", 30, "--monitor", "0")
    recover(cluster, directory / "snapshot")
    for kept in (3, 1):
        cluster.goatctl("volume", "backup", "data", "--monitor", "0")
        assert len(cluster.read("volume", "backups", "data")) == kept


@pytest.mark.full
def test_recovered_managers_wait_for_a_machine_that_has_replaced_one_of_their_snapshot(cluster: Cluster, directory: Path) -> None:
    target = next(worker for worker in WORKERS if worker != cluster.node_of("data"))
    # Its lease keeps the name of the node taken until the end of the recovery.
    cluster.create_container_service("cache", ":", "--on-disconnect", "stop", "--constraint", f"node.name=={target}")
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    cluster.testcluster("stop", target)
    cluster.goatctl("node", "rm", target, "--force")
    shutil.rmtree(cluster.directory / target)
    cluster.testcluster("join", target)
    cluster.wait_until_ready()
    move_and_write(cluster)
    recover(cluster, directory / "snapshot")
    assert rows(cluster) == "new"
