"""Moves PostgreSQL under pgbench, with a random process killed in each move. Destroys its node, and restores it from S3.

pgbench logs each acknowledged transaction. Each server holds a lock on one file of this machine, so the kernel notices a second one.
"""

import collections
import contextlib
import itertools
import random
import shutil
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from support.cluster import WORKERS, Cluster, docker_cluster
from support.programs import attempt, expect, libraries_of, run
from support.repeating import repeated
from support.restic import PASSWORD, installed, seaweedfs
from support.waiting import wait_until

MOVES = 20
IMAGE = "postgres:local"
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path("/usr/lib/postgresql"))
SERVER = f"""
[ -e /data/pg/PG_VERSION ] || {{ initdb -A trust -U postgres /data/pg && echo 'host all all all trust' >>/data/pg/pg_hba.conf; }}
exec 9>>/witness/lock
flock -n 9 || echo "$(hostname)" >>/witness/second-writers
rm -f /data/pg/postmaster.pid
exec {POSTGRES}/postgres -D /data/pg -h '*' -k ''
"""
TRANSACTION = "\\set number :number + 1\nINSERT INTO rows VALUES (:run, :client_id, :number, repeat('x', 500));\n"
DATABASE = f"host={','.join(f'192.0.2.{number}' for number in (1, 2, 3))} user=postgres connect_timeout=2"
VICTIMS = ["goatctl", "leader", "source", "target", "source's Docker", "target's Docker"]
PHASES = ["preparing", "stopping", "copying", "done"]

pytestmark = [pytest.mark.full, pytest.mark.docker, pytest.mark.requires("restic", str(POSTGRES / "pgbench"))]


@pytest.fixture(scope="module")
def weed() -> str:
    return installed("weed")


@pytest.fixture
def cluster(programs: Path) -> Iterator[Cluster]:
    """A new cluster with PostgreSQL as the service `db`."""
    with docker_cluster(programs) as cluster:
        start_server(cluster)
        yield cluster


def query(cluster: Cluster, sql: str) -> str:
    return run(*cluster.in_switch(), POSTGRES / "psql", "-XAtc", sql, DATABASE)


def start_server(cluster: Cluster) -> None:
    programs = [POSTGRES / "postgres", POSTGRES / "initdb", Path("/usr/bin/flock")]
    modules = [*(POSTGRES.parent / "lib").glob("*.so")]
    shared = [Path(path) for path in ("/usr/share/postgresql", "/usr/share/zoneinfo", "/etc/passwd")]
    cluster.add_image(IMAGE, [*programs, *libraries_of(programs), *modules, *shared])
    (cluster.root / "witness").mkdir()
    (cluster.root / "witness").chmod(0o777)
    cluster.create_container_service("owner", "chown 65534 /data", "--mount", "pg:/data")
    wait_until("the volume has its owner", lambda: cluster.files("pg").owner() == "nobody")
    cluster.goatctl("service", "rm", "owner")
    witness = f"type=bind,source={cluster.root}/witness,target=/witness,consistency=shared"
    options = ["--mount", "pg:/data", "--mount", witness, "--publish", "0.0.0.0:5432:5432", "--user", "nobody"]
    options += ["--env", f"PATH={POSTGRES}:/usr/bin:/bin", "--stop-signal", "SIGINT"]
    cluster.goatctl("service", "create", "--name", "db", *options, IMAGE, "--", "sh", "-c", SERVER)
    wait_until("the table exists", lambda: query(cluster, "CREATE TABLE rows (run int, client int, number int, fill text)"))


@contextlib.contextmanager
def pgbench(cluster: Cluster) -> Iterator[None]:
    """pgbench ends with its connections, so it runs again and again."""
    (cluster.root / "insert.sql").write_text(TRANSACTION)
    numbers = itertools.count(1)

    def run_pgbench() -> None:
        number = next(numbers)
        options = ["-n", "-c", 4, "-R", 400, "-T", 3, "-D", "number=0", "-D", f"run={number}", "-l"]
        files = ["-f", cluster.root / "insert.sql", f"--log-prefix={cluster.root}/acknowledged.{number}"]
        attempt(*cluster.in_switch(), POSTGRES / "pgbench", *options, *files, DATABASE, timeout=600)

    with repeated(run_pgbench, 0.05):
        yield


def move_with_kill(cluster: Cluster, choice: random.Random) -> str:
    """Returns the phase in which the move has ended."""
    source = cluster.node_of("pg")
    target = choice.choice([worker for worker in WORKERS if worker != source])
    victim = choice.choice(VICTIMS)
    phase = choice.choice(PHASES[:-1])
    known = len(cluster.read("volume", "transfers"))
    # The slow link makes each phase long enough to be hit.
    cluster.testcluster("link", source, target, "--delay", "50ms")
    command = ["volume", "move", "pg", "--to", target, "--force", "--monitor", "0"]
    with cluster.in_background(*command, log=cluster.root / "moves.log") as goatctl:

        def present_phase() -> str:
            return "".join(row["phase"] for row in cluster.read("volume", "transfers")[known:])

        reached = [*PHASES[PHASES.index(phase) :], "failed"]
        wait_until(f"the move is {phase}", lambda: present_phase() in reached, longest_pause=0.1)
        hit = present_phase()
        if victim == "goatctl":
            goatctl.kill()
        elif victim == "leader":
            cluster.testcluster("start", cluster.kill_leader())
        else:
            worker = source if victim.startswith("source") else target
            name = cluster.daemon_of(worker).name if victim.endswith("Docker") else worker
            cluster.testcluster("kill", name)
            time.sleep(choice.choice([0, 1, 6]))
            cluster.testcluster("start", name)
        wait_until("the move has ended", lambda: not cluster.active_transfers())
        goatctl.wait(600)
    cluster.testcluster("heal")
    cluster.wait_until_ready()
    end = cluster.read("volume", "transfers")[known]
    assert cluster.node_of("pg") == (target if end["phase"] == "done" else source), end
    rows = partial(query, cluster, "SELECT count(*) FROM rows")
    before = wait_until("the database answers", rows)
    wait_until("rows are added", lambda: rows() != before)
    print(f"{source} -> {target}, {victim} killed while {hit}: {end['phase']} {end['error'] or ''}", flush=True)
    return str(end["phase"])


