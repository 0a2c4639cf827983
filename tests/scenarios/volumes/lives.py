"""An empty start, a program that loses its data, and the loss of a node cost no backup. Files go into a volume and out of it."""

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import WORKERS, Cluster
from support.programs import TIMEOUT_SECONDS, expect, run
from support.projects import project_cluster
from support.restic import PASSWORD, locks, restic
from support.sample_data import (
    add_odd_files,
    assert_odd_files,
    create_db_with_odd_files,
    differences,
)
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic", "rsync")]

# Like a database, it initializes an empty directory, and its dump is never empty.
DATABASE = "[ -e /data/db ] || echo none >/data/db"
DUMP = ["--dump", "cat /data/db"]
LOAD = "sh -c 'cat >/data/db'"


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    return shared_cluster.reset()


def create_database(cluster: Cluster, rows: str) -> None:
    cluster.create_container_service("db", DATABASE, "--mount", "data:/data")
    wait_until("db has started", lambda: rows_of(cluster))
    if rows:
        (cluster.files("data") / "db").write_text(rows)


def rows_of(cluster: Cluster) -> str:
    return cluster.goatctl("exec", "db.1", "cat", "/data/db")


def back_up(cluster: Cluster, *options: object) -> str:
    """Returns what goatctl has printed on its error output."""
    ended = cluster.attempt("volume", "backup", "data", "--monitor", "0", *options)
    assert ended.returncode == 0, ended.stderr
    return ended.stderr


def store_flags(directory: Path) -> list[object]:
    return ["--store", directory / "store", "--password-secret", "password"]


def life_of(cluster: Cluster) -> str:
    (life,) = [row["life"] for row in cluster.read("volume", "inspect", "data") if not row["spare"]]
    return str(life)


def test_an_empty_start_is_not_saved_until_its_data_is_back_or_confirmed(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "rows")
    back_up(cluster, *DUMP, "--keep-last", 1, *store_flags(directory))
    first_life = life_of(cluster)
    labels = json.loads(cluster.docker(cluster.node_of("data"), "/volumes/data"))["Labels"]
    assert labels["io.goat.life"] == first_life
    for words in (["ls"], ["backups"], ["backups", "data"]):
        header, row = cluster.goatctl("volume", *words).splitlines()
        assert row[header.index("LIFE") :].split()[0] == first_life

    cluster.remove_services()
    cluster.remove_volumes()
    create_database(cluster, "")
    expect(cluster.goatctl("status"), "as after an empty start", "goatctl volume restore data --force")
    expect(cluster.manager_metrics(), 'backup_paused{volume="data"} 1', 'backup_warned{volume="data"} 0')
    expect(cluster.refusal("volume", "backup", "data"), "--confirm")
    # A new cluster knows as little, and only the store can tell.
    cluster.goatctl("volume", "backup", "data", "--forget")
    expect(cluster.refusal("volume", "backup", "data", *DUMP, *store_flags(directory)), "--confirm")
    assert restic(directory / "store", "dump", "latest", "dump") == "rows"

    back_up(cluster, *DUMP, "--keep-last", 1, *store_flags(directory), "--confirm")
    old, new = cluster.read("volume", "backups", "data")
    assert (old["life"], old["size_bytes"], new["life"]) == (first_life, 4, life_of(cluster))
    cluster.goatctl("volume", "restore", "data", "--force", "--backup", old["id"], "--load", LOAD, "--monitor", "0")
    assert (rows_of(cluster), life_of(cluster)) == ("rows", first_life)


def test_an_older_image_of_the_disk_displaces_no_backup(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "old rows")
    files = cluster.files("data")
    image = {path: path.read_bytes() for path in [files / "db", *files.parent.glob("goat-*.json")]}
    (files / "db").write_text("new rows")
    back_up(cluster, "--pause", "--keep-last", 1, *store_flags(directory))
    first_life = life_of(cluster)
    for path, content in image.items():
        path.write_bytes(content)
    expect(cluster.refusal("volume", "backup", "data"), "goatctl volume restore data --force", "--confirm")
    back_up(cluster, "--confirm")
    kept, confirmed = cluster.read("volume", "backups", "data")
    assert kept["life"] == first_life != confirmed["life"]


