#!/usr/bin/env python3
"""Tests what-if, moves, backups and the webhook in a test cluster with a Docker daemon for each worker.

tests/volumes/features.py DIR     DIR contains GOAT's programs

rsync compares the copies, and restic alone reads the backups.
"""

import json
import os
import shlex
import subprocess
import sys
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "routes"))
from data_cluster import (
    SHELL,
    WORKERS,
    Cluster,
    Receiver,
    differences,
    require,
    restic,
    started_cluster,
)
from harness import expect, own_address, run, run_steps, wait_until

# Each start continues the numbers in the file, so a lost or a second writer leaves a gap or a repetition.
COUNTER = "n=$(tail -n 1 /data/count); while sleep 0.02; do n=$((n + 1)); echo $n >>/data/count; done"
STACK = """
services:
  db:
    image: {image}
    command: [sh, -c, "trap exit TERM; echo kept >/data/file; while sleep 0.1; do :; done"]
    volumes: [data:/data]
volumes:
  data:
    x-goat:
      backup: {{store: {store}, password_secret: password, pause: true, schedule: "* * * * *", keep_last: 1}}
"""
HOLE_BYTES = 1 << 28
receiver = Receiver()


def other_than(*workers: str) -> str:
    return next(worker for worker in WORKERS if worker not in workers)


def store_flags(cluster: Cluster, name: str = "store") -> list[object]:
    return ["--store", cluster.root / name, "--password-secret", "password"]


def count(files: Path) -> int:
    numbers = [int(line) for line in (files / "count").read_text().split()]
    assert numbers == list(range(1, len(numbers) + 1)), f"{files}/count has a gap or a repetition"
    return len(numbers)


def wait_for_writer(cluster: Cluster) -> None:
    files = cluster.files("data")
    before = count(files)
    wait_until("db writes", lambda: count(files) > before)


def add_odd_files(root: Path) -> None:
    (root / "deep/er").mkdir(parents=True)
    (root / "deep/er/random").write_bytes(os.urandom(3_000_000))
    (root / os.fsdecode(b"not \xff utf-8\n")).write_text("odd name")
    (root / "owned").write_text("mine")
    os.chown(root / "owned", 1234, 5678)
    os.chmod(root / "owned", 0o4750)
    os.setxattr(root / "owned", "user.colour", b"\0green")
    os.link(root / "owned", root / "deep/hard")
    os.symlink("/etc/passwd", root / "absolute")
    os.mkfifo(root / "pipe")
    with (root / "holes").open("wb") as file:
        file.seek(HOLE_BYTES)
        file.write(b"end")
    os.chown(root, 70, 70)
    os.chmod(root, 0o750)


def assert_odd_files(cluster: Cluster, files: Path) -> None:
    changes = differences(cluster.root / "odd", files / "odd")
    assert changes == "", changes


def what_if_names_the_only_copy_and_its_remedies_work(cluster: Cluster) -> None:
    cluster.goatctl("cluster", "webhook", "set", receiver.url)
    cluster.create("web", ":", "--replicas", 3)
    assert cluster.what_if()["survives"]
    expect(cluster.goatctl("status"), "survives the loss of any one machine")
    cluster.create("db", COUNTER, "--mount", "data:/data")
    cluster.create("pinned", ":", "--constraint", "node.name==w1", "--publish", "8080:80")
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
    cluster.goatctl("service", "rm", "pinned", "web")


def a_move_keeps_every_property_of_the_files(cluster: Cluster) -> None:
    source = cluster.node_of("data")
    target = other_than(source)
    add_odd_files(cluster.root / "odd")
    run("cp", "--archive", cluster.root / "odd", cluster.files("data"))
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


def a_move_that_cannot_work_stops_nothing(cluster: Cluster) -> None:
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
    cluster.create("reader", ":", "--mount", "data:/data:ro")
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


def a_move_outlives_the_leader_and_both_agents(cluster: Cluster) -> None:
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


