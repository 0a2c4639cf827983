"""A slow or damaged store, a wrong clock and files that change unseen: a restore has the newest data, or says that it has not."""

import json
import mmap
import os
import platform
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from support.cluster import SHELL, Cluster, started_cluster
from support.programs import (
    TIMEOUT_SECONDS,
    expect,
    output_of_failure,
    run,
    temporary_directory,
)
from support.projects import Project, service
from support.restic import PASSWORD, locked, locks, restic
from support.sample_data import other_than
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic")]

# While the cluster runs, the first restic in PATH is the one with the hook. A hook that called it would never end.
REAL_RESTIC = shutil.which("restic")


@pytest.fixture(scope="module")
def hook() -> Iterator[Path]:
    """A script that runs in the shell that becomes a node's restic, if it exists."""
    with temporary_directory() as path:
        (path / "restic").write_text(f'#!/bin/sh\n[ ! -e {path}/hook ] || . {path}/hook\nexec {REAL_RESTIC} "$@"\n')
        (path / "restic").chmod(0o755)
        yield path / "hook"


@pytest.fixture(scope="module")
def shared_cluster(programs: Path, hook: Path) -> Iterator[Cluster]:
    with (
        mock.patch.dict(os.environ, PATH=f"{hook.parent}:{os.environ['PATH']}"),
        started_cluster(programs, "--daemons", "--managers", "1") as cluster,
    ):
        cluster.add_image(SHELL)
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster, hook: Path) -> Cluster:
    """The shared cluster, with a service `db` on an empty volume `data` that has no backups."""
    hook.unlink(missing_ok=True)
    shared_cluster.remove_services()
    shared_cluster.goatctl("volume", "backup", "data", "--forget")
    shared_cluster.remove_volumes()
    shared_cluster.create_container_service("db", ":", "--mount", "data:/data")
    return shared_cluster


def back_up(cluster: Cluster, directory: Path, *options: object) -> None:
    cluster.goatctl("volume", "backup", "data", "--store", directory / "store", "--password-secret", "password", "--monitor", "0", *options)


def save(cluster: Cluster, directory: Path, rows: str, *options: object) -> None:
    (cluster.files("data") / "db").write_text(rows)
    back_up(cluster, directory, "--pause", *options)


def restored(cluster: Cluster, *options: object) -> str:
    cluster.goatctl("volume", "restore", "data", "--force", "--monitor", "0", *options)
    return cluster.goatctl("exec", "db.1", "cat", "/data/db")


def test_a_dump_is_whole_although_restic_reads_it_long_after_its_command_has_ended(cluster: Cluster, directory: Path, hook: Path) -> None:
    # Docker drops the unread output of a command after 2 s. The dump writes until the pipes between the two are full.
    ended = cluster.files("data") / "ended"
    hook.write_text(f'case "$*" in *--stdin*) until [ -s {ended} ]; do sleep 0.1; done; sleep 4;; esac')
    dump = "n=0; while [ $n -lt 400 ] && timeout 1 head -c 4096 /dev/zero; do n=$((n + 1)); done; echo $n >/data/ended"
    back_up(cluster, directory, "--dump", f"sh -c '{dump}'")
    assert len(restic(directory / "store", "dump", "latest", "dump")) == int(ended.read_text()) * 4_096


def test_a_restore_names_the_lost_node_that_has_returned_during_it(cluster: Cluster, directory: Path, hook: Path) -> None:
    save(cluster, directory, "saved")
    home = cluster.node_of("data")
    hook.write_text(f'case " $* " in *" restore "*) touch {directory}/waits; until [ -e {directory}/go ]; do sleep 0.1; done;; esac')
    cluster.testcluster("kill", home, "--with-tasks")
    wait_until("status names the way back", lambda: "`goatctl volume restore data --force`" in cluster.goatctl("status"))
    with cluster.in_background("volume", "restore", "data", "--force", "--monitor", "0", log=directory / "log") as client:
        wait_until("the download has begun", (directory / "waits").exists)
        cluster.repair()
        (directory / "go").touch()
        assert client.wait(TIMEOUT_SECONDS) == 0
    expect((directory / "log").read_text(), f"copy of data on {home} may be newer", "has returned during the restore")