def test_a_backup_that_is_far_smaller_displaces_none(cluster: Cluster, directory: Path) -> None:
    rows = "row\n" * 1_000
    create_database(cluster, rows)
    back_up(cluster, "--pause", "--keep-last", 1, *store_flags(directory))
    (cluster.files("data") / "db").write_text("none")
    expect(back_up(cluster), "the last backup of data has 4 B, and an earlier one 3.9 KiB")
    good, small = cluster.read("volume", "backups", "data")
    assert (good["small"], small["small"]) == (False, True)
    assert small["id"].startswith(cluster.read("volume", "backups")[0]["last_backup"])
    expect(cluster.goatctl("status"), "the last backup of data has 4 B")
    expect(cluster.manager_metrics(), 'backup_warned{volume="data"} 1', 'backup_paused{volume="data"} 0')
    expect(cluster.attempt("what-if", cluster.running("db")[0]["node"]).stdout, "that backup may lack data")
    expect(cluster.refusal("volume", "restore", "data", "--force"), good["id"][:8], "--backup")
    cluster.goatctl("volume", "restore", "data", "--force", "--backup", good["id"][:8], "--monitor", "0")
    assert rows_of(cluster) == rows
    back_up(cluster)
    assert len(json.loads(restic(directory / "store", "snapshots", "--json"))) == 1


def test_a_backup_in_progress_deletes_none_after_its_settings_were_forgotten(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "rows")
    gate = cluster.files("data") / "gate"
    gate.touch()
    back_up(cluster, "--dump", "cat /data/gate /data/db", "--keep-last", 1, *store_flags(directory))
    gate.unlink()
    os.mkfifo(gate)
    back_up(cluster, "--detach")
    # The dump waits until the pipe is closed.
    with open(wait_until("the dump reads the pipe", lambda: os.open(gate, os.O_WRONLY | os.O_NONBLOCK)), "w"):
        cluster.goatctl("volume", "backup", "data", "--forget")
    wait_until("the backup has ended", lambda: not cluster.active_transfers())
    assert len(json.loads(restic(directory / "store", "snapshots", "--json"))) == 2
    assert cluster.read("volume", "backups") == []


def test_a_command_that_reports_an_error_has_failed_whatever_its_exit_code(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "rows")
    expect(back_up(cluster, "--dump", "sh -c 'echo a remark >&2; cat /data/db'", *store_flags(directory)), "a remark")
    assert cluster.read("volume", "backups")[0]["last_output"] == "a remark"
    expect(cluster.refusal("volume", "backup", "data", "--dump", "sh -c 'pg_dump | gzip'"), "pg_dump: not found")
    wait_until("the interrupted restic has left no lock", lambda: not locks(directory / "store"))
    assert len(json.loads(restic(directory / "store", "snapshots", "--json"))) == 1
    remarks = "sh -c 'cat >/data/db; echo one row >&2'"
    loaded = cluster.attempt("volume", "restore", "data", "--force", "--load", remarks, "--monitor", "0")
    assert loaded.returncode == 0, loaded.stderr
    expect(loaded.stderr, "error output:\n  one row")
    assert [row["phase"] for row in cluster.read("volume", "transfers") if row["output"] == "one row"] == ["done"]
    complains = "sh -c 'cat >/dev/null; echo ERROR: duplicate key >&2'"
    expect(cluster.refusal("volume", "restore", "data", "--force", "--load", complains), "ERROR: duplicate key")


def test_the_dump_of_a_lost_node_is_not_loaded_over_the_data_of_another(cluster: Cluster, directory: Path) -> None:
    for worker in ("w2", "w3"):
        cluster.goatctl("node", "pause", worker)
    cluster.create_container_service("db", "echo $GOAT_NODE >/data/db", "--mode", "global", "--mount", "data:/data")
    back_up(cluster, *DUMP, "--load", LOAD, *store_flags(directory))
    cluster.goatctl("node", "activate", "w2")
    other = cluster.files("data", "w2") / "db"
    wait_until("w2 has its own data", lambda: other.exists() and other.read_text() == "w2\n")
    cluster.testcluster("kill", "w1", "--with-tasks")
    wait_until("w1 is down", lambda: "down" in [row["node_state"] for row in cluster.read("volume", "ls")])

    removal = "volume rm data --node w1 --forget"
    expect(cluster.refusal("volume", "restore", "data", "--force"), "w2 has its own data in use", removal)
    assert other.read_text() == "w2\n"
    cluster.goatctl(*removal.split())
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert other.read_text() == "w1\n"
    cluster.repair()
    wait_until("w1 reports its copy", lambda: "w1" in [row["node"] for row in cluster.read("volume", "ls")])