def lost_rows(cluster: Cluster) -> tuple[int, int]:
    """Returns the number of acknowledged rows that are missing, and of all acknowledged ones."""
    acknowledged = set()
    for log in cluster.root.glob("acknowledged.*"):
        lines = (line.split() for line in log.read_text().splitlines())
        acknowledged |= {f"{log.name.split('.')[1]}|{line[0]}|{line[1]}" for line in lines if line[2].isdigit()}
    return len(acknowledged - set(query(cluster, "SELECT run, client, number FROM rows").split())), len(acknowledged)


def checksums(files: Path) -> str:
    return run("sh", "-c", 'cd "$0" && find . -type f -print0 | sort -z | xargs -0 sha256sum', files)


def restore_from_s3(cluster: Cluster, store: str, credentials: str) -> None:
    cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
    cluster.goatctl("secret", "create", "s3", "-", stdin=credentials)
    content = "SELECT md5(string_agg(concat_ws(' ', run, client, number), ',' ORDER BY run, client, number)) FROM rows"
    rows = query(cluster, content)
    cluster.remove_spare_copies()
    cluster.goatctl("service", "scale", "db", 0)
    home = cluster.node_of("pg")
    saved = checksums(cluster.files("pg"))
    flags = ["--store", store, "--password-secret", "password", "--credentials-secret", "s3"]
    cluster.goatctl("volume", "backup", "pg", "--stop", *flags)
    cluster.testcluster("kill", home, "--with-tasks")
    cluster.testcluster("kill", cluster.daemon_of(home).name)
    shutil.rmtree(cluster.files("pg", home))
    cluster.wait_until_ready(len(WORKERS) - 1)
    print(cluster.goatctl("volume", "restore", "pg", "--force"), end="")
    assert cluster.node_of("pg") != home
    assert checksums(cluster.files("pg")) == saved
    cluster.goatctl("service", "scale", "db", 1)
    wait_until("the database has its rows", lambda: query(cluster, content) == rows)
    print(f"{len(saved.splitlines())} files have their checksums, and the table its rows")


def test_moves_with_kills_lose_no_row_and_have_no_second_writer(cluster: Cluster, seed: int) -> None:
    choice = random.Random(seed)
    with pgbench(cluster):
        ends = collections.Counter(move_with_kill(cluster, choice) for _ in range(MOVES))
    lost, acknowledged = lost_rows(cluster)
    has_had_two_writers = (cluster.root / "witness/second-writers").exists()
    print(f"moves: {dict(ends)}; {lost} of {acknowledged} acknowledged rows lost; two writers: {has_had_two_writers}")
    assert acknowledged > 0 and lost == 0 and not has_had_two_writers


def test_the_volume_of_a_destroyed_node_is_restored_from_s3(weed: str, cluster: Cluster) -> None:
    # The volume has been moved, so another node has had a copy.
    with pgbench(cluster):
        cluster.goatctl("volume", "move", "pg", "--monitor", "0")
        wait_until("the table has rows", lambda: int(query(cluster, "SELECT count(*) FROM rows")) > 1_000)
    with seaweedfs(weed, cluster.root / "s3") as (store, credentials):
        restore_from_s3(cluster, store, credentials)


def test_a_database_of_another_directory_or_version_does_not_replace_a_running_one(cluster: Cluster, directory: Path) -> None:
    query(cluster, "INSERT INTO rows VALUES (1, 1, 1, 'kept')")
    cluster.goatctl("service", "scale", "db", 0)
    run("cp", "-a", cluster.files("pg") / "pg", directory / "copy")
    cluster.goatctl("service", "scale", "db", 1)
    wait_until("the database answers", lambda: query(cluster, "SELECT 1"))
    refusal = cluster.refusal("volume", "import", "pg", directory / "copy", "--force", "--monitor", "0")
    expect(refusal, 'PostgreSQL runs in "/pg" of pg', 'their database in "/"')
    (directory / "copy/PG_VERSION").write_text("9.6\n")
    (directory / "volume").mkdir()
    (directory / "copy").rename(directory / "volume/pg")
    expect(cluster.refusal("volume", "import", "pg", directory / "volume", "--force", "--monitor", "0"), "are of version 9.6")
    assert query(cluster, "SELECT fill FROM rows").strip() == "kept"
    other = next(worker for worker in WORKERS if worker != cluster.node_of("pg"))
    expect(cluster.refusal("volume", "import", "pg", directory / "volume/pg", "--to", other, "--force"), "so it would start empty")
    assert query(cluster, "SELECT fill FROM rows").strip() == "kept"