def test_a_write_to_a_mapped_page_is_in_the_backup_after_a_pause(cluster: Cluster, directory: Path) -> None:
    if run("stat", "--file-system", "--format=%T", cluster.root).strip() == "tmpfs":
        pytest.skip("requires a temporary directory on a disk")
    path = cluster.files("data") / "db"
    path.write_text("...")
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as page:
        page[:] = b"old"
        back_up(cluster, directory, "--pause")
        page[:] = b"new"
    back_up(cluster, directory, "--stop")
    assert restored(cluster) == "new"


def test_a_command_next_to_postgresql_is_not_killed_during_a_pause(cluster: Cluster, directory: Path, hook: Path) -> None:
    files = cluster.files("data")
    # The agent knows that server by the name of a process.
    (files / "postgres").write_text("#!/bin/sh\necho >/data/began; sleep 600\n")
    (files / "postgres").chmod(0o755)
    with cluster.in_background("exec", "db.1", "/data/postgres", log=directory / "log") as client:
        wait_until("the command runs", (files / "began").exists)
        node, container = cluster.node_of("data"), cluster.running("db")[0]["container_id"]
        commands = json.loads(cluster.docker(node, f"/containers/{container}/json"))["ExecIDs"]

        def states() -> list[Any]:
            return [json.loads(cluster.docker(node, f"/exec/{command}/json")) for command in commands]

        commands = [state["ID"] for state in states() if state["Running"]]
        # The pause outlasts the 3 s that an interrupted command gets.
        hook.write_text(f'if [ "$1" = backup ]; then kill {client.pid}; sleep 5; fi')
        back_up(cluster, directory, "--pause")
    wait_until("the command has ended", lambda: not any(state["Running"] for state in states()))
    # Without ptrace, it ends of the interrupt. A killed one has 137.
    assert [state["ExitCode"] for state in states()] == [1 if platform.machine() == "x86_64" else 130]


def test_a_paused_backup_is_repeated_if_its_task_ends_meanwhile(cluster: Cluster, directory: Path, hook: Path) -> None:
    files = cluster.files("data")
    (files / "db").write_text("torn")
    # The first backup reads the files, and ends only after the task has.
    once = f'if [ "$1" = backup ] && mkdir {directory}/began 2>/dev/null; then {REAL_RESTIC} "$@"; touch {directory}/read'
    hook.write_text(f"{once}; until [ -e {directory}/ended ]; do sleep 0.1; done; exit; fi")
    back_up(cluster, directory, "--pause", "--detach")
    wait_until("restic has read the files", (directory / "read").exists)
    cluster.goatctl("service", "scale", "db", 0)
    (files / "db").write_text("whole")
    (directory / "ended").touch()
    wait_until("the backup has ended", lambda: not cluster.active_transfers())
    assert restic(directory / "store", "dump", "latest", "_data/db") == "whole"


def test_a_backup_from_a_clock_that_was_ahead_does_not_stay_the_newest(cluster: Cluster, directory: Path, hook: Path) -> None:
    hook.write_text('[ "$1" != backup ] || set -- "$@" --time "2099-01-01 03:00:00"')
    save(cluster, directory, "first", "--keep-last", 2)
    hook.unlink()
    save(cluster, directory, "second")
    save(cluster, directory, "third")
    assert restored(cluster) == "third"
    assert restored(cluster, "--backup", cluster.read("volume", "backups", "data")[0]["id"]) == "second"


def test_a_restore_does_not_silently_skip_a_damaged_backup(cluster: Cluster, directory: Path, hook: Path) -> None:
    # Another node has no copy of the store's list.
    hook.write_text('set -- "$@" --no-cache')
    save(cluster, directory, "first")
    save(cluster, directory, "second")
    first, second = cluster.read("volume", "backups", "data")
    (directory / "store/snapshots" / second["id"]).write_text("")
    expect(cluster.refusal("volume", "restore", "data", "--force"), f"{second['id'][:8]}, is missing or damaged", "--backup")
    assert restored(cluster, "--backup", first["id"]) == "first"


def test_a_backup_by_hand_keeps_that_of_the_schedule(cluster: Cluster, directory: Path) -> None:
    save(cluster, directory, "good", "--keep-daily", 7)
    (by_hand,) = cluster.read("volume", "backups")
    cluster.goatctl("volume", "backup", "data", "--schedule", "* * * * *")
    wait_until("the schedule has saved", lambda: cluster.read("volume", "backups")[0]["last_backup"] != by_hand["last_backup"], timeout=180)
    for schedule in ("0 3 29 2 *", ""):
        cluster.goatctl("volume", "backup", "data", "--schedule", schedule)
        wait_until("no backup runs", lambda: not cluster.active_transfers())
        save(cluster, directory, "doubtful")
    assert restored(cluster, "--backup", cluster.read("volume", "backups", "data")[0]["id"]) == "good"