def test_giving_up_a_lost_volume_names_a_copy_that_the_cluster_does_not_know(cluster: Cluster) -> None:
    create_database(cluster, "rows")
    home = cluster.node_of("data")
    other = next(worker for worker in WORKERS if worker != home)
    cluster.docker(other, "/volumes/create", "--json", '{"Name": "data"}')
    # No task takes that copy, so it stays unknown, and this test must delete it.
    cluster.goatctl("node", "pause", other)
    cluster.testcluster("kill", home, "--with-tasks")
    wait_until("the task waits for its volume", lambda: "without the volume data" in cluster.goatctl("status"))
    ended = cluster.attempt("volume", "rm", "data", "--forget")
    cluster.docker(other, "/volumes/data", "--request", "DELETE")
    expect(ended.stdout + ended.stderr, f"forgotten on {home}", f"{other} has a Docker volume data, which the cluster has not recorded")
    wait_until("the task starts empty", lambda: cluster.running("db"))
    cluster.repair()
    wait_until("the node reports its copy", lambda: home in [row["node"] for row in cluster.read("volume", "ls")])


def test_one_command_loads_a_dump_after_the_loss_of_its_node(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "rows")
    back_up(cluster, *DUMP, "--load", LOAD, *store_flags(directory))
    home, life = cluster.node_of("data"), life_of(cluster)
    cluster.testcluster("kill", home, "--with-tasks")
    wait_until("status names the way back", lambda: "`goatctl volume restore data --force`" in cluster.goatctl("status"))
    expect(cluster.refusal("volume", "restore", "data"), "if that machine is off, add --force")
    expect(cluster.refusal("volume", "restore", "data", "--force", "--backup", "0000", "--load", LOAD), "no backup 0000")
    other = next(worker for worker in WORKERS if worker != home)
    cluster.docker(other, "/volumes/create", "--json", '{"Name": "data"}')
    expect(cluster.refusal("volume", "restore", "data", "--force"), f"has not recorded the Docker volume data on {other}")
    cluster.docker(other, "/volumes/data", "--request", "DELETE")
    assert cluster.node_of("data") == home
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert (rows_of(cluster), life_of(cluster)) == ("rows", life)
    back_up(cluster)
    cluster.repair()
    wait_until("the old copy is set aside", lambda: [row["node"] for row in cluster.read("volume", "ls") if row["spare"]] == [home])
    assert rows_of(cluster) == "rows"


def test_an_exported_archive_is_imported_with_every_property_of_its_files(cluster: Cluster, directory: Path) -> None:
    create_db_with_odd_files(cluster)
    cluster.remove_services()
    (row,) = cluster.read("volume", "ls")
    assert 3_000_000 < row["size_bytes"] < 4_000_000
    cluster.goatctl("volume", "export", "data", directory / "data.tar")
    expect(cluster.refusal("volume", "export", "data", directory / "data.tar"), "exists already")
    cluster.goatctl("volume", "import", "copy", directory / "data.tar")
    assert_odd_files(cluster, cluster.files("copy"))
    os.truncate(directory / "data.tar", 1_000_000)
    cluster.refusal("volume", "import", "copy", directory / "data.tar", "--force")
    assert_odd_files(cluster, cluster.files("copy"))


