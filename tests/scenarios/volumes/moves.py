"""Predicts the loss of a volume's node, and moves volumes, in a cluster with a Docker daemon for each worker."""

import json
import os
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import SHELL, WORKERS, Cluster, docker_cluster
from support.programs import expect, run
from support.sample_data import (
    HOLE_BYTES,
    assert_odd_files,
    count,
    create_db,
    create_db_with_odd_files,
    other_than,
    wait_for_writer,
)
from support.terminal import on_terminal
from support.waiting import wait_until
from support.webhook import Receiver, webhook_of

pytestmark = [pytest.mark.docker, pytest.mark.requires("rsync")]


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with docker_cluster(programs) as cluster:
        cluster.add_image_with_volumes("queue:1", "/data")
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    """The shared cluster, whole and without services or volumes."""
    shared_cluster.repair()
    shared_cluster.remove_services()
    shared_cluster.remove_volumes()
    return shared_cluster


@pytest.fixture
def receiver(cluster: Cluster) -> Iterator[Receiver]:
    with webhook_of(cluster) as receiver:
        yield receiver


def test_what_if_names_the_only_copy_and_its_remedies_work(cluster: Cluster) -> None:
    cluster.create_container_service("web", ":", "--replicas", 3)
    assert cluster.what_if()["survives"]
    expect(cluster.goatctl("status"), "survives the loss of any one machine")
    create_db(cluster)
    cluster.create_container_service("pinned", ":", "--constraint", "node.name==w1", "--publish", "8080:80")
    home = cluster.node_of("data")
    (loss,) = cluster.what_if(home)["losses"]
    effects = {service["name"]: service["effect"] for service in loss["services"]}
    assert (effects["db"], effects["web"]) == ("stops", "goes-on"), loss
    expect(cluster.refusal("what-if"), f"the volume data is only on {home}; it has no backup", "This answer is weak")
    expect(cluster.goatctl("status"), "would not survive the loss of")
    assert not cluster.what_if("m1", "m2")["losses"][0]["quorum"]["holds"]
    expect(cluster.goatctl("node", "drain", home, "--dry-run"), "db: 1 of its tasks cannot run")
    answer = cluster.what_if("w1")
    findings = [it for it in answer["losses"][0]["findings"] if it["subject"] in ("pinned", "8080")]
    assert len(findings) == 2, answer
    for finding in [*findings, *answer["caveats"]]:
        cluster.goatctl(*shlex.split(finding["remedy"].replace("SIZE", "10m"))[1:], "--monitor", "0")
    assert all(it["effect"] == "moves" for it in cluster.what_if("w1")["losses"][0]["services"] if it["name"] == "pinned")


def test_a_move_keeps_every_property_of_the_files(cluster: Cluster) -> None:
    create_db_with_odd_files(cluster)
    source = cluster.node_of("data")
    target = other_than(source)
    os.chown(cluster.files("data"), 70, 71)
    expect(cluster.goatctl("volume", "move", "data", "--to", target, "--monitor", "0"), f"from {source} to {target}")
    files = cluster.files("data", target)
    assert [task["node"] for task in cluster.running("db")] == [target]
    assert_odd_files(cluster, files)
    assert (files / "odd/holes").stat().st_blocks * 512 < HOLE_BYTES / 100
    assert (files.stat().st_uid, files.stat().st_gid) == (70, 71)
    wait_until("db continues its numbers", lambda: count(files) > count(cluster.files("data", source)))
    expect(cluster.refusal("volume", "move", "data", "--to", source), f"{source} has an earlier copy of data")
    cluster.goatctl("volume", "rm", "data", "--node", source)
    wait_until("only the new copy is left", lambda: [*map(cluster.docker_volumes, (source, target))] == [[], ["data"]])


def test_a_move_that_cannot_work_stops_nothing(cluster: Cluster) -> None:
    create_db_with_odd_files(cluster)
    source = cluster.node_of("data")
    target = other_than(source)
    tasks = cluster.running("db")
    move = ["volume", "move", "data", "--to", target]
    volumes = cluster.daemon_of(target) / "root/volumes"
    run("mount", "-t", "tmpfs", "-o", "size=1m", "small", volumes)
    try:
        expect(cluster.refusal(*move), "the target has no space")
        wait_until("the staging volume is gone", lambda: not cluster.docker_volumes(target))
    finally:
        run("umount", volumes)
    cluster.create_container_service("reader", ":", "--mount", "data:/data:ro")
    expect(cluster.refusal(*move), "data is in use by db, reader", "--all")
    cluster.goatctl("service", "rm", "reader")
    foreign = {"Image": SHELL, "Cmd": ["sleep", "600"], "HostConfig": {"Binds": ["data:/data"]}}
    cluster.docker(source, "/containers/create?name=by-hand", "--json", json.dumps(foreign))
    cluster.docker(source, "/containers/by-hand/start", "-X", "POST")
    expect(cluster.refusal(*move), "the container by-hand, which is not a task")
    cluster.docker(source, "/containers/by-hand?force=1", "-X", "DELETE")
    cluster.docker(target, "/volumes/create", "--json", '{"Name": "data"}')
    expect(cluster.refusal(*move), "the target has a volume data already")
    cluster.docker(target, "/volumes/data", "-X", "DELETE")
    expect(cluster.refusal("volume", "move", "data", "--to", "nowhere"), "nowhere")
    expect(cluster.refusal("volume", "move", "../etc"), "../etc")
    assert [task["id"] for task in cluster.running("db")] == [task["id"] for task in tasks]