def test_a_new_cluster_passes_over_no_backup_that_cannot_be_read(cluster: Cluster, directory: Path) -> None:
    save(cluster, directory, "monday")
    earlier = set((directory / "store/snapshots").iterdir())
    save(cluster, directory, "friday")
    (newest,) = set((directory / "store/snapshots").iterdir()) - earlier
    os.truncate(newest, 100)
    cluster.goatctl("volume", "backup", "data", "--forget")
    store = ["--store", directory / "store", "--password-secret", "password"]
    expect(cluster.refusal("volume", "restore", "data", "--force", *store), f"the backup {newest.name[:8]} in the store cannot be read")
    expect(cluster.attempt("volume", "backups", "data", *store).stderr, f"the list lacks the backup {newest.name[:8]}")
    assert restored(cluster, *store, "--backup", earlier.pop().name) == "monday"


def test_a_dump_that_asks_for_a_password_fails_instead_of_waiting(cluster: Cluster, directory: Path) -> None:
    store = ["--store", directory / "store", "--password-secret", "password"]
    dump = "sh -c 'read -r password || { echo no password supplied >&2; exit 1; }'"
    expect(cluster.refusal("volume", "backup", "data", *store, "--dump", dump), "no password supplied")


def test_a_dump_with_a_pipe_gets_a_warning_and_fails_if_its_program_is_killed(cluster: Cluster, directory: Path) -> None:
    (cluster.files("data") / "dumper").write_text("seq 1000; kill -9 $$")
    store = ["--store", directory / "store", "--password-secret", "password"]
    expect(cluster.refusal("volume", "backup", "data", *store, "--dump", "sh -c 'sh /data/dumper | gzip'"), "pipefail", "Killed")


def test_what_a_failed_backup_has_left_in_the_store_is_not_restored(cluster: Cluster, directory: Path, hook: Path) -> None:
    save(cluster, directory, "whole")
    (cluster.files("data") / "db").write_text("part")
    # restic ends with 3 if it could not read a file. `forget` fails while another program uses the store.
    once = f'if [ "$1" = backup ] && mkdir {directory}/began 2>/dev/null; then {REAL_RESTIC} "$@"; exit 3; fi'
    hook.write_text(f'{once}; [ "$1" != forget ] || exit 1')
    expect(cluster.refusal("volume", "backup", "data"), "the incomplete backup is still in the store")
    hook.unlink()
    assert len(cluster.read("volume", "backups", "data")) == 2
    assert restored(cluster) == "whole"
    save(cluster, directory, "later", "--keep-last", 2)
    assert restored(cluster, "--backup", cluster.read("volume", "backups", "data")[0]["id"]) == "whole"


def test_a_link_is_not_saved_in_place_of_the_files(cluster: Cluster, directory: Path) -> None:
    files = cluster.files("data")
    cluster.goatctl("service", "scale", "db", 0)
    moved = files.rename(files.with_name("disk"))
    files.symlink_to(moved)
    refusal = cluster.attempt("volume", "backup", "data", "--stop", "--store", directory / "store", "--password-secret", "password")
    files.unlink()
    moved.rename(files)
    expect(output_of_failure(refusal), "is a link")


def test_no_store_is_created_among_the_files_of_another_program(cluster: Cluster, directory: Path) -> None:
    upload = directory / "store/data/ab" / ("ab" * 32)
    upload.parent.mkdir(parents=True)
    upload.write_text("photo")
    options = ["--pause", "--store", directory / "store", "--password-secret", "password", "--keep-last", 1]
    expect(cluster.refusal("volume", "backup", "data", *options), "which restic could delete", "store/backups")
    assert [path.name for path in (directory / "store").iterdir()] == ["data"]


def test_the_first_backup_of_a_volume_does_not_replace_a_store_that_is_missing(cluster: Cluster, directory: Path) -> None:
    save(cluster, directory, "rows")
    (directory / "store").rename(directory / "unmounted")
    cluster.goatctl("volume", "restore", "data", "--as", "other", "--to", cluster.node_of("data"), "--store", directory / "unmounted")
    cluster.refusal("volume", "backup", "other", "--stop", "--store", f"{directory}/store/", "--password-secret", "password")
    assert not (directory / "store/config").exists()