def test_a_directory_replaces_the_files_of_a_running_service_only_by_force(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "old rows")
    source = directory / "source"
    add_odd_files(source)
    run("rm", source / "pipe", source / "holes")
    os.removexattr(source / "owned", "user.colour")
    os.chmod(source / "owned", 0o640)
    (source / "db").write_text("new rows")
    expect(cluster.refusal("volume", "import", "data", source), "--force replaces its data")
    assert rows_of(cluster) == "old rows"
    cluster.goatctl("volume", "import", "data", source, "--force", "--monitor", "0")
    assert rows_of(cluster) == "new rows"
    assert differences(source, cluster.files("data")) == ""
    cluster.goatctl("volume", "export", "data", directory / "exported")
    assert differences(source, directory / "exported") == ""
    cluster.goatctl("volume", "import", "owned", source, "--owner", "472:473")
    assert {(path.stat().st_uid, path.stat().st_gid) for path in [cluster.files("owned"), cluster.files("owned") / "db"]} == {(472, 473)}
    expect(cluster.attempt("volume", "import", "owned", source, "--force").stderr, "--owner 472:473")
    (directory / "restored/_data").mkdir(parents=True)
    expect(cluster.refusal("volume", "import", "owned", directory / "restored", "--force"), "import _data itself")


def test_a_cancelled_load_changes_nothing_later(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "saved rows")
    waiting_load = "sh -c 'echo $$ >/data/load; until [ -e /data/may-load ]; do sleep 0.05; done; echo loaded >/data/db'"
    back_up(cluster, *store_flags(directory), *DUMP, "--load", waiting_load)
    cluster.goatctl("volume", "restore", "data", "--force", "--detach")
    marker = cluster.files("data") / "load"
    process = wait_until("the load runs", lambda: marker.exists() and marker.read_text().strip())
    cluster.goatctl("volume", "cancel", "data")
    wait_until("the load has ended", lambda: cluster.attempt("exec", "db.1", "ls", f"/proc/{process}").returncode != 0)
    assert rows_of(cluster) == "saved rows"


@pytest.mark.full
def test_an_agent_that_stops_ends_its_load(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "saved rows")
    back_up(cluster, *store_flags(directory), *DUMP, "--load", "sh -c 'echo $$ >/data/load; sleep 600; cat >/data/db'")
    cluster.goatctl("volume", "restore", "data", "--force", "--detach")
    marker = cluster.files("data") / "load"
    process = wait_until("the load runs", lambda: marker.exists() and marker.read_text().strip())
    node = cluster.node_of("data")
    cluster.testcluster("stop", node)
    cluster.testcluster("start", node)
    wait_until("the agent is back", lambda: cluster.attempt("exec", "db.1", "true").returncode == 0)
    assert cluster.goatctl("exec", "db.1", "sh", "-c", f"cat /proc/{process}/cmdline || true") == ""
    wait_until("the load has failed", lambda: "interrupted" in cluster.goatctl("volume", "transfers"))


@pytest.mark.full
def test_a_health_check_does_not_stop_a_task_during_its_load(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "saved rows")
    check = "[ ! -e /data/locked ] || { echo >>/data/locked; false; }"
    cluster.goatctl("service", "update", "db", "--health-cmd", check, "--health-interval", "500ms", "--health-retries", "2", "--monitor", "0")
    (task,) = cluster.running("db")
    load = "touch /data/locked; until [ $(wc -l </data/locked) -ge 5 ]; do sleep 0.1; done; rm /data/locked; cat >/data/db"
    back_up(cluster, *store_flags(directory), *DUMP, "--load", f"sh -c '{load}'")
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert [it["id"] for it in cluster.running("db")] == [task["id"]]
    (cluster.files("data") / "locked").touch()
    wait_until("the check counts again", lambda: task["id"] not in [it["id"] for it in cluster.running("db")])


def test_a_restore_spares_a_copy_that_is_newer_than_its_backup(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "saved rows")
    back_up(cluster, *store_flags(directory), "--pause")
    (cluster.files("data") / "db").write_text("newer rows")
    former = cluster.node_of("data")
    lost, other = sorted({"w1", "w2", "w3"} - {former})
    cluster.goatctl("volume", "move", "data", "--to", lost, "--monitor", "0")
    cluster.goatctl("node", "pause", other)
    cluster.testcluster("kill", lost, "--with-tasks")
    command = f"volume rm data --node {lost} --forget"
    wait_until("status names the copy", lambda: command in cluster.goatctl("status"))
    expect(cluster.refusal("volume", "restore", "data", "--force"), "may be newer than the backup")
    cluster.goatctl(*command.split())
    wait_until("db runs with that copy", lambda: cluster.attempt("exec", "db.1", "cat", "/data/db").stdout == "newer rows")
    cluster.goatctl("node", "activate", other)


