"""A new volume gets its first files from the right place: a directory that git ignores, or an image."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster
from support.programs import expect, run
from support.projects import IDLE, Project, project_cluster, service
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("git")]

BROKEN = {"image": "shell:typo", "pull_policy": "never"}


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        yield cluster


@pytest.fixture
def project(shared_cluster: Cluster, directory: Path) -> Project:
    project = Project(shared_cluster.reset(), directory, "shop")
    run("git", "init", "-q", directory)
    project.put(".gitignore", "data")
    project.put("data/rows", "precious")
    return project


@pytest.mark.parametrize(("target", "owner"), [("/data", "472"), ("/dta", "0")], ids=["owner", "target"])
def test_a_correction_keeps_the_first_fill(project: Project, target: str, owner: str) -> None:
    project.write({"db": service(f"./data:{target}", **BROKEN)})
    project.refusal("--wait-timeout", "3s")
    run("chown", "-R", owner, project.directory / "data")
    project.write({"db": service("./data:/data")})
    # The volume has a record during each attempt of the broken task, so another target may need consent.
    project.apply(*([] if target == "/data" else ["--force"]))
    assert project.inside("db", "stat -c %u /data/rows; cat /data/rows").split() == [owner, "precious"]


def test_a_volume_that_only_a_reader_has_had_is_named(project: Project) -> None:
    reader = service("./data:/data:ro")
    project.write({"db": service("./data:/data", **BROKEN), "reader": reader})
    project.refusal("--wait-timeout", "3s")
    wait_until("the reader runs", lambda: project.cluster.running("shop-reader"))
    project.cluster.remove_services()
    project.write({"db": service("./data:/data"), "reader": reader})
    expect(project.apply(), "gets none of the files in data", "volume import")


@pytest.mark.parametrize("others", [{}, {"cron": service("./data:/data")}], ids=["alone", "next to root"])
def test_a_checkout_does_not_lock_the_task_out_of_its_data(project: Project, others: dict[str, dict[str, object]]) -> None:
    run("chown", "-R", "472", project.directory / "data")
    project.write({"db": service("./data:/data", user="472"), **others})
    project.apply()
    run("chown", "-R", "100471:100471", project.directory / "data")
    (project.directory / "data").chmod(0o775)
    expect(project.apply(), "data stays 472:0 with mode 755", "nothing to do")
    project.inside("db", "touch /data/new")


@pytest.mark.parametrize("has_failed", [False, True])
def test_a_new_volume_gets_the_files_of_the_dependency(project: Project, has_failed: bool) -> None:
    page = project.directory / "www/index"
    for name in ("php", "nginx"):
        project.put("www/index", name)
        project.cluster.add_image(f"{name}:1", [page.parent])
    nginx = service(f"www:{page.parent}:ro", image="nginx:1", depends_on=["php"])
    if has_failed:
        project.write({"php": service(f"www:{page.parent}", **BROKEN), "nginx": nginx}, volumes={"www": {}})
        project.refusal("--wait-timeout", "3s")
    project.write({"php": service(f"www:{page.parent}", image="php:1"), "nginx": nginx}, volumes={"www": {}})
    project.apply()
    assert project.inside("nginx", f"cat {page}") == "php"


def test_a_subpath_does_not_keep_a_new_volume_from_the_files_of_its_image(project: Project) -> None:
    page = project.directory / "www/index"
    project.put("www/index", "php")
    project.cluster.add_image("php:1", [page.parent])
    uploads = {"type": "volume", "source": "www", "target": "/uploads", "volume": {"subpath": "uploads", "nocopy": True}}
    php = service(f"www:{page.parent}", uploads, image="php:1")
    project.write({"php": php, "ftp": service(uploads)}, volumes={"www": {}})
    expect(project.apply("--dry-run"), "add shop-php to the `depends_on` of shop-ftp")
    project.write({"php": php, "ftp": service(uploads, depends_on=["php"])}, volumes={"www": {}})
    project.apply()
    assert project.inside("php", f"cat {page}") == "php"


def test_a_repeated_apply_lets_no_reader_fill_a_volume(project: Project) -> None:
    page = project.directory / "www/index"
    project.put("www/index", "nginx")
    project.cluster.add_image("nginx:1", [page.parent])
    php = service(f"www:{page.parent}", image="late:1", pull_policy="never")
    nginx = service(f"www:{page.parent}:ro", image="nginx:1", depends_on=["cache"])
    project.write({"php": php, "cache": service(depends_on=["php"]), "nginx": nginx}, volumes={"www": {}})
    for _ in range(2):
        expect(project.refusal("--wait-timeout", "3s"), "not applied, since they depend on these services: shop-nginx")
    project.put("www/index", "php")
    project.cluster.add_image("late:1", [page.parent])
    project.apply()
    assert project.inside("nginx", f"cat {page}") == "php"


def test_a_reader_that_could_not_follow_its_filler_gets_a_warning(project: Project) -> None:
    project.cluster.create_container_service("certbot", ":", "--mount", "certs:/certs")
    nginx = service("www:/www:ro", "certs:/certs:ro", depends_on=["php"])
    project.write({"php": service("www:/www"), "nginx": nginx}, volumes={"www": {}, "certs": {"name": "certs"}})
    expect(project.apply("--dry-run"), "the image of shop-nginx may fill the new volume shop_www", "nocopy")


def test_no_reader_follows_a_filler_that_was_rolled_back(project: Project) -> None:
    deploy = {"update_config": {"failure_action": "rollback"}, "rollback_config": {"monitor": "2s"}}
    project.write({"php": service(deploy=deploy)})
    project.apply()
    nginx = service("www:/www:ro", depends_on=["php"])
    project.write({"php": service("www:/www", deploy=deploy, **BROKEN), "nginx": nginx}, volumes={"www": {}})
    expect(project.refusal(), "rolled back", "not applied, since they depend on these services: shop-nginx")


def test_no_task_starts_while_docker_fills_its_volume(project: Project) -> None:
    count = 5_000
    for number in range(count):
        project.put(f"www/{number}", "page")
    www = project.directory / "www"
    project.cluster.add_image("large:1", [www])
    counter = service(f"www:{www}", image="large:1", script=f"ls {www} | wc -l >/counting; mv /counting /count; {IDLE}")
    keys = ["web", "queue", "cron"]
    project.write(dict.fromkeys(keys, counter), volumes={"www": {}})
    project.apply()
    assert wait_until("all have counted", lambda: [int(project.inside(key, "cat /count")) for key in keys]) == [count] * len(keys)


def test_the_check_of_a_filler_may_lead_through_its_reader(project: Project) -> None:
    page = project.directory / "www/index"
    for name in ("php", "nginx"):
        project.put("www/index", name)
        project.cluster.add_image(f"{name}:1", [page.parent])
    check = {"test": f"wget -q -O - http://nginx:8000/{page.name} | grep php", "interval": "1s", "start_period": "10m"}
    php = service(f"www:{page.parent}", image="php:1", healthcheck=check)
    nginx = service(f"www:{page.parent}:ro", image="nginx:1", depends_on=["php"], script=f"httpd -p 8000 -h {page.parent}; {IDLE}")
    project.write({"php": php, "nginx": nginx}, volumes={"www": {}})
    project.apply("--wait-timeout", "60s")
    assert project.inside("nginx", f"cat {page}") == "php"


@pytest.mark.parametrize("is_list_deleted", [False, True])
def test_a_sent_file_does_not_replace_the_rows_of_a_volume_without_a_list(project: Project, is_list_deleted: bool) -> None:
    project.put(".gitignore", "" if is_list_deleted else "data/*\n!data/.gitkeep")
    project.put("data/.gitkeep", "")
    project.write({"db": service("./data:/data")})
    project.apply()
    project.inside("db", "rm -f /data/.goat-files; echo live >/data/rows")
    project.put(".gitignore", "")
    project.put("data/rows", "local")
    expect(project.refusal(), "rows has changed in the project and in the task")
    assert project.inside("db", "cat /data/rows") == "live"


def test_a_path_that_must_exist_does_not_start_empty(project: Project) -> None:
    project.write({"db": service({"type": "bind", "source": "./db", "target": "/data", "bind": {"create_host_path": False}})})
    expect(project.refusal(), "db does not exist", "create_host_path")
    (project.directory / "db").mkdir()
    project.apply()
    # A fresh checkout lacks the directory, but the cluster has its data.
    (project.directory / "db").rmdir()
    expect(project.apply(), "nothing to do")


def test_a_repository_that_a_first_fill_leaves_out_is_named(project: Project) -> None:
    project.put("data/wiki/.git/HEAD", "history")
    project.write({"db": service("./data:/data")})
    expect(project.apply(), "data/wiki/.git is not sent", "goatctl volume import shop__copy.data data")
    project.cluster.goatctl("volume", "import", "shop__copy.data", project.directory / "data", "--force", "--monitor", "0")
    assert project.inside("db", "cat /data/wiki/.git/HEAD") == "history"