@pytest.mark.parametrize("part", ["contents", "directories", "index"])
def test_no_backup_succeeds_in_a_store_that_has_lost_a_file(cluster: Cluster, directory: Path, part: str) -> None:
    rows = os.urandom(100_000).hex()
    save(cluster, directory, rows)
    directories, contents = sorted((directory / "store/data").glob("*/*"), key=lambda pack: pack.stat().st_size)
    if part == "index":
        os.truncate(next((directory / "store/index").iterdir()), 50)
    else:
        (contents if part == "contents" else directories).unlink()
    (cluster.files("data") / "added").touch()
    expect(cluster.refusal("volume", "backup", "data"), "the store has lost a file", "rebuild-index")
    restic(directory / "store", "rebuild-index")
    cluster.goatctl("volume", "backup", "data")
    assert restic(directory / "store", "dump", "latest", "/_data/db") == rows


def test_a_backup_whose_data_is_pruned_meanwhile_is_no_success(cluster: Cluster, directory: Path, hook: Path) -> None:
    (cluster.files("data") / "db").write_text("rows")
    hook.write_text(f'if [ "$1" = backup ]; then {REAL_RESTIC} "$@"; rm -f {directory}/store/data/*/*; exit; fi')
    store = ["--store", directory / "store", "--password-secret", "password"]
    expect(cluster.refusal("volume", "backup", "data", "--pause", *store), "the store has lost a file")


@pytest.mark.full
@pytest.mark.parametrize(("part", "problem"), [("index", "the store has lost a file"), ("snapshots", "cannot be read")])
def test_the_cache_hides_no_upload_that_was_cut_short(cluster: Cluster, directory: Path, hook: Path, part: str, problem: str) -> None:
    (cluster.files("data") / "db").write_text("rows")
    # Before 0.17, the tag with the size replaces the snapshot.
    hook.write_text(f'case $1 in backup | tag) {REAL_RESTIC} "$@"; truncate -s 50 {directory}/store/{part}/*; exit;; esac')
    store = ["--store", directory / "store", "--password-secret", "password"]
    expect(cluster.refusal("volume", "backup", "data", "--pause", *store), problem)


@pytest.mark.full
def test_a_restic_that_ends_at_an_unreadable_backup_gets_the_remedy(cluster: Cluster, directory: Path, hook: Path) -> None:
    save(cluster, directory, "rows")
    hook.write_text('case "$*" in *snapshots*) echo "failed to load snapshot ec927fa2: invalid data returned" >&2; exit 1;; esac')
    for command in ("backups", "backup"):
        expect(cluster.refusal("volume", command, "data"), "move the file snapshots/ec927fa2* out of the store")


@pytest.mark.full
@pytest.mark.parametrize("damage", ["rm -f index/*", "truncate -s 50 $(ls -S data/*/* | head -1)"], ids=["index", "contents"])
def test_a_backup_whose_prune_damages_the_store_is_no_success(cluster: Cluster, directory: Path, hook: Path, damage: str) -> None:
    rows = os.urandom(100_000).hex()
    save(cluster, directory, rows, "--keep-last", 1)
    hook.write_text(f'case $1 in prune) {REAL_RESTIC} "$@"; cd {directory}/store && {damage}; exit;; esac')
    expect(cluster.refusal("volume", "backup", "data"), "old ones were deleted", "may be damaged", "rebuild-index")
    hook.unlink()
    restic(directory / "store", "rebuild-index")
    cluster.goatctl("volume", "backup", "data")
    assert restored(cluster) == rows


def test_a_path_that_no_restore_could_create_is_not_saved(cluster: Cluster, directory: Path) -> None:
    longest = "/".join(["d" * 199] * 19) + "d"
    cluster.goatctl("exec", "db.1", "--", "mkdir", "-p", f"/data/{longest}")
    save(cluster, directory, "rows")
    assert restored(cluster) == "rows"
    cluster.goatctl("exec", "db.1", "touch", f"/data/{longest}/{'f' * 200}")
    expect(cluster.refusal("volume", "backup", "data"), "a path of more than 3800 bytes")