def test_a_dump_is_loaded_after_damaged_files_were_emptied(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", f"[ ! -e /data/junk ] || exit 1; {DATABASE}", "--mount", "data:/data")
    os.chown(cluster.files("data"), 999, 999)
    wait_until("db has started", lambda: rows_of(cluster))
    (cluster.files("data") / "db").write_text("saved rows")
    back_up(cluster, *store_flags(directory), *DUMP, "--load", LOAD)
    (cluster.files("data") / "junk").touch()
    cluster.goatctl("task", "stop", "db.1")
    wait_until("db has failed", lambda: cluster.read("task", "ls", "--all", "--service", "db", "--state", "failed"))
    (directory / "empty").mkdir()
    cluster.goatctl("service", "scale", "db", "0")
    cluster.goatctl("volume", "export", "data", directory / "damaged.tar")
    expect(run("tar", "-tf", directory / "damaged.tar"), "junk")
    cluster.goatctl("volume", "import", "data", directory / "empty", "--force", "--monitor", "0")
    cluster.goatctl("service", "scale", "db", "1", "--monitor", "0")
    assert cluster.files("data").stat().st_uid == 999
    expect(cluster.refusal("volume", "backup", "data"), "as after an empty start")
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert rows_of(cluster) == "saved rows"


def test_an_archive_without_its_root_leaves_the_owner_of_the_volume(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "old rows")
    os.chown(cluster.files("data"), 999, 999)
    (directory / "db").write_text("new rows")
    run("tar", "-C", directory, "-cf", directory / "data.tar", "db")
    cluster.goatctl("volume", "import", "data", directory / "data.tar", "--force", "--monitor", "0")
    assert (rows_of(cluster), cluster.files("data").stat().st_uid) == ("new rows", 999)


def test_a_node_that_returns_between_two_restores_does_not_take_its_old_copy_into_use(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", DATABASE, "--mount", "data:/data", "--mount", "logs:/logs")
    wait_until("db has started", lambda: rows_of(cluster))
    (cluster.files("data") / "db").write_text("saved rows")
    back_up(cluster, *store_flags(directory), "--pause")
    (cluster.files("data") / "db").write_text("later rows")
    home = cluster.node_of("data")
    cluster.testcluster("kill", home, "--with-tasks")
    wait_until("status names the way back", lambda: "`goatctl volume restore data --force`" in cluster.goatctl("status"))
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    target = cluster.node_of("data")
    cluster.repair()
    assert cluster.node_of("data") == target
    cluster.goatctl("volume", "move", "logs", "--to", target, "--monitor", "0")
    assert rows_of(cluster) == "saved rows"


def test_a_viewer_does_not_read_the_output_of_a_failed_dump(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "private rows")
    back_up(cluster, *store_flags(directory), *DUMP)
    expect(cluster.refusal("volume", "backup", "data", "--dump", "sh -c 'cat /data/db >&2; false'"), "private rows")
    viewer = cluster.issue_client("viewer", "--role", "viewer")
    for words in (["volume", "transfers"], ["volume", "backups"], ["status"]):
        shown = cluster.goatctl(*viewer, "-o", "json", *words)
        assert "private rows" not in shown
        expect(shown, "exit code 1")


def test_a_copy_that_a_dump_has_filled_keeps_its_life_when_it_is_found_again(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "rows")
    back_up(cluster, *store_flags(directory), *DUMP, "--load", LOAD)
    life = life_of(cluster)
    cluster.remove_services()
    cluster.remove_volumes()
    create_database(cluster, "")
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    home = cluster.node_of("data")
    cluster.remove_services()
    cluster.testcluster("kill", home)
    cluster.goatctl("volume", "rm", "data", "--forget")
    cluster.repair()
    assert wait_until("the node has reported its copy", lambda: life_of(cluster) if cluster.read("volume", "ls") else None) == life


def test_a_volume_that_has_got_the_backup_of_another_one_is_saved(cluster: Cluster, directory: Path) -> None:
    (directory / "old").mkdir()
    (directory / "old/db").write_text("rows")
    cluster.goatctl("volume", "import", "old", directory / "old")
    cluster.goatctl("volume", "backup", "old", "--pause", *store_flags(directory))
    create_database(cluster, "")
    back_up(cluster, "--pause", *store_flags(directory))
    cluster.goatctl("volume", "restore", "old", "--as", "data", "--force", "--monitor", "0")
    expect(cluster.refusal("volume", "restore", "data", "--force"), "--backup ID")
    expect(cluster.goatctl("volume", "backups"), "the last backup is of the data that a restore has replaced")
    home = cluster.node_of("data")
    expect(cluster.attempt("what-if", home).stdout, f"the volume data is only on {home}; its last backup is of other data")
    back_up(cluster)
    assert "has replaced" not in cluster.goatctl("volume", "backups")
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert rows_of(cluster) == "rows"


def test_a_backup_that_the_user_stops_waiting_for_is_no_success(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "rows")
    dump = "sh -c 'touch /data/begun; until [ -e /data/go ]; do sleep 0.05; done; cat /data/db'"
    with cluster.in_background("volume", "backup", "data", "--dump", dump, *store_flags(directory), log=directory / "log") as waiting:
        wait_until("the dump runs", (cluster.files("data") / "begun").exists)
        waiting.send_signal(signal.SIGINT)
        assert waiting.wait(TIMEOUT_SECONDS) == 1
    (cluster.files("data") / "go").touch()
    wait_until("the backup has ended", lambda: not cluster.active_transfers())
    assert restic(directory / "store", "dump", "latest", "dump") == "rows"


@pytest.mark.parametrize(
    ("rule", "is_paused", "refusal"),
    [
        ("node.name==w1", False, "allow no ready node"),
        pytest.param("node.name!=w3", True, "is paused or drained", marks=pytest.mark.full),
        ("node.name!=w3", False, "would start and load the dump, since no node fits"),
    ],
)
def test_a_load_that_no_other_node_can_take_leaves_the_data_of_the_lost_one(
    cluster: Cluster, directory: Path, rule: str, is_paused: bool, refusal: str
) -> None:
    # Each worker has 16 CPUs.
    cluster.create_container_service("filler", ":", "--cpu", 16, "--constraint", "node.name==w2")
    cluster.goatctl("node", "pause" if is_paused else "activate", "w2")
    cluster.create_container_service("db", DATABASE, "--mount", "data:/data", "--cpu", 1, "--constraint", rule)
    wait_until("db has started", lambda: rows_of(cluster))
    back_up(cluster, *DUMP, "--load", LOAD, *store_flags(directory))
    (cluster.files("data") / "db").write_text("later rows")
    cluster.testcluster("kill", "w1", "--with-tasks")
    wait_until("status names the way back", lambda: "`goatctl volume restore data --force`" in cluster.goatctl("status"))
    expect(cluster.refusal("volume", "restore", "data", "--force"), refusal)
    cluster.repair()
    wait_until("db has its data", lambda: cluster.attempt("exec", "db.1", "cat", "/data/db").stdout == "later rows")


@pytest.mark.full
def test_a_copy_that_a_move_has_left_displaces_no_backup_that_the_managers_forgot(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "old rows")
    cluster.goatctl("volume", "move", "data", "--monitor", "0")
    lost = cluster.node_of("data")
    (cluster.files("data") / "db").write_text("new rows")
    settings = [*DUMP, "--keep-last", 1, *store_flags(directory)]
    back_up(cluster, *settings)
    cluster.goatctl("volume", "backup", "data", "--forget")
    cluster.goatctl("volume", "backup", "data", *settings, "--schedule", "0 3 29 2 *")
    cluster.testcluster("kill", lost, "--with-tasks")
    command = f"volume rm data --node {lost} --forget"
    wait_until("status names the copy", lambda: command in cluster.goatctl("status"))
    cluster.goatctl(*command.split())
    wait_until("db runs with that copy", lambda: cluster.attempt("exec", "db.1", "cat", "/data/db").stdout == "old rows")
    expect(cluster.refusal("volume", "backup", "data"), "--confirm")
    back_up(cluster, "--confirm")
    dumps = [restic(directory / "store", "dump", row["id"], "dump") for row in cluster.read("volume", "backups", "data")]
    assert dumps == ["new rows", "old rows"]


def test_no_stop_hides_data_that_is_kept_under_the_host_name(cluster: Cluster, directory: Path) -> None:
    own = "/data/mnesia/rabbit@$(cat /etc/hostname)"
    cluster.create_container_service("db", "true", "--mount", "data:/data")
    cluster.goatctl("exec", "db.1", "sh", "-c", f"mkdir -p {own} && echo orders >{own}/queue")
    host = cluster.goatctl("exec", "db.1", "cat", "/etc/hostname").strip()
    assert f"--hostname {host}" in cluster.refusal("volume", "backup", "data", "--stop", *store_flags(directory))
    assert f"--hostname {host}" in cluster.refusal("volume", "move", "data")
    cluster.goatctl("service", "update", "db", "--hostname", host, "--monitor", "0")
    back_up(cluster, "--stop", *store_flags(directory))
    assert cluster.goatctl("exec", "db.1", "sh", "-c", f"cat {own}/queue").strip() == "orders"


def test_a_first_dump_without_the_data_is_named(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "row\n" * 500_000)
    assert "only 3 bytes" in back_up(cluster, "--dump", "echo OK", *store_flags(directory))
    assert "only 3 bytes" in cluster.attempt("volume", "backups").stderr
    assert "has only" not in back_up(cluster, *DUMP) + cluster.attempt("volume", "backups", "data").stderr


@pytest.mark.full
def test_a_tar_dump_without_a_table_is_named_in_its_backup_and_its_load(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "row\n" * 500_000)
    dump = "sh -c 'printf toc.dat; head -c 5113 /dev/zero'"
    assert "only 5120 bytes" in back_up(cluster, "--dump", dump, *store_flags(directory))
    loaded = cluster.attempt("volume", "restore", "data", "--force", "--monitor", "0", "--load", "sh -c 'cat >/data/loaded'")
    assert loaded.returncode == 0, loaded.stderr
    expect(loaded.stderr, "only 5120 bytes")
    assert (cluster.files("data") / "loaded").read_bytes() == b"toc.dat".ljust(5120, b"\0")


def test_a_load_that_fails_at_once_does_not_wait_for_the_rest_of_its_dump(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "row\n" * 5_000_000)
    back_up(cluster, *DUMP, *store_flags(directory))
    load = ["--load", "sh -c 'echo no such role; exit 1'", "--wait-timeout", "45s"]
    expect(cluster.refusal("volume", "restore", "data", "--force", *load), "no such role")


def test_an_exported_stack_names_the_backups_that_it_lacks(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("shop-db", "true", "--mount", "data:/data", "--label", "com.docker.stack.namespace=shop")
    back_up(cluster, "--pause", "--schedule", "0 3 * * *", *store_flags(directory))
    expect(cluster.attempt("stack", "export", "shop").stderr, "data: its backups were not set up by this stack")


def test_no_command_runs_in_a_reader_with_its_own_data_at_that_path(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "rows")
    cluster.create_container_service("new", DATABASE, "--mount", "other:/data", "--mount", "data:/old:ro")
    back_up(cluster, *DUMP, "--load", LOAD, *store_flags(directory))
    cluster.goatctl("service", "scale", "db", "0")
    expect(cluster.refusal("volume", "backup", "data"), "no running task")
    cluster.goatctl("service", "update", "new", "--mount-rm", "/old", "--mount-add", "data:/old", "--monitor", "0")
    expect(cluster.refusal("volume", "backup", "data"), "may reach other data")
    cluster.refusal("volume", "restore", "data", "--force")
    assert (cluster.files("other") / "db").read_text() == "none\n"


def test_an_empty_start_does_not_enter_a_store_that_is_mounted_late(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "")
    back_up(cluster, *DUMP, *store_flags(directory))
    store = directory / "store"
    store.rename(directory / "hidden")
    (directory / "dump").write_text("rows")
    restic(store, "init")
    restic(store, "backup", "--host", "data", "--tag", "goat,cluster=lost,method=dump", directory / "dump")
    expect(cluster.refusal("volume", "backup", "data"), "--confirm")
    assert len(json.loads(restic(store, "snapshots", "--json"))) == 1


def test_a_compressed_archive_replaces_files_only_if_its_checksum_is_right(cluster: Cluster, directory: Path) -> None:
    photo = os.urandom(200_000)
    (directory / "photo").write_bytes(photo)
    archive = directory / "data.tar.gz"
    run("tar", "-C", directory, "-czf", archive, "photo")
    cluster.goatctl("volume", "import", "data", archive)
    with archive.open("r+b") as file:
        file.seek(100_000)
        file.write(b"damage")
    expect(cluster.refusal("volume", "import", "data", archive, "--force"), "has not replaced any file")
    assert (cluster.files("data") / "photo").read_bytes() == photo


def test_a_move_back_warns_before_an_emptied_volume_replaces_the_last_copy(cluster: Cluster) -> None:
    create_database(cluster, "rows")
    first = cluster.node_of("data")
    cluster.goatctl("volume", "move", "data", "--monitor", "0")
    cluster.goatctl("service", "scale", "db", "0")
    (cluster.files("data") / "db").unlink()
    expect(cluster.attempt("volume", "move", "data", "--to", first, "--force").stderr, "may be the last one")


def test_the_last_part_of_an_archive_is_not_imported(cluster: Cluster, directory: Path) -> None:
    for name in "ab":
        (directory / name).write_bytes(os.urandom(100_000))
    parts = ["-f", directory / "1.tar", "-f", directory / "2.tar"]
    run("tar", "-C", directory, "--format=posix", "--multi-volume", "--tape-length=150", "-c", *parts, "a", "b")
    expect(cluster.refusal("volume", "import", "data", directory / "2.tar"), "only a part")


def test_a_load_into_a_second_volume_does_not_replace_the_first(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", DATABASE, "--mount", "data:/data", "--mount", "check:/check")
    wait_until("db has started", lambda: rows_of(cluster))
    back_up(cluster, *DUMP, "--load", LOAD, *store_flags(directory))
    (cluster.files("data") / "db").write_text("later rows")
    expect(cluster.refusal("volume", "restore", "data", "--as", "check", "--force", "--load", LOAD), "loads into data")
    assert rows_of(cluster) == "later rows"


@pytest.mark.parametrize(("remedy", "rows"), [("move", "new"), ("restore", "old")])
def test_a_node_that_returns_between_two_restores_keeps_its_data(cluster: Cluster, directory: Path, remedy: str, rows: str) -> None:
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--mount", "uploads:/uploads")
    home = cluster.node_of("data")
    for volume in ("data", "uploads"):
        (cluster.files(volume) / "db").write_text("old")
        cluster.goatctl("volume", "backup", volume, "--pause", "--monitor", "0", *store_flags(directory))
        (cluster.files(volume) / "db").write_text("new")
    cluster.testcluster("kill", home, "--with-tasks")
    wait_until("status names the way back", lambda: "`goatctl volume restore data --force`" in cluster.goatctl("status"))
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    target = cluster.node_of("data")
    cluster.repair()
    expect(cluster.refusal("volume", "restore", "uploads", "--force"), "nothing was changed", f"volume move uploads --to {target}")
    cluster.goatctl("volume", remedy, "uploads", "--to", target, "--monitor", "0", *(["--force"] if remedy == "restore" else []))
    assert cluster.goatctl("exec", "db.1", "cat", "/uploads/db") == rows
    assert (cluster.files("uploads", home) / "db").read_text() == "new"


def test_a_dump_may_begin_with_exec(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "rows")
    back_up(cluster, *store_flags(directory), "--dump", "exec cat /data/db", "--load", LOAD)
    (cluster.files("data") / "db").write_text("later rows")
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert rows_of(cluster) == "rows"
