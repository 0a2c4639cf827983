"""What `apply`, `stack export` and a snapshot keep of a project: its images, its files, and the settings of its backups."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.cluster import SHELL, Cluster
from support.programs import expect, run
from support.projects import IDLE, Project, project_cluster, service
from support.waiting import wait_until

pytestmark = pytest.mark.docker

# Stands for a Docker whose builder, like `docker-container` of buildx, succeeds without an image unless it gets `--load`.
SEPARATE_BUILDER = """#!/bin/bash
case "$1 $2" in
"buildx version") exit 0 ;;
"build --help") echo --load --tag; exit 0 ;;
build*) [[ " $* " = *" --load "* ]] || exit 0 ;;
esac
for word; do [ "$word" = --load ] || words+=("$word"); done
exec {docker} "${{words[@]}}"
"""
# Stands for another project's build, which takes the name just after this one.
RIVAL_BUILDER = """#!/bin/bash
{docker} "$@" || exit
[ "$1 $2" != "build --tag" ] || {docker} tag rival "$3"
"""


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    """The daemon of the first worker also stands for the user's."""
    with project_cluster(programs) as cluster:
        cluster.environment["DOCKER_HOST"] = f"unix://{cluster.daemon_of('w1')}/docker.sock"
        yield cluster


def built(directory: str, **keys: object) -> dict[str, Any]:
    return {"build": directory, "command": ["sh", "-c", IDLE], "deploy": {"update_config": {"monitor": "0s"}}, **keys}


@pytest.mark.requires("docker")
def test_an_image_has_the_new_version_of_its_base(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory, "layers")
    project.put("core/Dockerfile", f"FROM {SHELL}\nCOPY version /version\n")
    project.put("app/Dockerfile", "FROM layers-core\nENV PART=app\n")
    project.write({"core": built("core"), "app": built("app", depends_on=["core"])})
    for version in ["1", "2"]:
        project.put("core/version", version)
        project.apply()
        assert project.inside("app", "cat /version") == version


@pytest.mark.requires("docker")
def test_a_separate_builder_delivers_the_new_image(cluster: Cluster, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    project = Project(cluster, directory, "loaded")
    project.put("app/Dockerfile", f"FROM {SHELL}\nCOPY version /version\n")
    project.put("app/version", "old")
    run("docker", "build", "--tag", "loaded-app", directory / "app", env=cluster.environment)
    project.put("bin/docker", SEPARATE_BUILDER.format(docker=shutil.which("docker")))
    (directory / "bin/docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(directory / "bin"), prepend=":")
    project.put("app/version", "new")
    project.write({"app": built("app")})
    project.apply()
    assert project.inside("app", "cat /version") == "new"


@pytest.mark.requires("docker")
def test_a_service_gets_its_own_build_of_a_contested_name(cluster: Cluster, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    project = Project(cluster, directory, "contested")
    project.put("app/Dockerfile", f"FROM {SHELL}\nCOPY version /version\n")
    project.put("app/version", "staging")
    run("docker", "build", "--tag", "rival", directory / "app", env=cluster.environment)
    project.put("bin/docker", RIVAL_BUILDER.format(docker=shutil.which("docker")))
    (directory / "bin/docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(directory / "bin"), prepend=":")
    project.put("app/version", "production")
    project.write({"app": built("app")})
    project.apply()
    assert project.inside("app", "cat /version") == "production"


@pytest.mark.requires("docker")
def test_two_builds_of_one_image_get_a_warning(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory, "twice")
    for name in ["web", "worker"]:
        project.put(f"{name}/Dockerfile", f"FROM {SHELL}\n")
    project.write({"web": built("web", image="shop"), "twin": built("web", image="shop"), "worker": built("worker", image="shop")})
    warnings = cluster.attempt(*project.words("--build", "--dry-run")).stderr
    expect(warnings, "twice-worker does not get its own `build`")
    assert warnings.count("does not get its own") == 1


def test_a_snapshot_restores_contents_whose_names_were_used_again(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory, "reused")
    project.write({"web": service("./site.conf:/etc/site.conf:ro", secrets=["key"])}, secrets={"key": {"file": "key"}})

    def deploy(content: str) -> None:
        project.put("site.conf", content)
        project.put("key", content)
        project.apply()

    deploy("first ")
    deploy("right ")
    cluster.goatctl("operator", "snapshot", "save", directory / "snapshot")
    cluster.goatctl("stack", "rm", "reused")
    deploy("other ")
    deploy("wrong ")
    restore = ["operator", "snapshot", "restore", directory / "snapshot", "reused-web", "--yes"]
    cluster.goatctl(*restore)
    wait_until("the task has both", lambda: project.inside("web", "cat /etc/site.conf /run/secrets/key") == "right right")
    expect(cluster.goatctl(*restore), "nothing to do")


def test_a_task_in_an_internal_network_reaches_services_by_name(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory, "inner")
    server = service(script="mkdir /www; echo page >/www/index.html; exec busybox httpd -f -h /www", stop_grace_period="0s")
    project.write({"web": server, "client": service(user="1000")}, networks={"default": {"internal": True}})
    project.apply()
    wait_until("the page is fetched by name", lambda: project.inside("client", "busybox wget -qO- http://web/") == "page")


def with_backups(project: Project, backup: object) -> None:
    volume = {} if backup is None else {"x-goat": {"backup": backup}}
    secrets = {"password": {"content": "secret"}}
    networks = {"default": {"internal": True}}
    project.write({"db": service("data:/data")}, volumes={"data": volume}, secrets=secrets, networks=networks)


def stored_backups(project: Project) -> list[Any]:
    return [row for row in project.cluster.read("volume", "backups") if row["stack"] == project.name]


def test_omitted_options_of_backups_stay(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory, "omitted")
    needed = {"store": "/srv/store", "password_secret": "omitted-password", "stop": True}
    with_backups(project, needed | {"password_secret": "password"})
    expect(project.refusal(), "is named omitted-password")
    with_backups(project, needed | {"schedule": "0 3 1 1 *", "keep_daily": 7})
    project.apply()
    first = stored_backups(project)
    assert (first[0]["schedule"], first[0]["keep"]["daily"]) == ("0 3 1 1 *", 7)
    for backup, note in [(needed, "keep_daily: 7"), (None, "backup: false")]:
        with_backups(project, backup)
        expect(project.apply(), note, "nothing to do")
        assert stored_backups(project) == first
    with_backups(project, needed | {"schedule": "", "keep_daily": 0, "service": "db"})
    expect(project.apply(), "has no effect without `dump`")
    assert [(row["schedule"], row["keep"]["daily"]) for row in stored_backups(project)] == [(None, 0)]
    with_backups(project, False)
    project.apply()
    assert not stored_backups(project)


def test_an_exported_file_brings_back_networks_and_backups(cluster: Cluster, directory: Path) -> None:
    project = Project(cluster, directory, "exported")
    store = {"store": "/srv/store", "password_secret": "exported-password"}
    with_backups(project, store | {"dump": "echo $$HOME", "service": "db", "schedule": "0 3 1 1 *", "keep_last": 2})
    project.apply()
    first = stored_backups(project)
    project.put("compose.yaml", cluster.goatctl("stack", "export", "exported"))
    expect(project.apply(), "nothing to do")
    cluster.goatctl("stack", "rm", "exported")
    cluster.goatctl("volume", "backup", "exported_data", "--forget")
    project.apply()
    assert stored_backups(project) == first
    assert cluster.read("network", "inspect", "exported-default")["internal"]