def test_a_damaged_backup_displaces_no_good_one(cluster: Cluster, directory: Path) -> None:
    save(cluster, directory, "good", "--keep-last", 2)
    save(cluster, directory, os.urandom(100_000).hex())
    max((directory / "store/data").glob("*/*"), key=lambda pack: pack.stat().st_size).unlink()
    restic(directory / "store", "rebuild-index")
    (cluster.files("data") / "db").write_text(os.urandom(100_000).hex())
    expect(cluster.refusal("volume", "backup", "data"), "old ones were not deleted", "restic check")
    assert restored(cluster, "--backup", cluster.read("volume", "backups", "data")[0]["id"]) == "good"


def test_restic_yields_to_the_agent(cluster: Cluster, directory: Path, hook: Path) -> None:
    hook.write_text(f"nice >{directory}/niceness")
    save(cluster, directory, "rows")
    assert int((directory / "niceness").read_text()) == min(os.nice(0) + 10, 19)


@pytest.mark.parametrize("is_rehearsed", [False, True], ids=["before a deletion", "after a failed restore"])
def test_a_backup_that_refers_to_damaged_contents_displaces_no_good_one(cluster: Cluster, directory: Path, is_rehearsed: bool) -> None:
    store = directory / "store"
    rows = os.urandom(100_000).hex()
    save(cluster, directory, "good", "--keep-last", 9 if is_rehearsed else 2)
    save(cluster, directory, rows)
    pack = max((store / "data").glob("*/*"), key=lambda pack: pack.stat().st_size)
    with pack.open("r+b") as file:
        file.seek(1_000)
        file.write(b"damage")
    if is_rehearsed:
        refusal = cluster.refusal("volume", "restore", "data", "--as", "check", "--to", other_than(cluster.node_of("data")))
        expect(refusal, "cannot be read", "--backup ID", "rebuild-index")
    expect(cluster.refusal("volume", "backup", "data"), f"{pack.relative_to(store)} of the store is damaged", "rebuild-index")
    # No backup expires, so the store is not read again.
    expect(cluster.refusal("volume", "backup", "data", "--keep-last", 9), "of the store is damaged")
    assert restic(store, "dump", cluster.read("volume", "backups", "data")[0]["id"], "/_data/db") == "good"
    pack.rename(directory / "damaged")
    restic(store, "rebuild-index")
    cluster.goatctl("volume", "backup", "data")
    assert restored(cluster) == rows


def test_a_failed_backup_hides_no_dump_and_outlasts_its_life(cluster: Cluster, directory: Path, hook: Path) -> None:
    (cluster.files("data") / "db").write_text("rows")
    back_up(cluster, directory, "--dump", "cat /data/db", "--load", "sh -c 'cat >/data/db'", "--keep-last", 1)
    (cluster.files("data") / "db").write_text("part")
    hook.write_text(f'case $1 in backup) {REAL_RESTIC} "$@"; exit 3;; forget) exit 1;; esac')
    expect(cluster.refusal("volume", "backup", "data", "--pause"), "the incomplete backup is still in the store")
    hook.unlink()
    assert restored(cluster) == "rows"
    (directory / "other").mkdir()
    (directory / "other/db").write_text("other")
    cluster.goatctl("volume", "import", "data", directory / "other", "--force", "--monitor", "0")
    back_up(cluster, directory, "--confirm")
    back_up(cluster, directory)
    assert [row["method"] for row in cluster.read("volume", "backups", "data")] == ["dump", "pause", "dump"]


def test_a_dump_that_sqlite_has_rolled_back_is_not_saved(cluster: Cluster, directory: Path) -> None:
    (cluster.files("data") / "db").write_text("BEGIN TRANSACTION;\nROLLBACK; -- due to errors\n")
    store = ["--store", directory / "store", "--password-secret", "password"]
    expect(cluster.refusal("volume", "backup", "data", *store, "--dump", "cat /data/db"), "the dump ends with a rollback")


def held_in(directory: Path) -> str:
    """Returns commands for a hook that create the file `held`, and wait until it is gone."""
    return f"touch {directory}/held; while [ -e {directory}/held ]; do sleep 0.1; done"


