"""A restore or an import is checked against the server that will open its files, also if that does not run on the target."""

from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest
from support.cluster import WORKERS, Cluster
from support.programs import expect
from support.projects import IDLE, project_cluster
from support.sample_data import other_than
from support.waiting import wait_until

pytestmark = pytest.mark.docker

# Like the official image, it names its directory and version in variables. Its command only has the name of the server.
IMAGE = "postgres:17"
CHANGES = ["ENV PGDATA=/pg/17/docker", "ENV PG_MAJOR=17", f'CMD ["sh", "-c", "{IDLE}", "postgres"]']


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        changes = "".join(f"&changes={quote(change)}" for change in CHANGES)
        for worker in WORKERS:
            cluster.docker(worker, f"/images/create?fromSrc=-&repo={IMAGE}{changes}", "-X", "POST", "-T", cluster.root / "image.tar")
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    return shared_cluster.reset()


def start_postgres(cluster: Cluster) -> None:
    cluster.goatctl("service", "create", "--name", "db", "--monitor", "0", "--mount", "data:/pg", IMAGE)


def importing(directory: Path, files: dict[str, str], node: str) -> list[object]:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return ["volume", "import", "data", directory, "--to", node, "--force", "--monitor", "0"]


def test_only_the_database_that_the_image_opens_is_imported(cluster: Cluster, directory: Path) -> None:
    start_postgres(cluster)
    home = cluster.node_of("data")
    other = other_than(home)
    refusal = cluster.refusal(*importing(directory / "place", {"data/PG_VERSION": "17"}, other))
    expect(refusal, 'PostgreSQL runs in "/17/docker" of data', 'their database in "/data"')
    expect(cluster.refusal(*importing(directory / "version", {"17/docker/PG_VERSION": "16"}, other)), "are of version 16")
    assert [task["node"] for task in cluster.running("db")] == [home]
    cluster.goatctl(*importing(directory / "right", {"17/docker/PG_VERSION": "17"}, other))
    assert cluster.goatctl("exec", "db.1", "--", "cat", "/pg/17/docker/PG_VERSION") == "17"


def test_a_database_is_found_at_any_depth(cluster: Cluster, directory: Path) -> None:
    start_postgres(cluster)
    command = importing(directory, {"var/lib/postgresql/17/docker/PG_VERSION": "17", "notes": ""}, cluster.node_of("data"))
    expect(cluster.refusal(*command), 'their database in "/var/lib/postgresql/17/docker"')


@pytest.mark.parametrize(
    ("arguments", "warning"),
    [
        (["--mount", "data:/pg", IMAGE], "where the new files have no database"),
        (["--mount", "data:/data", IMAGE, "--", "sh", "-c", f": redis-server --port 1; {IDLE}"], "so it starts without keys"),
    ],
    ids=["postgres", "redis"],
)
def test_files_without_any_data_of_the_server_get_a_warning(cluster: Cluster, directory: Path, arguments: list[str], warning: str) -> None:
    cluster.goatctl("service", "create", "--name", "db", "--monitor", "0", *arguments)
    ended = cluster.attempt(*importing(directory, {"dump.gz": "packed"}, cluster.node_of("data")))
    assert ended.returncode == 0, ended.stderr
    expect(ended.stderr, warning)


def test_a_service_without_replicas_gets_a_warning(cluster: Cluster, directory: Path) -> None:
    start_postgres(cluster)
    cluster.goatctl("service", "scale", "db", 0)
    ended = cluster.attempt(*importing(directory, {"data/PG_VERSION": "17"}, cluster.node_of("data")))
    assert ended.returncode == 0, ended.stderr
    expect(ended.stderr, "so it would start empty; before you scale its service up, give the service the PGDATA")


def test_the_check_holds_after_the_loss_of_the_node(cluster: Cluster, directory: Path) -> None:
    start_postgres(cluster)
    home = cluster.node_of("data")
    cluster.testcluster("kill", home, "--with-tasks")
    wait_until("the task is lost", lambda: not cluster.running("db"))
    expect(cluster.refusal(*importing(directory, {"PG_VERSION": "17"}, other_than(home))), "so it would start empty")


@pytest.mark.parametrize(
    ("options", "path", "problem"),
    [
        ("", "keys/appendonlydir/appendonly.aof.1.incr.aof", "an append-only file of Redis and no dump"),
        ("", "dump.rdb", 'Redis reads "keys/dump.rdb" in data'),
        ("--dbfilename own.rdb", "keys/dump.rdb", 'Redis reads "keys/own.rdb" in data'),
        ("--appendonly yes", "keys/dump.rdb", "no append-only file"),
        ("--appendonly yes", "keys/data/dump.rdb", 'Redis reads "keys/appendonlydir/appendonly.aof.manifest" in data'),
        ("--appendonly yes", "keys/appendonlydir/appendonly.aof.1.incr.aof", "so it would start empty"),
    ],
)
def test_redis_gets_no_files_that_its_command_would_not_read(
    cluster: Cluster, directory: Path, options: str, path: str, problem: str
) -> None:
    mount = "type=volume,source=data,target=/data,volume-subpath=keys"
    cluster.create_container_service("redis", f": redis-server --port 1 {options}", "--mount", mount)
    command = importing(directory, {"keys/notes": "", path: "keys"}, other_than(cluster.node_of("data")))
    expect(cluster.refusal(*command), problem)
