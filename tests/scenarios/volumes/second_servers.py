"""`apply` and transfers name the changes that part a server from its files or its address, or give those files a second server."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster
from support.programs import expect
from support.projects import IDLE, Project, project_cluster, service
from support.sample_data import other_than
from support.waiting import wait_until

pytestmark = pytest.mark.docker


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        yield cluster


@pytest.fixture
def project(shared_cluster: Cluster, directory: Path) -> Project:
    return Project(shared_cluster.reset(), directory / "shop", "shop")


def test_another_profile_does_not_start_a_variant_of_the_running_server(project: Project) -> None:
    services = {name: service("data:/data", profiles=[name]) for name in ("small", "big")}
    services["worker"] = service("data:/data", script=f": work; {IDLE}", profiles=["tools"])
    project.write(services, volumes={"data": {}})
    project.apply("--profile", "small")
    project.apply("--profile", "tools")
    expect(project.refusal("--profile", "big", "--prune"), "would both write the volume shop_data", "`goatctl service rm shop-small`")
    project.cluster.goatctl("service", "rm", "shop-small")
    project.apply("--profile", "big")


@pytest.mark.parametrize("target", ["/var/lib/postgresql/data", "/data"])
def test_a_variant_with_another_image_is_refused_on_a_database_and_else_named(project: Project, target: str) -> None:
    project.cluster.add_image("postgis:1")
    small, big = (service(f"data:{target}", profiles=[name]) for name in ("small", "big"))
    project.write({"small": small, "big": {**big, "image": "postgis:1"}}, volumes={"data": {}})
    project.apply("--profile", "small")
    run = project.apply if target == "/data" else project.refusal
    expect(run("--profile", "big"), "shop-small runs on without its profile")


@pytest.mark.parametrize(
    "difference",
    [
        {},
        {"restart": "no"},
        {"environment": {"PGDATA": "/var/lib/postgresql/data"}},
        {"command": ["sh", "-c", "exec docker-entrypoint.sh postgres -c fsync=off"]},
        {"command": ["sh", "-c", "postgres -c fsync=off"]},
        {"command": ["gosu", "postgres", "postgres"]},
        {"entrypoint": ["docker-entrypoint.sh", "-c", "fsync=off"], "command": []},
    ],
)
def test_a_database_for_tests_does_not_inherit_the_volume_of_the_real_one(project: Project, difference: dict[str, object]) -> None:
    db = service("data:/var/lib/postgresql/data", command=["postgres"])
    project.write({"db": db, "test": {"extends": {"service": "db"}, "profiles": ["test"], **difference}}, volumes={"data": {}})
    project.apply("--dry-run")
    expect(project.refusal("--profile", "test", "--dry-run"), "shop-test and shop-db would both write", "two servers damage one database")


def test_a_standby_has_the_path_of_its_primary_only_on_another_node(project: Project, directory: Path) -> None:
    def write(*constraints: str) -> None:
        services = {name: service(f"{directory}/pg:/data", environment={"PGDATA": "/data/pg"}) for name in ("primary", "standby")}
        services["primary"]["deploy"]["placement"] = {"constraints": ["node.hostname == w1"]}
        services["standby"]["deploy"]["placement"] = {"constraints": constraints}
        project.write(services)

    (directory / "pg").mkdir()
    write("node.hostname == w2")
    assert "both mount" not in project.apply() + project.cluster.goatctl("status")
    for constraints in (["node.hostname == w1"], [], ["node.hostname == w1", "node.role == worker"]):
        write(*constraints)
        expect(project.refusal(), "two servers damage one database")
    write("node.role == worker")
    expect(project.apply("--dry-run"), "give them constraints that exclude each other")


def test_a_standby_may_have_a_volume_with_the_name_of_its_node(project: Project) -> None:
    services = {name: service("pg:/var/lib/postgresql/data") for name in ("w1", "w2")}
    for name, keys in services.items():
        keys["deploy"]["placement"] = {"constraints": [f"node.hostname == {name}"]}
    project.write(services, volumes={"pg": {"name": "pg-{{.Node.Hostname}}"}})
    assert "both write" not in project.apply("--dry-run")


def test_an_awaited_server_does_not_run_again_next_to_the_real_one(project: Project) -> None:
    def write(version: int) -> None:
        mount = "data:/var/lib/postgresql/data"
        prepare = service(mount, script=f": entrypoint.sh postgres; echo {version} >>/var/lib/postgresql/data/runs", restart="no")
        awaited = {"prepare": {"condition": "service_completed_successfully"}}
        db = service(mount, script=f": entrypoint.sh postgres; {IDLE}", depends_on=awaited)
        project.write({"prepare": prepare, "db": db}, volumes={"data": {}})

    write(1)
    assert "both write" not in project.apply() + project.apply()
    write(2)
    expect(project.refusal(), "shop-prepare and shop-db would both write", "`goatctl service scale shop-db 0`")
    project.cluster.goatctl("service", "scale", "shop-db", 0)
    project.apply()
    project.cluster.goatctl("service", "scale", "shop-db", 1, "--monitor", "0")
    assert project.inside("db", "cat /var/lib/postgresql/data/runs").split() == ["1", "2"]


def test_a_common_path_does_not_take_a_new_volume_from_the_node_of_its_other_user(project: Project, directory: Path) -> None:
    (directory / "logs/web").mkdir(parents=True)
    services = {"shipper": service(f"{directory}/logs:/logs:ro")}
    services["shipper"]["deploy"]["placement"] = {"constraints": ["node.hostname == w1"]}
    project.write(services)
    project.apply()
    services["web"] = service(f"{directory}/logs/web:/logs", "uploads:/uploads", healthcheck={"test": "true", "interval": "200ms"})
    services["gpu"] = service("uploads:/in", depends_on={"web": {"condition": "service_healthy"}})
    services["gpu"]["deploy"]["placement"] = {"constraints": ["node.hostname == w2"]}
    project.write(services, volumes={"uploads": {}})
    project.apply("--wait-timeout", "30s")
    assert project.cluster.node_of("shop_uploads") == "w2"


def test_the_agents_and_tools_of_a_database_are_no_second_servers(project: Project) -> None:
    db = {"image": "postgres:17", "volumes": ["data:/var/lib/postgresql/data"]}
    tool = {"extends": {"service": "db"}, "restart": "no", "command": ["pg_dump", "-U", "postgres"]}
    project.write({"db": db, "dump": tool}, volumes={"data": {}})
    assert "both write" not in project.apply("--dry-run")
    whole = {"image": "postgres:18", "volumes": ["data:/var/lib/postgresql"]}
    versions = {f"v{major}": {**whole, "environment": {"PGDATA": f"/var/lib/postgresql/{major}/docker"}} for major in (17, 18)}
    project.write(versions, volumes={"data": {}})
    assert "both write" not in project.apply("--dry-run")
    for agent in ({"image": "postgres-backup:1"}, {"image": "postgres:17", "command": ["/own.sh"]}):
        project.write({"db": db, "agent": {**agent, "volumes_from": ["db"]}}, volumes={"data": {}})
        expect(project.apply("--dry-run"), "warning: ", "if both start a server, they damage the database")


@pytest.mark.parametrize("is_path", [False, True])
def test_a_second_stack_does_not_write_the_directory_of_a_bound_volume(project: Project, directory: Path, is_path: bool) -> None:
    bound = {"data": {"driver_opts": {"type": "none", "o": "bind", "device": str(directory / "pg")}}}
    (directory / "pg").mkdir()
    project.write({"db": service("data:/data")}, volumes=bound)
    project.apply()
    if is_path:
        project.write({"db": service(f"{directory}/pg/:/data")})
    expect(project.refusal("--stack", "staging"), f"staging-db and shop-db would both write the path {directory}/pg")


def test_another_spelling_of_a_path_is_the_same_data(project: Project, directory: Path) -> None:
    (directory / "pg").mkdir()
    project.write({"db": service(f"{directory}/shop/../pg:/data")})
    project.apply()
    (task,) = project.cluster.running("shop-db")
    project.write({"db": service(f"{directory}//pg/:/data")})
    project.apply()
    assert [running["id"] for running in project.cluster.running("shop-db")] == [task["id"]]
    project.write({"db": service(f"{directory}/staging/../pg:/data")})
    expect(project.refusal("--stack", "staging"), f"staging-db and shop-db would both write the path {directory}/pg")


def test_a_volume_around_an_inner_one_does_not_delete_the_files_of_the_task(project: Project) -> None:
    project.cluster.add_image_with_volumes("postgres:18", "/pg")
    project.write({"db": service("old:/pg/data", image="postgres:18")}, volumes={"old": {}})
    project.apply()
    project.inside("db", "echo rows >/pg/18")
    project.write({"db": service("old:/pg/data", "new:/pg", image="postgres:18")}, volumes={"old": {}, "new": {}})
    wait_until("the node has reported the image", lambda: project.cluster.attempt(*project.words("--dry-run")).returncode != 0)
    expect(project.refusal(), "its files are deleted with the volume of its image", "goatctl cp shop-db.1:/pg ")
    assert project.inside("db", "cat /pg/18") == "rows"


def test_a_path_inside_the_volume_of_an_image_gets_a_warning(project: Project, directory: Path) -> None:
    project.cluster.add_image_with_volumes("postgres:18", "/pg")
    (directory / "pg").mkdir()
    project.write({"db": service(f"{directory}/pg:/pg/data", image="postgres:18")})
    project.apply()
    project.write({"db": service(f"{directory}/pg:/pg/data", image="postgres:18", environment={"TZ": "UTC"})})
    wait_until("apply warns", lambda: 'keeps only "/pg/data" of the files in "/pg"' in project.apply("--dry-run"))


def test_an_image_that_has_moved_its_volume_outwards_needs_force(project: Project) -> None:
    project.cluster.add_image_with_volumes("postgres:17", "/pg/data")
    project.cluster.add_image_with_volumes("postgres:18", "/pg")
    project.write({"db": service("data:/pg/data", image="postgres:17")}, volumes={"data": {}})
    project.apply()
    project.write({"db": service("data:/pg/data", image="postgres:18")}, volumes={"data": {}})
    wait_until("the node has reported the images", lambda: project.cluster.attempt(*project.words("--dry-run")).returncode != 0)
    expect(project.refusal(), 'has its volume at "/pg" instead of "/pg/data"')
    project.apply("--force")


@pytest.mark.parametrize("mount", ["./etc/redis.conf:/etc/redis/redis.conf", "./etc:/etc/redis:ro"])
def test_a_config_file_does_not_let_redis_start_without_its_dump(project: Project, mount: str) -> None:
    project.write({"db": service("data:/data", mount, script=f": redis-server /etc/redis/redis.conf; {IDLE}")}, volumes={"data": {}})
    project.put("etc/redis.conf", "# appendonly yes\nappendonly no\n")
    project.apply()
    project.inside("db", "echo keys >/data/dump.rdb")
    project.cluster.goatctl("stack", "rm", "shop")
    project.put("etc/redis.conf", "appendonly no\nappendonly yes\n")
    expect(project.refusal(), "Redis would ignore its dump in shop_data")


def test_patterns_and_links_lead_to_the_setting_of_redis(project: Project) -> None:
    db = service("data:/data", "./etc:/etc/redis:ro", script=f": redis-server /etc/redis/redis.conf; {IDLE}")
    project.write({"db": db}, volumes={"data": {}})
    project.put("etc/redis.conf", "include /etc/redis/conf.d/*.conf\n")
    project.put("etc/conf.d/1.conf", "appendonly no\n")
    project.put("etc/conf.d/3.conf.old", "appendonly no\n")
    project.apply()
    project.inside("db", "echo keys >/data/dump.rdb")
    project.cluster.goatctl("stack", "rm", "shop")
    project.put("etc/log", "appendonly yes\n")
    (project.directory / "etc/conf.d/2.conf").symlink_to("../log")
    expect(project.refusal(), "Redis would ignore its dump in shop_data")


def test_the_command_of_an_image_does_not_let_redis_start_without_its_dump(project: Project) -> None:
    project.write({"db": service("data:/data")}, volumes={"data": {}})
    project.apply()
    project.inside("db", "echo keys >/data/dump.rdb")
    project.cluster.goatctl("stack", "rm", "shop")
    command = ["sh", "-c", f": redis-server --appendonly yes; {IDLE}"]
    project.cluster.add_image_with("own-redis:1", f"CMD {json.dumps(command)}")
    project.write({"db": service("data:/data", image="own-redis:1", command=None)}, volumes={"data": {}})
    expect(project.refusal(), "Redis would ignore its dump in shop_data")


def test_a_redis_whose_included_file_turns_the_log_off_starts_with_its_dump(project: Project) -> None:
    db = service("data:/data", "./etc:/etc/redis:ro", script=f": redis-server /etc/redis/redis.conf; {IDLE}")
    project.write({"db": db}, volumes={"data": {}})
    project.put("etc/redis.conf", "appendonly yes\ninclude /etc/redis/local.conf\n")
    project.put("etc/local.conf", "appendonly no\n")
    project.apply()
    project.inside("db", "echo keys >/data/dump.rdb")
    project.cluster.goatctl("service", "restart", "shop-db", "--monitor", "0")
    assert project.inside("db", "cat /data/dump.rdb") == "keys"


def test_data_that_would_be_read_only_gets_a_warning(project: Project) -> None:
    project.put("db.sqlite3", "SQLite format 3\0rows")
    project.put("index/node.lock", "")
    project.write({"web": service("./db.sqlite3:/app/db.sqlite3", "./index:/usr/share/elasticsearch/data")})
    expect(project.apply("--dry-run"), "a single file is mounted read-only", "is mounted read-only at this target")


def test_a_move_names_the_port_that_leaves_its_node(project: Project) -> None:
    cluster = project.cluster
    project.write({"db": service("data:/data", ports=["8084:80"])}, volumes={"data": {}})
    project.apply()
    target = other_than(cluster.node_of("shop_data"))
    expect(cluster.attempt("volume", "move", "shop_data", "--to", target, "--monitor", "0").stderr, f"will have its port 8084 on {target}")
    imported = cluster.attempt("volume", "import", "shop_data", project.directory, "--force", "--monitor", "0")
    assert imported.returncode == 0
    assert "its port" not in imported.stderr