def test_a_foreign_lock_postpones_the_retention_with_a_warning(cluster: Cluster, directory: Path, hook: Path) -> None:
    save(cluster, directory, "old", "--keep-last", 1)
    hook.write_text(f'if [ "$1" = forget ] && mkdir {directory}/began 2>/dev/null; then {held_in(directory)}; fi')
    save(cluster, directory, "new", "--detach")
    wait_until("the retention has begun", (directory / "held").exists)
    (backup,) = cluster.active_transfers()
    with locked(directory / "store"):
        (directory / "held").unlink()
        wait_until("the backup has ended", lambda: not cluster.active_transfers())
    (ended,) = [row for row in cluster.read("volume", "transfers") if row["id"] == backup["id"]]
    assert ended["phase"] == "done", ended
    expect(ended["warning"], "old backups stay", "has locked the store")
    assert len(cluster.read("volume", "backups", "data")) == 2


def test_a_backup_deletes_nothing_while_another_volume_is_restored(cluster: Cluster, directory: Path, hook: Path) -> None:
    save(cluster, directory, "old", "--keep-last", 1)
    hook.write_text(f'case "$*" in *--verify*) {held_in(directory)};; esac')
    cluster.goatctl("volume", "restore", "data", "--as", "copy", "--to", cluster.node_of("data"), "--detach")
    wait_until("the restore has chosen its backup", (directory / "held").exists)
    (cluster.files("data") / "db").write_text("new")
    backup = cluster.attempt("volume", "backup", "data")
    (directory / "held").unlink()
    wait_until("the restore has ended", lambda: not cluster.active_transfers())
    assert backup.returncode == 0, backup
    expect(backup.stderr, "a restore reads the store")
    assert len(cluster.read("volume", "backups", "data")) == 2
    assert (cluster.files("copy") / "db").read_text() == "old"


def test_a_cancelled_backup_leaves_no_lock(cluster: Cluster, directory: Path) -> None:
    began = cluster.files("data") / "began"
    # restic starts only after the first 8 KiB of a dump.
    back_up(cluster, directory, "--dump", "sh -c 'seq 9999; touch /data/began; exec sleep 600'", "--detach")
    wait_until("restic reads the dump", lambda: began.exists() and locks(directory / "store"))
    cluster.goatctl("volume", "cancel", "data")
    wait_until("the backup and its lock are gone", lambda: not cluster.active_transfers() and not locks(directory / "store"))
    save(cluster, directory, "rows")
    assert len(cluster.read("volume", "backups", "data")) == 1
    assert restored(cluster) == "rows"


def test_a_store_without_a_bucket_is_created(cluster: Cluster, directory: Path, hook: Path) -> None:
    hook.write_text(f'case "$*" in snapshots*) [ -e {directory}/store/config ] || {{ echo "Fatal: NoSuchBucket" >&2; exit 1; }};; esac')
    save(cluster, directory, "rows")
    assert restic(directory / "store", "dump", "latest", "/_data/db") == "rows"


def test_a_return_to_an_earlier_store_does_not_restore_its_old_backup_unasked(cluster: Cluster, directory: Path) -> None:
    save(cluster, directory / "a", "old")
    save(cluster, directory / "b", "new", "--keep-last", 2)
    ended = cluster.attempt("volume", "backup", "data", "--store", directory / "a/store", "--schedule", "0 3 29 2 *")
    expect(cluster.refusal("volume", "restore", "data", "--force"), "--store", "--backup")
    expect(cluster.attempt("volume", "backups", "--store", directory / "b/store").stderr, "no store is read")
    expect(ended.stderr, "--keep-last 2 does not apply")
    assert restored(cluster, "--store", directory / "b/store") == "new"


def test_the_stored_load_command_does_not_get_the_dump_of_another_command_unasked(cluster: Cluster, directory: Path) -> None:
    (cluster.files("data") / "db").write_text("rows")
    back_up(cluster, directory, "--dump", "cat /data/db", "--load", "sh -c 'cat >/data/db'")
    cluster.goatctl("volume", "backup", "data", "--schedule", "0 3 29 2 *")
    back_up(cluster, directory, "--dump", "echo other")
    regular = cluster.read("volume", "backups", "data")[0]["id"][:8]
    expect(cluster.refusal("volume", "restore", "data", "--force"), "another command", f"--backup {regular}")
    expect(cluster.refusal("volume", "restore", "data", "--force", "--load", "sh -c 'cat >/data/db'"), "another command")
    assert restored(cluster, "--backup", regular) == "rows"