def a_drain_takes_the_volumes_along(cluster: Cluster) -> None:
    source = cluster.node_of("data")
    expect(cluster.goatctl("node", "drain", source, "--move-volumes", "--dry-run"), "db: runs on")
    assert cluster.node_of("data") == source
    cluster.goatctl("node", "drain", source, "--move-volumes")
    assert cluster.node_of("data") != source
    wait_for_writer(cluster)
    cluster.goatctl("node", "activate", source)
    cluster.remove_spare_copies()


def restic_alone_restores_each_kind_of_backup(cluster: Cluster) -> None:
    store = cluster.root / "store"
    backup = partial(cluster.goatctl, "volume", "backup", "data", "--monitor", "0")
    expect(cluster.refusal("volume", "backup", "data", *store_flags(cluster)), "--stop, --pause or --dump")
    backup(*store_flags(cluster), "--stop")
    task = cluster.running("db")[0]["id"]
    backup("--dump", "cat /data/odd/owned")
    assert restic(store, "dump", "latest", "dump") == "mine"
    backup("--pause", "--keep-last", 2)
    assert [row["method"] for row in cluster.read("volume", "backups", "data")] == ["dump", "pause"]
    wait_for_writer(cluster)
    assert cluster.running("db")[0]["id"] == task
    restic(store, "restore", "latest", "--target", cluster.root / "restored")
    assert_odd_files(cluster, cluster.root / "restored/_data")
    expect(cluster.refusal("volume", "backup", "data", "--dump", "sh -c 'echo half; exit 3'"), "exit code 3")
    assert len(json.loads(restic(store, "snapshots", "--json"))) == 2
    expect(cluster.goatctl("status"), "the backup of data has failed")
    expect(receiver.wait_for("backup-failed", "data")["text"], "exit code 3")
    manager = os.environ["GOAT_ADDR"].split(":")[0]
    expect(run("curl", "-fsS", "--noproxy", "*", f"{manager}:7790/metrics"), 'backup_failed{volume="data"} 1')
    expect(cluster.refusal("secret", "rm", "password"), "data")


def a_restore_replaces_nothing_without_force(cluster: Cluster) -> None:
    home = cluster.node_of("data")
    (cluster.files("data") / "newer").touch()
    expect(cluster.refusal("volume", "restore", "data"), "--force")
    expect(cluster.refusal("volume", "restore", "data", "--to", other_than(home)), "--force")
    cluster.goatctl("volume", "restore", "data", "--as", "copy", "--to", other_than(home))
    assert_odd_files(cluster, cluster.files("copy"))
    assert (cluster.files("data") / "newer").exists()
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert not (cluster.files("data") / "newer").exists()
    cluster.goatctl("volume", "restore", "data", "--force", "--load", "dd of=/data/loaded", "--monitor", "0")
    assert (cluster.files("data") / "loaded").read_text() == "mine"
    cluster.goatctl("volume", "rm", "copy")


