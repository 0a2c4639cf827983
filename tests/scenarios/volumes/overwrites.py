"""No command replaces, deletes or saves data other than the one that its user has in mind."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import SHELL, WORKERS, Cluster
from support.programs import expect
from support.projects import IDLE, Project, project_cluster, service
from support.restic import PASSWORD
from support.sample_data import other_than
from support.stopped_tasks import backup
from support.terminal import on_terminal
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic")]

DUMP = ["--dump", "cat /data/db", "--load", "sh -c 'cat >/data/db'"]


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    return shared_cluster.reset()


def create_database(cluster: Cluster, *options: object) -> str:
    """Returns its node."""
    cluster.create_container_service("db", ":", "--mount", "data:/data", *options)
    (cluster.files("data") / "db").write_text("rows")
    return cluster.node_of("data")


def rows_of(cluster: Cluster) -> str:
    return cluster.goatctl("exec", "db.1", "cat", "/data/db")


def test_a_prune_of_docker_spares_the_volume_of_a_service_without_tasks(cluster: Cluster) -> None:
    def prune(worker: str) -> None:
        cluster.goatctl("service", "scale", "db", 0)
        wait_until("the container is gone", lambda: not json.loads(cluster.docker(worker, "/containers/json?all=1")))
        cluster.docker(worker, "/v1.41/volumes/prune", "-X", "POST")
        cluster.goatctl("service", "scale", "db", 1, "--monitor", "0")
        assert rows_of(cluster) == "rows"

    home = create_database(cluster)
    prune(home)
    cluster.goatctl("volume", "move", "data", "--to", other_than(home), "--monitor", "0")
    prune(other_than(home))


def test_force_replaces_the_volume_of_another_program_only_on_a_named_node(cluster: Cluster) -> None:
    home = create_database(cluster)
    target = other_than(home)
    cluster.goatctl("node", "pause", other_than(home, target))
    cluster.docker(target, "/volumes/create", "-H", "Content-Type: application/json", "-d", '{"Name": "data"}')
    (cluster.files("data", target) / "db").write_text("rows of Compose")
    expect(cluster.refusal("volume", "move", "data", "--force"), "of another program", "--to")
    assert (cluster.files("data", target) / "db").read_text() == "rows of Compose"
    cluster.goatctl("volume", "move", "data", "--to", target, "--force", "--monitor", "0")
    assert (cluster.node_of("data"), rows_of(cluster)) == (target, "rows")


def test_files_that_were_copied_into_the_directory_of_docker_are_not_replaced(cluster: Cluster) -> None:
    target = other_than(create_database(cluster))
    copied = cluster.files("data", target)
    copied.mkdir(parents=True)
    (copied / "db").write_text("rows from rsync")
    expect(cluster.refusal("volume", "move", "data", "--to", target), "Docker does not list the volume data")
    cluster.docker(target, "/volumes/create", "-H", "Content-Type: application/json", "-d", '{"Name": "data"}')
    expect(cluster.refusal("volume", "move", "data", "--to", target), "of another program")
    assert (copied / "db").read_text() == "rows from rsync"
    cluster.goatctl("volume", "move", "data", "--to", target, "--force", "--monitor", "0")
    assert rows_of(cluster) == "rows"


def test_a_volume_that_contains_a_store_is_neither_restored_nor_removed(cluster: Cluster) -> None:
    create_database(cluster)
    saved = cluster.attempt(*backup(cluster.files("data"), *DUMP))
    assert saved.returncode == 0, saved.stderr
    expect(saved.stdout + saved.stderr, "the store is inside data")
    cluster.remove_services()
    expect(cluster.refusal("volume", "rm", "data"), "contains the store")
    (cluster.root / "empty").mkdir()
    expect(cluster.refusal("volume", "import", "data", cluster.root / "empty", "--force"), "contains the store")
    assert len(cluster.read("volume", "backups", "data")) == 1


@pytest.mark.full
def test_a_store_behind_a_link_stays_until_a_user_gives_it_up(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    files = cluster.files("data")
    (directory / "link").symlink_to(files)
    cluster.goatctl(*backup(directory / "link", *DUMP))
    cluster.remove_services()
    (directory / "empty").mkdir()
    expect(cluster.refusal("volume", "import", "data", directory / "empty", "--force"), "contains the store")
    expect(cluster.refusal("volume", "rm", "data"), "contains the store", "--forget")
    assert len(cluster.read("volume", "backups", "data")) == 1
    cluster.goatctl("volume", "backup", "data", "--store", directory / "new", "--schedule", "0 3 1 1 *")
    expect(cluster.refusal("volume", "rm", "data"), "contains the store")
    cluster.goatctl("volume", "backup", "data", "--forget")
    cluster.goatctl("volume", "rm", "data")


@pytest.mark.parametrize("program", ["tar", "sh -c"])
def test_a_load_that_unpacks_its_dump_elsewhere_is_noticed(cluster: Cluster, directory: Path, program: str) -> None:
    create_database(cluster)
    cluster.goatctl(*backup(directory, "--dump", "tar -c /data", "--load", "tar -x -C /"))
    (cluster.files("data") / "db").unlink()
    restore = ["volume", "restore", "data", "--force", "--monitor", "0"]
    loaded = cluster.attempt(*restore, "--load", "tar -x -C /bin" if program == "tar" else "sh -c 'tar -x -C /bin'")
    assert (loaded.returncode == 0) == (program != "tar"), loaded.stderr
    expect(loaded.stderr, "changed no file in data")
    assert "changed no file" not in cluster.attempt(*restore).stderr
    assert rows_of(cluster) == "rows"


@pytest.mark.full
def test_a_load_of_the_first_of_two_archives_has_failed(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    (cluster.files("data") / "uploads").write_text("films")
    cluster.goatctl(*backup(directory, "--dump", "sh -c 'tar -C /data -c db && tar -C /data -c uploads'", "--load", "tar -C /data -x"))
    expect(cluster.refusal("volume", "restore", "data", "--force"), "several archives of tar")


@pytest.mark.full
def test_a_dump_and_a_load_get_the_variables_that_a_shell_drops(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "--env", "app.db=/data/db")
    dump = """awk 'BEGIN { print "from " ENVIRON["app.db"] }'"""
    load = """awk '{ print $0 " to " ENVIRON["app.db"] >"/data/db" }'"""
    cluster.goatctl(*backup(directory, "--dump", dump, "--load", load))
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert rows_of(cluster) == "from /data/db to /data/db\n"


@pytest.mark.full
def test_a_load_that_moves_an_open_file_aside_has_failed(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("db", "exec 3>>/data/db; echo rows >&3", "--mount", "data:/data")
    wait_until("the file is open", lambda: rows_of(cluster))
    cluster.goatctl(*backup(directory, "--dump", "cat /data/db", "--load", "sh -c 'mv /data/db /data/old && cat >/data/db'"))
    expect(cluster.refusal("volume", "restore", "data", "--force"), 'replaced "/data/db" while a program has it open')


def test_a_load_that_fails_or_reads_nothing_holds_up_the_backups(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    cluster.goatctl(*backup(directory, *DUMP, "--keep-last", 1))
    restore = ["volume", "restore", "data", "--force", "--monitor", "0"]
    expect(cluster.refusal(*restore, "--load", "true"), "has read only 0 of the dump's 4 bytes")
    expect(cluster.refusal(*restore, "--load", "sh -c 'head -c 2 >/data/db; echo ERROR: broken'"), "ERROR: broken")
    expect(cluster.refusal("volume", "backup", "data"), "a failed load", "--confirm")
    cluster.goatctl(*restore)
    assert rows_of(cluster) == "rows"
    cluster.goatctl("volume", "backup", "data", "--monitor", "0")


@pytest.mark.parametrize("is_bound", [False, True], ids=["plain", "bound"])
def test_a_load_names_the_file_that_it_has_replaced_under_its_program(cluster: Cluster, directory: Path, is_bound: bool) -> None:
    (directory / "files").mkdir()
    options = f",volume-opt=type=none,volume-opt=o=bind,volume-opt=device={directory}/files" if is_bound else ""
    cluster.create_container_service("db", "exec 3>/data/db; echo rows >&3", "--mount", f"type=volume,source=data,target=/data{options}")
    wait_until("the program has its file", lambda: rows_of(cluster))
    cluster.goatctl(*backup(directory, *DUMP))
    for script, is_named in [("cat >/data/db", False), ("rm /data/db; cat >/data/db", True)]:
        loaded = cluster.attempt("volume", "restore", "data", "--force", "--monitor", "0", "--load", f"sh -c '{script}'")
        assert loaded.returncode == (1 if is_named else 0), loaded.stderr
        assert ('has replaced "/data/db"' in loaded.stderr) == is_named


def test_a_volume_that_was_given_up_is_saved_again_when_its_node_returns(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "--constraint", "node.name==w1")
    cluster.goatctl(*backup(directory, *DUMP))
    cluster.testcluster("kill", "w1", "--with-tasks")
    cluster.wait_until_ready(len(WORKERS) - 1)
    wait_until("w1 is down", lambda: cluster.read("volume", "ls")[0]["node_state"] == "down")
    cluster.goatctl("volume", "rm", "data", "--forget")
    cluster.repair()
    assert wait_until("db runs", lambda: rows_of(cluster)) == "rows"
    wait_until("the volume has its life", lambda: not cluster.read("volume", "backups")[0]["awaits_restore"])
    cluster.goatctl("volume", "backup", "data", "--monitor", "0")


def test_the_steps_of_a_service_prepare_the_empty_volume_for_its_dump(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory, "shop")
    script = "[ -e /data/prepared ] || exit 1; trap exit TERM; while sleep 0.1; do :; done"
    steps = [{"command": ["touch", "/data/prepared"]}]
    project.write({"db": service("data:/data", script=script, pre_start=steps)}, volumes={"data": {}})
    project.apply()
    project.inside("db", "echo rows >/data/db")
    cluster.goatctl(*backup(directory, *DUMP, volume="shop_data"))
    cluster.testcluster("kill", cluster.node_of("shop_data"), "--with-tasks")
    wait_until("status names the way back", lambda: "volume restore shop_data --force" in cluster.goatctl("status"))
    cluster.goatctl("volume", "restore", "shop_data", "--force", "--monitor", "0")
    assert project.inside("db", "cat /data/db") == "rows"
    expect(project.apply(), "nothing to do")
    cluster.repair()
    wait_until("the old copy is set aside", lambda: len(cluster.read("volume", "ls")) == 2)


def test_the_dump_of_a_deleted_volume_is_loaded_after_its_service_is_back(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    cluster.goatctl(*backup(directory, *DUMP))
    cluster.remove_services()
    cluster.goatctl("volume", "rm", "data", "--force")
    expect(cluster.refusal("volume", "restore", "data", "--force"), "apply its stack or create its service")
    cluster.create_container_service("db", ":", "--mount", "data:/data")
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert rows_of(cluster) == "rows"


def test_a_drain_that_cannot_take_a_volume_along_stops_nothing(cluster: Cluster) -> None:
    home = create_database(cluster)
    cluster.create_container_service("agent", ":", "--mount", "data:/data:ro", "--mode", "global")
    expect(cluster.refusal("node", "drain", home, "--move-volumes"), "agent does not follow the volume data", "was not drained")
    assert rows_of(cluster) == "rows"


def test_a_mount_with_a_device_does_not_get_the_plain_volume_of_its_name(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    cluster.remove_services()
    project = Project(cluster, directory, "shop")
    device = {"name": "data", "driver_opts": {"type": "none", "o": "bind", "device": str(directory)}}
    project.write({"db": service("data:/data")}, volumes={"data": device})
    expect(project.refusal(), "is not the device")


def test_a_plain_mount_does_not_get_the_tmpfs_that_a_removed_service_has_left(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory, "shop")
    on_one_node = {"db": service("data:/data", deploy={"placement": {"constraints": ["node.hostname == w1"]}})}
    project.write(on_one_node, volumes={"data": {"driver_opts": {"type": "tmpfs", "device": "tmpfs"}}})
    project.apply()
    cluster.remove_services()
    cluster.create_container_service("other", ":", "--mount", "shop_data:/data:ro", "--constraint", "node.hostname==w1")
    project.write(on_one_node, volumes={"data": {}})
    expect(project.refusal(), "exists on this node as a tmpfs")
    project.write(on_one_node, volumes={"data": {"name": "lasting"}})
    project.apply("--force")
    project.inside("db", "echo rows >/data/db")
    cluster.goatctl("service", "restart", "shop-db", "--monitor", "0")
    assert project.inside("db", "cat /data/db") == "rows"


@pytest.mark.parametrize("creator", ["person", "reader"])
def test_a_volume_that_is_gone_and_created_again_displaces_no_backup(cluster: Cluster, directory: Path, creator: str) -> None:
    home = create_database(cluster)
    cluster.goatctl(*backup(directory, "--stop", "--keep-last", 1))
    cluster.remove_services()
    wait_until("the agent has removed its containers", lambda: json.loads(cluster.docker(home, "/containers/json?all=1")) == [])
    cluster.docker(home, "/volumes/data", "-X", "DELETE")
    if creator == "person":
        cluster.docker(home, "/volumes/create", "--json", '{"Name": "data"}')
        cluster.create_container_service("first", ":", "--mount", "data:/data", "--replicas", 0)
        expect(cluster.refusal("service", "scale", "first", 1), "was replaced by an empty one", "volume rm --forget")
        cluster.remove_services()
        cluster.goatctl("volume", "rm", "--forget", "data")
    else:
        reading = ["--mount", "data:/data:ro", "--allow-empty-volumes", "--constraint", f"node.name=={home}"]
        cluster.create_container_service("reader", ":", *reading)
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--constraint", f"node.name=={home}")
    wait_until("status warns", lambda: "as after an empty start" in cluster.goatctl("status"))
    expect(cluster.refusal("volume", "backup", "data"), "--confirm")
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert rows_of(cluster) == "rows"


def test_a_substitute_takes_the_place_of_neither_a_copy_nor_a_backup(cluster: Cluster, directory: Path) -> None:
    source = create_database(cluster)
    home = other_than(source)
    cluster.goatctl("volume", "move", "data", "--to", home, "--monitor", "0")
    cluster.goatctl(*backup(directory, "--stop", "--keep-last", 1))
    cluster.remove_services()
    wait_until("the agent has removed its containers", lambda: json.loads(cluster.docker(home, "/containers/json?all=1")) == [])
    cluster.docker(home, "/volumes/data", "-X", "DELETE")
    cluster.docker(home, "/volumes/create", "--json", '{"Name": "data"}')
    expect(cluster.refusal("volume", "rm", "data", "--node", source), "has only an empty one")
    for words in (["move", "data", "--to", source, "--force"], ["backup", "data", "--confirm"], ["export", "data", directory / "out"]):
        expect(cluster.refusal("volume", *words), "was replaced by an empty one")
    (cluster.files("data") / "db").write_text("other")
    expect(cluster.refusal("volume", "backup", "data"), "--confirm")
    cluster.goatctl("volume", "restore", "data", "--force")
    assert (cluster.files("data") / "db").read_text() == "rows"


def test_a_dump_is_loaded_on_an_empty_machine_with_the_name_of_the_lost_one(cluster: Cluster, directory: Path) -> None:
    home = create_database(cluster, "--constraint", "node.name==w1")
    cluster.goatctl(*backup(directory, *DUMP))
    cluster.testcluster("kill", home, "--with-tasks")
    wait_until("status names the way back", lambda: "volume restore data --force" in cluster.goatctl("status"))
    cluster.goatctl("node", "rm", "--force", home)
    for container in json.loads(wait_until("Docker answers", lambda: cluster.docker(home, "/containers/json?all=1"))):
        cluster.docker(home, f"/containers/{container['Id']}?force=1", "-X", "DELETE")
    cluster.docker(home, "/volumes/data", "-X", "DELETE")
    cluster.testcluster("join", home)
    cluster.wait_until_ready()
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert rows_of(cluster) == "rows"


def delete_by_hand(cluster: Cluster, home: str) -> None:
    cluster.goatctl("service", "scale", "db", 0)
    wait_until("the agent has removed its containers", lambda: json.loads(cluster.docker(home, "/containers/json?all=1")) == [])
    cluster.docker(home, "/volumes/data", "-X", "DELETE")


@pytest.mark.parametrize("first_user", ["task", "move"])
def test_a_substitute_with_files_is_other_data(cluster: Cluster, directory: Path, first_user: str) -> None:
    source = create_database(cluster)
    home = other_than(source)
    cluster.goatctl(*backup(directory, "--stop", "--keep-last", 1))
    cluster.goatctl("volume", "move", "data", "--to", home, "--monitor", "0")
    delete_by_hand(cluster, home)
    cluster.docker(home, "/volumes/create", "--json", '{"Name": "data"}')
    (cluster.files("data") / "db").write_text("other")
    expect(cluster.refusal("volume", "rm", "data", "--node", source), "created again")
    assert [row["missing"] for row in cluster.read("volume", "ls") if row["node"] == home] == [True]
    if first_user == "task":
        cluster.goatctl("service", "scale", "db", 1, "--monitor", "0")
    else:
        expect(cluster.refusal("volume", "move", "data", "--to", source, "--force"), "created again")
    wait_until("status names the earlier copy", lambda: f"{source} has an unused copy of data" in cluster.goatctl("status"))
    expect(cluster.refusal("volume", "backup", "data"), "--confirm")
    expect(cluster.goatctl("volume", "ls"), "set aside")
    assert on_terminal(cluster, "n", "volume", "rm", "data", "--node", source) == 1
    assert (cluster.files("data", source) / "db").read_text() == "rows"


def test_a_node_does_not_leave_with_the_last_copy_while_the_present_one_is_missing(cluster: Cluster) -> None:
    source = create_database(cluster)
    home = other_than(source)
    cluster.goatctl("volume", "move", "data", "--to", home, "--monitor", "0")
    delete_by_hand(cluster, home)
    reason = f"the copy on {source} may be the last one of data, since {home} no longer has it"
    expect(cluster.refusal("cluster", "leave", source), reason, "volume export data")
    assert [node["availability"] for node in cluster.read("node", "ls") if node["name"] == source] == ["active"]
    expect(cluster.refusal("node", "rm", source), reason)


def test_a_volume_whose_directory_was_deleted_is_missing(cluster: Cluster, directory: Path) -> None:
    source = create_database(cluster)
    home = other_than(source)
    cluster.goatctl("volume", "move", "data", "--to", home, "--monitor", "0")
    cluster.goatctl("service", "scale", "db", 0)
    shutil.rmtree(cluster.files("data").parent)
    expect(cluster.goatctl("volume", "ls"), "missing")
    expect(cluster.refusal("volume", "move", "data", "--to", home), f"should be on {home}, but has been deleted there")
    expect(cluster.refusal("volume", "rm", "data", "--node", source), f"may be the last one of data, since {home} no longer has it")
    (directory / "db").write_text("imported")
    expect(cluster.refusal("volume", "import", "data", directory, "--force"), "was deleted on the target", "docker volume rm data")
    delete_by_hand(cluster, home)
    cluster.goatctl("volume", "import", "data", directory, "--force")
    assert (cluster.files("data") / "db").read_text() == "imported"


def test_a_reader_does_not_create_the_volume_that_a_database_misses(cluster: Cluster) -> None:
    home = create_database(cluster)
    delete_by_hand(cluster, home)
    expect(cluster.goatctl("volume", "ls"), "missing")
    reading = ["--mount", "data:/data:ro", "--allow-empty-volumes", "--constraint", f"node.name=={home}", "--replicas", 0]
    cluster.create_container_service("reader", ":", *reading)
    for name in ("reader", "db"):
        expect(cluster.refusal("service", "scale", name, 1), "is gone")
    cluster.remove_services()


def test_an_empty_substitute_is_not_taken_for_the_volume_of_another_program(cluster: Cluster, directory: Path) -> None:
    cluster.docker("w1", "/volumes/create", "--json", '{"Name": "data"}')
    (cluster.files("data", "w1") / "db").write_text("rows")
    project = Project(cluster, directory, "shop")
    project.write({"db": service("data:/data")}, volumes={"data": {"external": True}})
    project.apply()
    cluster.goatctl(*backup(directory, "--pause"))
    cluster.remove_services()
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--replicas", 0)
    delete_by_hand(cluster, "w1")
    cluster.docker("w1", "/volumes/create", "--json", '{"Name": "data"}')
    expect(cluster.refusal("service", "scale", "db", 1), "was replaced by an empty one")


def test_a_dump_with_another_command_displaces_none_of_the_stack(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory, "shop")
    settings = {"store": str(directory / "store"), "password_secret": "password", "dump": "echo rows", "keep_last": 1}
    project.write({"db": service("data:/data")}, volumes={"data": {"x-goat": {"backup": settings}}})
    project.apply()
    for options in ([], ["--dump", "echo schema"]):
        cluster.goatctl("volume", "backup", "shop_data", "--monitor", "0", *options)
    assert len(cluster.read("volume", "backups", "shop_data")) == 2


def test_dumps_with_another_command_are_a_series_of_their_own(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    cluster.goatctl(*backup(directory, *DUMP, "--schedule", "0 3 29 2 *", "--keep-last", 1))
    for options in ([], ["--dump", "seq 100"]):
        cluster.goatctl("volume", "backup", "data", *options)
    assert len(cluster.read("volume", "backups", "data")) == 2
    cluster.goatctl("volume", "backup", "data")
    (cluster.files("data") / "db").write_text("later")
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
    assert rows_of(cluster) == "rows"

    (cluster.files("data") / "db").write_text("rows" * 10)
    cluster.goatctl("volume", "backup", "data")
    (cluster.files("data") / "db").write_text("x")
    for options in ([], ["--dump", "seq 100"]):
        cluster.goatctl("volume", "backup", "data", *options)
        expect(cluster.goatctl("status"), "--confirm")
    cluster.goatctl("volume", "backup", "data", "--pause")
    expect(cluster.refusal("volume", "restore", "data", "--force", *DUMP[2:]), "another command")


def test_dumps_by_hand_of_two_databases_both_stay_next_to_a_schedule(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    cluster.goatctl(*backup(directory, *DUMP, "--schedule", "0 3 29 2 *", "--keep-last", 1))
    for command in ("echo wiki", "echo shop", "echo shop"):
        cluster.goatctl("volume", "backup", "data", "--dump", command)
    assert len(cluster.read("volume", "backups", "data")) == 2


@pytest.mark.full
@pytest.mark.parametrize("replicas", [1, 0])
def test_a_restore_does_not_need_the_image_that_was_lost_with_the_node(cluster: Cluster, directory: Path, replicas: int) -> None:
    home = WORKERS[0]
    cluster.docker(home, f"/images/{SHELL}/tag?repo=lost&tag=1", "-X", "POST")
    for worker in WORKERS[1:]:
        cluster.goatctl("node", "pause", worker)
    options = ["--monitor", "0", "--mount", "data:/data", "--no-resolve-image", "--pull", "never"]
    cluster.goatctl("service", "create", "--name", "db", *options, "lost:1", "--", "sh", "-c", IDLE)
    for worker in WORKERS[1:]:
        cluster.goatctl("node", "activate", worker)
    (cluster.files("data") / "db").write_text("rows")
    cluster.goatctl(*backup(directory, "--pause"))
    cluster.testcluster("kill", home, "--with-tasks")
    try:
        wait_until("status names the way back", lambda: "volume restore data --force" in cluster.goatctl("status"))
        expect(cluster.refusal("volume", "restore", "data", "--force"), "lacks the image lost:1", "scale it to 0")
        if replicas == 0:
            cluster.goatctl("service", "scale", "db", 0, "--detach")
        else:
            cluster.goatctl("service", "update", "db", "--image", SHELL, "--no-resolve-image", "--detach")
        cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0")
        assert (cluster.files("data") / "db").read_text() == "rows"
        wait_until("the service has its replicas", lambda: len(cluster.running("db")) == replicas)
    finally:
        cluster.testcluster("start", home)
        cluster.wait_until_ready()


def test_a_move_waits_for_an_update_that_may_be_rolled_back(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory / "shop", "shop")
    volumes = {"data": {"name": "data"}}
    project.write({"db": service("data:/data", deploy={"placement": {"constraints": ["node.name==w1"]}})}, volumes=volumes)
    project.apply()
    deploy = {"update_config": {"monitor": "10m", "failure_action": "rollback"}}
    release = service("data:/data", script="trap exit TERM; until [ -e /data/fail ]; do sleep 0.1; done; exit 1", environment={"RELEASE": "2"}, deploy=deploy)
    project.write({"db": release}, volumes=volumes)
    project.apply("--detach")
    wait_until("the release runs", lambda: project.inside("db", "echo $RELEASE") == "2")
    cluster.goatctl("volume", "move", "data", "--to", "w2", "--detach")
    wait_until("the move waits", lambda: cluster.read("volume", "transfers")[-1]["waits_for"] == "the update of shop-db")
    (cluster.files("data") / "fail").touch()
    wait_until("the move has ended", lambda: not cluster.active_transfers())
    assert cluster.node_of("data") == "w1"
    wait_until("the earlier release runs", lambda: project.inside("db", "echo release$RELEASE") == "release")


def test_an_export_names_a_job_that_may_write_meanwhile(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    cluster.create_container_service("tidy", "exit", "--mount", "data:/data", "--mode", "replicated-job", "--schedule", "0 3 1 1 *")
    cluster.goatctl("service", "scale", "db", 0)
    warnings = cluster.attempt("volume", "export", "data", directory / "data.tar").stderr
    assert "a task of tidy can write" in warnings and "of db" not in warnings


def test_a_restore_says_that_a_failing_job_is_tried_again(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    cluster.goatctl(*backup(directory, "--pause"))
    cluster.create_container_service("migrate", ":", "--mount", "data:/data", "--mode", "replicated-job", "--detach")
    wait_until("the job runs", lambda: cluster.running("migrate"))
    restore = cluster.attempt("volume", "restore", "data", "--force", "--detach")
    expect(restore.stderr, "it is tried again, also on the new data of data", "`goatctl job stop migrate`")
    cluster.goatctl("job", "stop", "migrate")
    wait_until("the restore has ended", lambda: not cluster.active_transfers())


def test_an_export_warns_of_an_empty_volume_and_of_a_failed_load(cluster: Cluster, directory: Path) -> None:
    def warnings(archive: str) -> str:
        export = cluster.attempt("volume", "export", "data", directory / archive)
        assert export.returncode == 0, export.stderr
        return export.stderr

    cluster.create_container_service("db", ":", "--mount", "data:/data")
    expect(warnings("empty.tar"), "so the export has no data")
    (cluster.files("data") / "db").write_text("rows")
    cluster.goatctl(*backup(directory, *DUMP))
    whole = warnings("whole.tar")
    assert "no data" not in whole and "its backups" not in whole
    cluster.refusal("volume", "restore", "data", "--force", "--load", "sh -c 'head -c 2 >/data/db; exit 1'")
    expect(warnings("part.tar"), "does not have the data of its backups")


def test_an_import_warns_if_others_cannot_read_the_volume(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    (directory / "private").mkdir(mode=0o700)
    (directory / "private/page").write_text("text")
    imported = cluster.attempt("volume", "import", "data", directory / "private", "--force", "--monitor", "0")
    expect(imported.stderr, "the mode 700, so other users cannot read it")


@pytest.mark.parametrize(("file", "kind"), [("cache", "file"), ("app.conf/inner", "directory")])
def test_files_in_the_way_of_a_mount_are_refused_before_a_task_stops(cluster: Cluster, directory: Path, file: str, kind: str) -> None:
    cluster.goatctl("config", "create", f"under-{kind}", "-", stdin="text")
    create_database(cluster, "--mount", "type=tmpfs,target=/data/cache", "--config", f"source=under-{kind},target=/data/app.conf")
    (task,) = cluster.running("db")
    (directory / file).parent.mkdir(exist_ok=True)
    (directory / file).write_text("text")
    expect(cluster.refusal("volume", "import", "data", directory, "--force"), f"is a {kind} in the new files")
    assert ([it["id"] for it in cluster.running("db")], rows_of(cluster)) == ([task["id"]], "rows")


@pytest.mark.parametrize("releases", ["releases", "/data/releases"], ids=["relative", "absolute"])
def test_a_mount_point_behind_a_link_is_added_or_refused(cluster: Cluster, directory: Path, releases: str) -> None:
    def release(number: int) -> Path:
        files = directory / str(number)
        (files / f"releases/{number}").mkdir(parents=True)
        (files / f"releases/{number}/page").write_text(str(number))
        (files / "current").symlink_to(f"{releases}/{number}")
        return files

    (release(1) / "releases/1/uploads").mkdir()
    cluster.goatctl("volume", "import", "data", directory / "1")
    cluster.create_container_service("web", IDLE, "--mount", "data:/data:ro", "--mount", "type=tmpfs,target=/data/current/uploads")
    cluster.goatctl("volume", "import", "data", release(2), "--force", "--monitor", "0")
    assert cluster.goatctl("exec", "web.1", "cat", "/data/current/page") == "2"
    (release(3) / "releases/3/uploads").touch()
    expect(cluster.refusal("volume", "import", "data", directory / "3", "--force"), "releases/3/uploads is a file in the new files")
    assert cluster.goatctl("exec", "web.1", "cat", "/data/current/page") == "2"


def test_the_mount_points_of_a_tmpfs_with_options_and_of_a_former_link_are_added(cluster: Cluster, directory: Path) -> None:
    for name in ("old/cache", "old/html", "new"):
        (directory / name).mkdir(parents=True)
    (directory / "old/uploads").symlink_to("../shared/uploads")
    (directory / "new/page").write_text("new")
    cluster.goatctl("volume", "import", "site", directory / "old")
    project = Project(cluster, directory / "project", "inner")
    web = service("site:/app:ro", "up:/app/uploads", tmpfs=["/app/cache:uid=33"], working_dir="/app/html")
    project.write({"web": web}, volumes={"site": {"name": "site"}, "up": {}})
    project.apply()
    project.inside("web", "echo picture >/app/uploads/file")
    cluster.goatctl("volume", "import", "site", directory / "new", "--force", "--monitor", "0")
    assert project.inside("web", "cat /app/uploads/file /app/page").split() == ["picture", "new"]


def test_an_import_without_files_says_so(cluster: Cluster, directory: Path) -> None:
    (directory / "nothing").mkdir()
    expect(cluster.attempt("volume", "import", "data", directory / "nothing").stderr, "has no files, so it leaves data empty")


def test_a_volume_that_is_bound_into_another_one_counts_as_its_user(cluster: Cluster, directory: Path) -> None:
    home = create_database(cluster)
    (cluster.files("data") / "up").mkdir()
    cluster.goatctl(*backup(directory, "--pause"))
    mount = f"type=volume,source=up,target=/up,volume-opt=type=none,volume-opt=o=bind,volume-opt=device={cluster.files('data')}/up"
    cluster.create_container_service("up", ":", "--mount", mount, "--constraint", f"node.name=={home}")
    for command in (["restore", "data", "--force"], ["move", "data"]):
        expect(cluster.refusal("volume", *command), "mounts it by its path")


@pytest.mark.full
def test_a_restore_that_begins_during_the_checks_of_a_backup_keeps_its_own(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    cluster.goatctl(*backup(directory, "--pause", "--keep-last", "1"))
    (wanted,) = cluster.read("volume", "backups", "data")
    (cluster.files("data") / "db").write_text("evil")
    cluster.goatctl(*backup(directory, "--detach"))
    wait_until("the backup is checked", lambda: cluster.read("volume", "transfers")[-1]["phase"] == "finishing", longest_pause=0.05)
    cluster.goatctl("volume", "restore", "data", "--as", "check", "--backup", wanted["id"])
    assert (cluster.files("check") / "db").read_text() == "rows"


def test_an_import_says_that_a_group_can_no_longer_write(cluster: Cluster, directory: Path) -> None:
    create_database(cluster)
    cluster.files("data").chmod(0o775)
    (directory / "files").mkdir(mode=0o755)
    (directory / "files/db").write_text("new")
    ended = cluster.attempt("volume", "import", "data", directory / "files", "--force", "--monitor", "0")
    expect(ended.stderr, "had the group 0 and the mode 775")


def test_a_backup_names_the_work_that_it_has_made_run_twice(cluster: Cluster, directory: Path) -> None:
    create_database(cluster, "--restart", "no")
    expect(cluster.attempt(*backup(directory, "--stop")).stderr, "db was stopped, and starts again from its beginning")
    assert "starts again" not in cluster.attempt(*backup(directory, "--stop")).stderr


def test_a_backup_names_the_import_of_a_stack_that_it_has_broken_off(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory / "shop", "shop")
    server = service("data:/data", script="trap 'exit 0' TERM; while sleep 0.1; do :; done")
    loader = service("data:/data", script="trap 'exit 1' TERM; while sleep 0.1; do :; done")
    project.write({"app": server, "import": loader}, volumes={"data": {}})
    project.apply()
    warnings = cluster.attempt(*backup(directory, "--stop", volume="shop_data")).stderr
    expect(warnings, "shop-import was stopped, and starts again from its beginning", 'give it `restart: "no"`')
    assert "shop-app was stopped" not in warnings
