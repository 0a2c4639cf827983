"""A transfer stops no task whose successor Docker would create, and then fail to start, or start without its data."""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from support.cluster import WORKERS, Cluster, docker_cluster
from support.programs import expect
from support.projects import service
from support.restic import PASSWORD
from support.sample_data import other_than
from support.stopped_tasks import backup
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("restic")]


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with docker_cluster(programs) as cluster:
        cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
        cluster.goatctl("config", "create", "robots", "-", stdin="text")
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    return shared_cluster.reset()


def expect_untouched(cluster: Cluster, name: str, command: list[object], *words: str) -> None:
    (task,) = cluster.running(name)
    expect(cluster.refusal(*command), *words)
    assert [it["id"] for it in cluster.running(name)] == [task["id"]]


def move(cluster: Cluster) -> list[object]:
    return ["volume", "move", "data", "--to", other_than(cluster.node_of("data")), "--monitor", "0"]


def test_a_directory_in_the_place_of_a_file_of_the_target_stops_no_task(cluster: Cluster, directory: Path) -> None:
    for worker in WORKERS:
        (directory / worker).write_text(worker)
    cluster.add_image("with-file:1", [directory / "w1"])
    path = f"{directory}/{{{{.Node.Hostname}}}}:{directory}/w1:ro"
    idle = ["--stop-grace", "0s", "with-file:1", "--", "sleep", 9999]
    cluster.goatctl("service", "create", "--name", "db", "--monitor", "0", "--mount", "data:/data", "--mount", path, *idle)
    target = directory / other_than(cluster.node_of("data"))
    target.unlink()
    target.mkdir()
    expect_untouched(cluster, "db", move(cluster), "nothing was stopped", "not a directory")
    target.rmdir()
    target.write_text("new")
    cluster.goatctl(*move(cluster))
    assert cluster.goatctl("exec", "db.1", "cat", directory / "w1") == "new"


def remove_share(cluster: Cluster, worker: str) -> bool:
    """Fails while a container has it."""
    cluster.docker(worker, "/volumes/media?force=1", "-X", "DELETE")
    return "media" not in cluster.docker_volumes(worker)


@pytest.mark.full
def test_a_share_that_the_target_cannot_mount_stops_no_task(cluster: Cluster) -> None:
    # A tmpfs stands for the share that w1 can mount. The others fail without an address.
    volume = json.dumps({"Name": "media", "DriverOpts": {"type": "tmpfs", "device": ":/media"}})
    cluster.docker("w1", "/volumes/create", "-H", "Content-Type: application/json", "-d", volume)
    share = "source=media,target=/media,volume-opt=type=nfs,volume-opt=device=:/media"
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--mount", share, "--constraint", "node.name==w1")
    cluster.goatctl("service", "update", "db", "--monitor", "0", "--constraint-rm", "node.name==w1")
    expect_untouched(cluster, "db", move(cluster), "nothing was stopped", "failed to mount local volume")
    # The cluster has no record of a share.
    cluster.remove_services()
    for worker in WORKERS:
        wait_until("the share is removed", partial(remove_share, cluster, worker))


@pytest.mark.full
def test_settings_that_the_target_can_apply_prevent_no_move(cluster: Cluster, directory: Path) -> None:
    (directory / "data").mkdir()
    mounts = ["--mount", f"{directory}:/app:ro", "--mount", "data:/app/data", "--config", "source=robots,target=/app/data/robots"]
    settings = ["--ulimit", "nofile=512", "--sysctl", "net.core.somaxconn=512", "--init"]
    cluster.create_container_service("db", ":", *mounts, *settings)
    cluster.goatctl("exec", "db.1", "touch", "/app/data/row")
    cluster.goatctl(*move(cluster))
    assert cluster.goatctl("exec", "db.1", "ls", "/app/data").split() == ["robots", "row"]


@pytest.mark.full
@pytest.mark.parametrize("lost", ["robots.txt", "release"])
def test_a_read_only_path_without_a_mount_point_stops_no_task(cluster: Cluster, directory: Path, lost: str) -> None:
    app = directory / "app"
    (app / "release").mkdir(parents=True)
    (app / "robots.txt").touch()
    inside = ["--config", "source=robots,target=/app/robots.txt", "--workdir", "/app/release"]
    cluster.create_container_service("db", ":", "--mount", "data:/data", "--mount", f"{app}:/app:ro", *inside)
    (app / lost).rename(app / "other")
    expect_untouched(cluster, "db", backup(directory, "--stop"), "nothing was stopped", f"/app/{lost}")
    (app / "other").rename(app / lost)
    cluster.goatctl(*backup(directory, "--stop"))


def test_a_deleted_mount_point_in_a_read_only_volume_stops_no_task(cluster: Cluster, directory: Path) -> None:
    cluster.create_container_service("builder", ":", "--mount", "data:/out")
    cluster.goatctl("exec", "builder.1", "touch", "/out/robots.txt", "/out/index.html")
    cluster.create_container_service("web", ":", "--mount", "data:/html:ro", "--config", "source=robots,target=/html/robots.txt")
    cluster.goatctl("exec", "builder.1", "rm", "/out/robots.txt")
    for command in (backup(directory, "--stop"), [*move(cluster), "--all"]):
        expect_untouched(cluster, "web", command, 'data lacks "robots.txt"')
    cluster.goatctl("exec", "builder.1", "touch", "/out/robots.txt")
    cluster.goatctl(*backup(directory, "--stop"))
    assert cluster.goatctl("exec", "web.1", "cat", "/html/robots.txt") == "text"


@pytest.mark.full
def test_a_move_whose_program_fails_on_the_target_names_the_way_back(cluster: Cluster) -> None:
    home = ["--env", "NODE={{.Node.Hostname}}", "--restart-delay", "100ms"]
    script = "[ -e /data/home ] || echo $NODE >/data/home; grep $NODE /data/home || exit 1"
    cluster.create_container_service("db", script, "--mount", "data:/data", *home)
    source = cluster.node_of("data")
    expect(cluster.refusal("volume", "move", "data", "--monitor", "3s"), f"`goatctl volume move data --to {source}`")
    cluster.goatctl("volume", "move", "data", "--to", source, "--force", "--monitor", "0")
    assert cluster.goatctl("exec", "db.1", "cat", "/data/home").strip() == source


@pytest.mark.full
@pytest.mark.parametrize(
    ("host", "keys", "words"),
    [("hostname -i", {}, "under its address"), ("hostname", {"network_mode": "service:vpn"}, "whose network it shares")],
    ids=["address", "shared-host-name"],
)
def test_no_stop_hides_data_under_a_name_of_the_network(cluster: Cluster, directory: Path, host: str, keys: dict[str, str], words: str) -> None:
    services = {"vpn": service(), "mq": service("data:/data", **keys)}
    (directory / "compose.yaml").write_text(json.dumps({"services": services, "volumes": {"data": {"name": "data"}}}))
    cluster.goatctl("apply", "-f", directory / "compose.yaml", "--stack", "shop", "--monitor", "0")
    cluster.goatctl("exec", "shop-mq.1", "sh", "-c", f"mkdir -p /data/mnesia/server@$({host})")
    for command in (backup(directory, "--stop"), [*move(cluster), "--all"]):
        expect_untouched(cluster, "shop-mq", command, words)