@pytest.mark.full
def test_a_dump_from_before_a_change_of_the_stored_command_needs_its_load_command(cluster: Cluster, directory: Path) -> None:
    load = ["--load", "sh -c 'cat >/data/db'"]
    (cluster.files("data") / "db").write_text("rows")
    back_up(cluster, directory, "--dump", "printf wiki", *load)
    cluster.goatctl("volume", "backup", "data", "--dump", "cat /data/db", "--schedule", "0 3 29 2 *")
    (dump,) = cluster.read("volume", "backups", "data")
    for options in ([], ["--backup", dump["id"]]):
        expect(cluster.refusal("volume", "restore", "data", "--force", *options), "another command", "--load")
    assert (cluster.files("data") / "db").read_text() == "rows"
    assert restored(cluster, "--backup", dump["id"], *load) == "wiki"


@pytest.mark.full
def test_a_restore_names_the_unrecorded_volume_that_it_replaces(cluster: Cluster, directory: Path) -> None:
    save(cluster, directory, "rows")
    cluster.docker("w1", "/volumes/create", "-H", "Content-Type: application/json", "-d", '{"Name": "by-hand"}')
    for name, is_named in (("by-hand", True), ("fresh", False)):
        ended = cluster.attempt("volume", "restore", "data", "--as", name, "--to", "w1", "--force", "--monitor", "0")
        assert ended.returncode == 0, ended.stderr
        assert (f"replaces the Docker volume {name} on w1" in ended.stderr) == is_named


@pytest.mark.full
def test_a_list_of_backups_is_refused_for_an_unknown_name(cluster: Cluster, directory: Path) -> None:
    save(cluster, directory, "rows")
    store = ["--store", directory / "store", "--password-secret", "password"]
    expect(cluster.refusal("volume", "backups", "dtaa", *store), 'no volume "dtaa"')


def test_a_backup_whose_files_were_cut_replaces_no_data(cluster: Cluster, directory: Path, hook: Path) -> None:
    save(cluster, directory, "rows")
    # The result of `restic repair snapshots`, which 0.14 lacks.
    hook.write_text(f'case "$*" in *--verify*) {REAL_RESTIC} "$@"; truncate -s 1 "$7/_data/db"; exit;; esac')
    expect(cluster.refusal("volume", "restore", "data", "--force"), "has only 1 of the 4 bytes")
    assert (cluster.files("data") / "db").read_text() == "rows"


def test_a_restore_does_not_depend_on_the_cache_of_its_node(cluster: Cluster, directory: Path, hook: Path) -> None:
    hook.write_text(f"export RESTIC_CACHE_DIR={directory}/cache")
    save(cluster, directory, "rows")
    cached = [path for path in (directory / "cache").glob("*/*/*/*") if path.is_file()]
    assert cached
    for path in cached:
        path.write_bytes(bytes(path.stat().st_size))
    assert restored(cluster) == "rows"


def test_a_backup_that_does_not_fit_leaves_no_data_in_the_store(cluster: Cluster, directory: Path, hook: Path) -> None:
    save(cluster, directory, "rows")
    packs = set(directory.glob("store/data/*/*"))
    unused = directory / "store/data/00" / ("0" * 64)
    hook.write_text(f'if [ "$1" = backup ]; then seq 99 >{unused}; echo "Fatal: no space left on device" >&2; exit 1; fi')
    expect(cluster.refusal("volume", "backup", "data"), "no space for the backup; add space")
    assert set(directory.glob("store/data/*/*")) == packs


@pytest.mark.full
def test_an_agent_that_stops_during_a_backup_leaves_no_task_paused(cluster: Cluster, directory: Path, hook: Path) -> None:
    home = cluster.node_of("data")

    def states() -> set[str]:
        return {container["State"] for container in json.loads(cluster.docker(home, "/containers/json"))}

    hook.write_text(f'if [ "$1" = backup ] && mkdir {directory}/began 2>/dev/null; then {held_in(directory)}; fi')
    save(cluster, directory, "rows", "--detach")
    wait_until("restic has begun", (directory / "held").exists)
    assert "paused" in states()
    cluster.testcluster("stop", home)
    try:
        wait_until("the task continues without its agent", lambda: states() == {"running"})
    finally:
        (directory / "held").unlink()
        cluster.repair()
    wait_until("the backup has ended", lambda: not cluster.active_transfers())