def a_bad_store_is_named_and_stops_nothing(cluster: Cluster) -> None:
    task = cluster.running("db")[0]["id"]
    cluster.goatctl("secret", "create", "wrong", "-", stdin="wrong")
    wrong = ["--store", cluster.root / "store", "--password-secret", "wrong"]
    expect(cluster.refusal("volume", "backup", "data", "--stop", *wrong), "the password is wrong")
    expect(cluster.refusal("volume", "restore", "data", "--force", *wrong), "the password is wrong")
    keys = "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n"
    cluster.goatctl("secret", "create", "keys", "-", stdin=keys)
    absent = f"s3:http://{own_address()}:9/bucket"
    flags = ["--store", absent, "--password-secret", "password", "--credentials-secret", "keys"]
    expect(cluster.refusal("volume", "backup", "data", "--stop", *flags), absent)
    run("cp", "--archive", cluster.root / "store", cluster.root / "damaged")
    largest = max((cluster.root / "damaged/data").glob("*/*"), key=lambda path: path.stat().st_size)
    with largest.open("r+b") as file:
        file.seek(largest.stat().st_size // 2)
        file.write(b"damage")
    expect(cluster.refusal("volume", "restore", "data", "--force", *store_flags(cluster, "damaged")), "cannot be read")
    assert cluster.running("db")[0]["id"] == task
    assert_odd_files(cluster, cluster.files("data"))


def a_file_sets_a_schedule(cluster: Cluster) -> None:
    (cluster.root / "compose.yaml").write_text(STACK.format(image=SHELL, store=cluster.root / "scheduled"))
    apply = ["apply", "--file", cluster.root / "compose.yaml", "--stack", "shop", "--monitor", "0"]
    expect(cluster.goatctl(*apply, "--dry-run"), "shop-db: runs on", "becomes worse", "shop-db stops")
    cluster.goatctl(*apply)
    expect(cluster.goatctl("volume", "backups"), "shop_data", "* * * * *")


def a_lost_node_is_replaced_from_its_backup(cluster: Cluster) -> None:
    home = cluster.node_of("data")
    if cluster.node_of("shop_data") == home:
        wait_until("no backup runs", lambda: not cluster.active_transfers())
        cluster.goatctl("volume", "move", "shop_data", "--monitor", "0")
    cluster.goatctl("volume", "backup", "data", "--pause", "--monitor", "0")
    expect(cluster.refusal("what-if", home), "its last backup is")
    cluster.testcluster("kill", home, "--with-tasks")
    receiver.wait_for("node-lost", home)
    expect(cluster.refusal("volume", "restore", "data"), f"{home}, which does not respond")
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    target = cluster.node_of("data")
    assert_odd_files(cluster, cluster.files("data"))
    cluster.testcluster("start", home)
    cluster.wait_until_ready()
    wait_for_writer(cluster)
    assert [task["node"] for task in cluster.running("db")] == [target] != [home]


def notices_arrive_despite_a_failing_receiver_and_a_failover(cluster: Cluster) -> None:
    assert "hidden" not in cluster.goatctl("cluster", "webhook")
    receiver.status = 503
    cluster.create("app", ":")
    cluster.refusal("service", "update", "app", "--entrypoint", "false")
    refused = receiver.wait_for("update-failed", "app", 503)
    wait_until("status has the error", lambda: "503" in cluster.goatctl("status"))
    leader = cluster.kill_leader()
    receiver.status = 204
    assert receiver.wait_for("update-failed", "app")["id"] == refused["id"] == refused["header"]
    receiver.wait_for("leader-lost", leader)
    cluster.testcluster("start", leader)
    job = ["--mode", "replicated-job", "--restart-condition", "none", SHELL, "false"]
    subprocess.run(cluster.command("service", "create", "--name", "once", *job), capture_output=True, check=False)
    receiver.wait_for("run-failed", "once")


def the_schedule_has_made_a_backup(cluster: Cluster) -> None:
    wait_until("there is a backup", lambda: cluster.read("volume", "backups", "shop_data"))
    wait_until("restic reads it", lambda: restic(cluster.root / "scheduled", "dump", "latest", "_data/file") == "kept\n")


def a_manager_without_a_leader_says_so(cluster: Cluster) -> None:
    cluster.testcluster("kill", "m1")
    cluster.testcluster("kill", "m2")
    receiver.wait_for("no-leader", "m3")


STEPS = [
    what_if_names_the_only_copy_and_its_remedies_work,
    a_move_keeps_every_property_of_the_files,
    a_move_that_cannot_work_stops_nothing,
    a_move_outlives_the_leader_and_both_agents,
    a_drain_takes_the_volumes_along,
    restic_alone_restores_each_kind_of_backup,
    a_restore_replaces_nothing_without_force,
    a_bad_store_is_named_and_stops_nothing,
    a_file_sets_a_schedule,
    a_lost_node_is_replaced_from_its_backup,
    notices_arrive_despite_a_failing_receiver_and_a_failover,
    the_schedule_has_made_a_backup,
    a_manager_without_a_leader_says_so,
]

if __name__ == "__main__":
    require("dockerd", "busybox", "restic", "rsync")
    with started_cluster(Path(sys.argv[1])) as subject:
        run_steps(subject, STEPS)