def test_a_move_outlives_the_leader_and_both_agents(cluster: Cluster, receiver: Receiver) -> None:
    create_db_with_odd_files(cluster)
    source = cluster.node_of("data")
    target = other_than(source)
    cluster.testcluster("link", source, target, "--rate", "8mbit")
    cluster.goatctl("volume", "move", "data", "--to", target, "--detach")
    wait_until("the copy has begun", lambda: cluster.active_transfers()[0]["done_bytes"])
    cluster.testcluster("start", cluster.kill_leader())
    for worker in (source, target):
        cluster.testcluster("kill", worker)
        cluster.testcluster("start", worker)
    cluster.testcluster("heal")
    wait_until("the move has ended", lambda: not cluster.active_transfers())
    assert cluster.node_of("data") == target, cluster.read("volume", "transfers")
    wait_for_writer(cluster)
    assert_odd_files(cluster, cluster.files("data"))
    cluster.remove_spare_copies()
    assert [it["type"] for it in receiver.notices].count("leader-lost") >= 1, receiver.notices


def test_a_drain_takes_the_volumes_along(cluster: Cluster) -> None:
    create_db_with_odd_files(cluster)
    source = cluster.node_of("data")
    expect(cluster.goatctl("node", "drain", source, "--move-volumes", "--dry-run"), "db: runs on")
    assert cluster.node_of("data") == source
    cluster.goatctl("node", "drain", source, "--move-volumes")
    assert cluster.node_of("data") != source
    wait_for_writer(cluster)
    cluster.goatctl("node", "activate", source)
    cluster.remove_spare_copies()


@pytest.mark.full
def test_a_drain_moves_no_volume_if_a_later_one_has_no_target(cluster: Cluster) -> None:
    cluster.create_container_service("free", ":", "--mount", "first:/data")
    home = cluster.node_of("first")
    cluster.create_container_service("pinned", ":", "--mount", "second:/data", "--constraint", f"node.name=={home}")
    (task,) = cluster.running("free")
    expect(cluster.refusal("node", "drain", home, "--move-volumes"), "pinned", f"{home} was not drained")
    assert cluster.node_of("first") == home
    assert [it["id"] for it in cluster.running("free")] == [task["id"]]


def create_queue(cluster: Cluster) -> None:
    """Creates a service with a file in a volume that only its image declares."""
    wait_until("all nodes have reported the image", lambda: all("queue:1" in cluster.goatctl("node", "inspect", it) for it in WORKERS))
    command = ["queue:1", "--", "sh", "-c", "trap exit TERM; while sleep 0.1; do :; done"]
    created = cluster.attempt("service", "create", "--name", "queue", "--monitor", "0", *command)
    expect(created.stderr, 'the image of queue keeps data in "/data"')
    cluster.goatctl("exec", "queue.1", "--", "sh", "-c", "echo jobs >/data/db")


def test_a_drain_asks_before_it_discards_data_that_only_the_image_declares(cluster: Cluster) -> None:
    create_queue(cluster)
    home = cluster.running("queue")[0]["node"]
    expect(cluster.attempt("node", "drain", home, "--dry-run").stderr, 'discards the data of queue in "/data"')
    for command in ("node drain", "node drain --move-volumes", "cluster leave"):
        assert on_terminal(cluster, "n", *command.split(), home, "--quiet") == 1
    assert cluster.goatctl("exec", "queue.1", "cat", "/data/db") == "jobs\n"
    cluster.goatctl("node", "drain", home)
    cluster.goatctl("node", "activate", home)


def test_data_that_only_the_image_declares_is_named_and_gets_no_second_replica(cluster: Cluster, directory: Path) -> None:
    create_queue(cluster)
    (loss,) = cluster.what_if(cluster.running("queue")[0]["node"])["losses"]
    remedies = {finding["kind"]: finding["remedy"] for finding in loss["findings"]}
    expect(remedies["service"], "# no remedy", "/data")
    recipe = remedies["volume"].replace("VOLUME", "queued").replace("UID:GID", "0:0").replace("DIRECTORY", str(directory / "copy"))
    for step in recipe.removeprefix("# with your names: ").split(" && "):
        cluster.goatctl(*shlex.split(step)[1:])
    assert cluster.goatctl("exec", "queue.1", "cat", "/data/db") == "jobs\n"
    assert "only its image" not in cluster.refusal("what-if")


def test_the_remedy_for_a_port_keeps_its_protocol_and_none_opens_a_private_one(cluster: Cluster) -> None:
    cluster.create_container_service("dns", ":", "--publish", "5353:53/udp", "--publish", "127.0.0.1:5432:5432")

    def port_findings() -> list[dict[str, str]]:
        (loss,) = cluster.what_if(cluster.running("dns")[0]["node"])["losses"]
        return [finding for finding in loss["findings"] if finding["kind"] == "port"]

    (finding,) = port_findings()
    cluster.goatctl(*shlex.split(finding["remedy"])[1:], "--monitor", "0")
    assert port_findings() == []
    expect(cluster.goatctl("service", "inspect", "dns"), "127.0.0.1:5432", "53/udp")


def test_the_loss_of_the_unsaved_volume_of_a_job_is_not_survived(cluster: Cluster) -> None:
    job = ["--mode", "replicated-job", "--schedule", "0 3 * * *", "--mount", "ledger:/data"]
    cluster.goatctl("service", "create", "--name", "billing", *job, SHELL, "--", "touch", "/data/entry")
    cluster.goatctl("job", "run", "billing")
    assert not cluster.what_if(cluster.node_of("ledger"))["survives"]