@pytest.mark.full
def test_no_file_is_copied_into_a_task_that_a_backup_has_paused(cluster: Cluster, directory: Path, hook: Path) -> None:
    hook.write_text(f'if [ "$1" = backup ] && mkdir {directory}/began 2>/dev/null; then {held_in(directory)}; fi')
    save(cluster, directory, "rows", "--detach")
    wait_until("restic has begun", (directory / "held").exists)
    (directory / "db").write_text("later")
    try:
        expect(cluster.refusal("cp", directory / "db", "db.1:/data"), "paused")
    finally:
        (directory / "held").unlink()
    wait_until("the backup has ended", lambda: not cluster.active_transfers())
    assert (cluster.files("data") / "db").read_text() == "rows"
    cluster.goatctl("cp", directory / "db", "db.1:/data")
    assert (cluster.files("data") / "db").read_text() == "later"


@pytest.mark.full
def test_the_load_of_a_side_dump_does_not_end_the_doubt_after_a_failed_load(cluster: Cluster, directory: Path) -> None:
    (cluster.files("data") / "db").write_text("rows")
    back_up(cluster, directory, "--dump", "cat /data/db", "--load", "sh -c 'cat >/data/db'", "--keep-last", "1")
    cluster.goatctl("volume", "backup", "data", "--schedule", "0 3 29 2 *")
    (whole,) = cluster.read("volume", "backups", "data")
    cluster.goatctl("volume", "backup", "data", "--dump", "printf roles")
    (side,) = (it for it in cluster.read("volume", "backups", "data") if it["id"] != whole["id"])
    cluster.refusal("volume", "restore", "data", "--force", "--backup", whole["id"], "--load", "sh -c 'printf row >/data/db; exit 1'")
    load_side = ["--backup", side["id"], "--load", "sh -c 'cat >/data/roles'"]
    assert restored(cluster, *load_side) == "row"
    expect(cluster.refusal("volume", "backup", "data"), "--confirm")
    assert restored(cluster, "--backup", whole["id"]) == "rows"
    assert restored(cluster, *load_side) == "rows"
    cluster.goatctl("volume", "backup", "data")


@pytest.mark.full
def test_dumps_of_two_services_with_one_command_stay_apart(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("wiki", ":", "--mount", "data:/data")
    commands = ["--dump", "hostname", "--load", "sh -c 'cat >/data/db'", "--keep-last", "1"]
    back_up(cluster, directory, "--service", "wiki", *commands)
    (wiki,) = cluster.read("volume", "backups", "data")
    back_up(cluster, directory, "--service", "db", *commands)
    assert wiki["id"] in [it["id"] for it in cluster.read("volume", "backups", "data")]
    expect(cluster.refusal("volume", "restore", "data", "--force", "--backup", wiki["id"]), "--service")


def test_a_dump_in_the_directory_of_one_node_is_loaded_there(cluster: Cluster, directory: Path, hook: Path) -> None:
    (cluster.files("data") / "db").write_text("rows")
    back_up(cluster, directory, "--dump", "cat /data/db", "--load", "sh -c 'cat >/data/db'")
    home = cluster.node_of("data")
    without_store = other_than(home)
    hook.write_text(f'case "$RESTIC_CACHE_DIR $*" in */{without_store}/*) export RESTIC_REPOSITORY={directory}/none;; esac')
    cluster.testcluster("kill", home, "--with-tasks")
    wait_until("status names the way back", lambda: "goatctl volume restore data --force" in cluster.goatctl("status"))
    expect(cluster.refusal("volume", "restore", "data", "--force"), f"`goatctl node pause {without_store}`")
    assert cluster.node_of("data") == home
    cluster.goatctl("node", "pause", without_store)
    assert restored(cluster) == "rows"
    cluster.reset()


def test_an_apply_names_the_failed_restore_for_which_it_has_waited(cluster: Cluster, directory: Path, hook: Path) -> None:
    save(cluster, directory, "rows")
    cluster.remove_services()
    cluster.remove_volumes()
    hook.write_text(f'case " $* " in *" restore "*) until [ -e {directory}/fail ]; do sleep 0.1; done;; esac')
    cluster.goatctl("volume", "restore", "data", "--detach")
    project = Project(cluster, directory, "shop")
    project.write({"db": service("data:/data")}, volumes={"data": {"name": "data"}})
    log = directory / "apply.log"
    with cluster.in_background(*project.words(), log=log) as apply:
        wait_until("the task waits", lambda: "restore of data" in log.read_text())
        (directory / "store").rename(directory / "unmounted")
        (directory / "fail").touch()
        apply.wait(TIMEOUT_SECONDS)
    expect(log.read_text(), "the volume data starts empty, since its restore has failed")
