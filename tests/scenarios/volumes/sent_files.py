"""Deploys the writable directories of a project, in a cluster with a Docker daemon for each worker."""

import os
import re
import shlex
import shutil
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from support.cluster import Cluster
from support.programs import expect
from support.projects import project_cluster
from support.sample_data import other_than
from support.sent_project import IDLE, Project, service, step
from support.waiting import wait_until

pytestmark = pytest.mark.docker


@pytest.fixture(scope="module")
def shared_cluster(programs: Path) -> Iterator[Cluster]:
    with project_cluster(programs) as cluster:
        yield cluster


@pytest.fixture
def project(shared_cluster: Cluster) -> Project:
    """An empty project for the shared cluster, which is whole and has no services or volumes."""
    shared_cluster.repair()
    shared_cluster.remove_services()
    shared_cluster.remove_volumes()
    return Project(shared_cluster)


def test_an_automatic_rollback_takes_back_files_that_the_failed_revision_has_rewritten(project: Project) -> None:
    script = f"if [ -e /conf/new/extra ]; then echo migrated >>/conf/settings; exit 1; fi; {IDLE}"
    policy = {"update_config": {"failure_action": "rollback"}, "rollback_config": {"monitor": "0s"}}
    project.define(web=service("./conf:/conf", script=script, deploy=policy))
    project.write("conf/settings", "good")
    project.apply()
    project.inside("web", "echo rows >/conf/data")
    project.write("conf/settings", "bad")
    project.write("conf/new/extra", "")
    project.cluster.attempt(*project.words())
    wait_until("the first revision runs again", lambda: project.inside("web", "cat /conf/settings") == "good")
    assert project.inside("web", "ls /conf; cat /conf/.goat-kept/*/settings").split() == ["data", "settings", "badmigrated"]
    project.write("conf/settings", "good")
    shutil.rmtree(project.directory / "conf/new")
    expect(project.apply(), "nothing to do")


def test_the_writers_of_a_directory_are_rolled_back_together(project: Project) -> None:
    policy = {"update_config": {"failure_action": "rollback"}, "rollback_config": {"monitor": "0s"}}
    web = service("./src:/src", script=f"grep good /src/code || exit 1; {IDLE}", deploy=policy)
    project.define(web=web, queue=service("./src:/src", script=f"cp /src/code /loaded; {IDLE}"))
    project.write("src/code", "good")
    project.apply()
    project.write("src/code", "bad")
    expect(project.refusal(), "app-queue was rolled back, too")
    assert project.inside("queue", "cat /loaded /src/code") == "goodgood"


def test_settings_that_a_task_saves_at_its_end_are_kept_and_return_with_a_rollback(project: Project) -> None:
    saves = "trap 'grep -q 1 /conf/settings && echo saved >>/conf/settings; exit' TERM; sleep 9999 & wait"
    project.define(web=service("./conf:/conf", script=saves))
    project.write("conf/settings", "a=1\n")
    project.apply()
    project.write("conf/settings", "a=2\n")
    (remedy,) = re.findall(r"goatctl (cp .*)", project.apply())
    assert project.inside("web", "cat /conf/settings") == "a=2"
    project.cluster.goatctl(*shlex.split(remedy))
    assert (project.cluster.root / "from-task.settings").read_text() == "a=1\nsaved\n"
    project.change("rollback", "web")
    assert project.inside("web", "cat /conf/settings") == "a=1\nsaved"


def test_a_conflict_with_a_running_task_stops_nothing(project: Project) -> None:
    project.define(web=service("./conf:/conf"))
    project.write("conf/my settings", "one")
    project.apply()
    project.inside("web", "echo own >'/conf/my settings'")
    tasks = project.cluster.running("app-web")
    project.write("conf/my settings", "two")
    refusal = project.refusal()
    expect(refusal, "`goatctl cp app-web.1:'/conf/my settings' './from-task.my settings'`")
    (remedy, *_) = re.findall(r"`goatctl (exec .*?)`", refusal)
    assert [task["id"] for task in project.cluster.running("app-web")] == [tasks[0]["id"]]
    assert project.inside("web", "cat '/conf/my settings'") == "own"
    project.cluster.goatctl(*shlex.split(remedy))
    project.change("resume", "web")
    assert project.inside("web", "cat '/conf/my settings'") == "two"


def test_steps_get_the_new_files_and_a_failed_one_leaves_the_old_ones(project: Project) -> None:
    def define(last: str) -> None:
        steps = [step("cat /src/code >>/src/seen"), step(f"cat /src/code >>/src/seen; {last}")]
        route = {"routes": ["http://app.example.org=8080"]}
        web = service("./src:/src", script=f"httpd -p 8080; {IDLE}", pre_start=steps) | {"x-goat": route}
        del web["network_mode"]
        project.define(web=web)

    define("true")
    project.write("src/code", "1")
    project.apply()
    define("false")
    project.write("src/code", "2")
    project.write("src/added", "")
    expect(project.refusal(), "app-web-pre-start-2")
    assert project.inside("web", "cat /src/code; echo; ls /src").split() == ["1", "code", "seen"]
    define("true")
    project.apply()
    assert project.inside("web", "cat /src/code /src/added; echo; cat /src/seen").split() == ["2", "11222"]


def test_a_step_that_fails_while_no_agent_runs_leaves_the_old_files(project: Project) -> None:
    cluster = project.cluster
    waits = step("! grep -q 2 /src/code || { until [ -e /src/go ]; do sleep 0.1; done; false; }")
    project.define(web=service("./src:/src", pre_start=[waits]))
    project.write("src/code", "1")
    project.apply()
    project.write("src/code", "2")
    project.apply("--detach")
    (task,) = wait_until("the step runs", lambda: cluster.running("app-web-pre-start-1"))
    files = cluster.files("app__copy.src")
    cluster.testcluster("kill", task["node"])
    (files / "go").touch()
    cluster.testcluster("start", task["node"])
    wait_until("the old code is back", lambda: (files / "code").read_text() == "1")


def test_modes_directories_and_types_are_deployed_and_go_back(project: Project) -> None:
    project.define(web=service("./src:/app", read_only=True))
    script = project.write("src/run.sh", "echo hello")
    project.write("src/same", "")
    project.write("src/tree/leaf", "")
    script.chmod(0o644)
    (script.parent / "out").symlink_to("/nowhere")
    project.apply()
    listing = "cd /app; stat -c '%n %A' $(find * | sort)"
    before = project.inside("web", listing)
    script.chmod(0o755)
    (script.parent / "uploads").mkdir()
    (script.parent / "out").unlink()
    project.write("src/out/file", "new")
    shutil.rmtree(script.parent / "tree")
    project.write("src/tree", "file")
    expect(project.apply(), "gets from src: out/, out/file, run.sh (mode 755), tree, uploads/\n")
    assert project.inside("web", "/app/run.sh; cat /app/out/file /app/tree; ls /app/uploads") == "hello\nnewfile"
    project.change("rollback", "web")
    assert project.inside("web", listing) == before


@pytest.mark.requires("rsync")
def test_no_restart_and_no_move_merges_the_files_of_an_earlier_revision(project: Project) -> None:
    cluster = project.cluster
    project.define(web=service("./src:/src"), worker=service("./src:/src"))
    project.write("src/code", "1")
    project.apply()
    project.define(web=service("./src:/src"))
    project.write("src/code", "2")
    project.apply()
    project.inside("web", "echo own >>/src/code")
    target = other_than(cluster.node_of("app__copy.src"))
    cluster.goatctl("volume", "move", "app__copy.src", "--to", target, "--all", "--monitor", "0")
    project.change("restart", "worker")
    assert project.inside("worker", "cat /src/code") == "2own"


def test_nested_directories_are_one_volume(project: Project) -> None:
    for name in ("torrents", "media"):
        (project.directory / "data" / name).mkdir(parents=True)
    project.define(
        downloader=service("./data/torrents:/data/torrents"),
        sorter=service("./data:/data"),
        player=service("./data/media:/media:ro"),
    )
    project.apply()
    project.inside("downloader", "echo film >/data/torrents/film")
    project.inside("sorter", "ln /data/torrents/film /data/media/film")
    assert project.inside("player", "cat /media/film; touch /media/other || echo refused") == "film\nrefused"
    assert project.inside("player", "find / -xdev -name torrents; ls /.goat-volumes") == ""
    expect(project.apply(), "nothing to do")
    exported = project.cluster.goatctl("stack", "export", "app")
    expect(project.cluster.goatctl("apply", "-f", "-", "--resolve-image", "never", stdin=exported), "nothing to do")
    project.inside("sorter", "mv /data/media /data/old; ln -s old /data/media")
    expect(project.cluster.refusal("service", "restart", "app-player"), "media is a file or a link")


def test_the_owner_of_data_is_corrected_once(project: Project) -> None:
    data = project.directory / "data"
    data.mkdir()
    project.define(db=service("./data:/data"))
    project.apply()
    project.inside("db", "echo rows >/data/old")
    os.chown(data, 472, 472)
    project.apply()
    assert project.inside("db", "stat -c %u:%g /data; cat /data/old") == "472:472\nrows"
    expect(project.apply(), "nothing to do")
    project.inside("db", "chown 999 /data")
    project.change("restart", "db")
    assert project.inside("db", "stat -c %u /data") == "999"


def test_a_file_that_the_project_drops_again_stays_with_its_data(project: Project) -> None:
    project.define(web=service("./src:/src"))
    project.write("src/code", "1")
    project.apply()
    mistake = project.write("src/rows", "none")
    project.apply()
    project.inside("web", "echo many >/src/rows")
    mistake.unlink()
    project.apply()
    assert project.inside("web", "cat /src/rows") == "many"


def test_files_arrive_after_the_task_has_deleted_the_list(project: Project) -> None:
    project.define(web=service("./src:/src"))
    project.write("src/code", "1")
    project.apply()
    project.inside("web", "rm /src/.goat-files")
    project.write("src/code", "2")
    expect(project.apply(), "the project's version has replaced it")
    assert project.inside("web", "cat /src/code /src/.goat-kept/*/code") == "21"


def test_apply_names_a_file_that_it_sets_aside_after_the_stack_was_removed(project: Project) -> None:
    project.define(web=service("./src:/src"))
    project.write("src/code", "1")
    project.apply()
    project.inside("web", "echo live >/src/rows")
    project.cluster.goatctl("stack", "rm", "app")
    project.write("src/rows", "local")
    expect(project.apply(), "app-web had changed /src/rows")


def test_an_import_names_a_file_that_the_running_revision_replaces(project: Project) -> None:
    cluster = project.cluster
    project.define(web=service("./src:/src"))
    project.write("src/settings", "1")
    project.apply()
    project.inside("web", "echo own >/src/settings")
    archive = project.directory.parent / "saved.tar"
    cluster.goatctl("volume", "export", "app__copy.src", archive)
    project.inside("web", "rm /src/settings")
    project.write("src/settings", "2")
    project.apply()
    imported = cluster.attempt("volume", "import", "app__copy.src", archive, "--force", "--monitor", "0")
    (remedy,) = re.findall(r"goatctl cp \S+:(\S+)", imported.stderr)
    assert project.inside("web", f"cat /src/settings {remedy}") == "2own"


def scheduled_job(*volumes: str) -> dict[str, Any]:
    return service(*volumes, script="true", deploy={"mode": "replicated-job"}) | {"x-goat": {"job": {"schedule": "0 3 29 2 *"}}}


def test_what_was_written_during_a_failed_step_is_named(project: Project) -> None:
    project.define(web=service("./src:/src"))
    project.write("src/users", "admin\n")
    project.apply()
    project.write("src/users", "admin\nsupport\n")
    project.define(web=service("./src:/src", pre_start=[step("echo alice >>/src/users; exit 1")]))
    (place,) = set(re.findall(r"goatctl cp app-web.1:(\S+)", project.refusal()))
    assert project.inside("web", f"cat /src/users {place}").split() == ["admin", "admin", "support", "alice"]


def test_a_merge_without_a_running_task_is_announced_and_named(project: Project) -> None:
    def apply(replicas: int) -> str:
        project.define(web=service("./src:/src", deploy={"replicas": replicas}))
        return project.apply()

    project.write("src/users", "admin\n")
    assert "warning" not in apply(1)
    project.inside("web", "echo alice >>/src/users")
    apply(0)
    project.write("src/users", "admin\nsupport\n")
    expect(apply(0), "the next start moves such a version to .goat-kept")
    (place,) = re.findall(r"goatctl cp app-web.1:(\S+)", apply(1))
    assert project.inside("web", f"cat {place}").split() == ["admin", "alice"]


def update_only_the_job(project: Project, script: str) -> None:
    """The update of `web` is refused for a file that it has changed, while its job gets the new files."""
    cron = scheduled_job("./src:/src") | {"command": ["sh", "-c", script]}
    project.define(web=service("./src:/src"), cron=cron)
    project.write("src/users", "admin\n")
    project.write("src/code", "old")
    project.apply()
    project.inside("web", "echo alice >>/src/users")
    project.write("src/users", "admin\nsupport\n")
    project.write("src/code", "new")
    expect(project.refusal(), "users has changed in the project and in the task")


def test_a_job_leaves_a_service_the_file_that_it_has_changed(project: Project) -> None:
    update_only_the_job(project, "cat /src/users /src/code >/src/seen; echo bob >>/src/users")
    project.cluster.goatctl("job", "run", "app-cron")
    assert project.inside("web", "cat /src/seen").split() == ["admin", "alice", "new"]
    assert project.inside("web", "cat /src/users /src/code").split() == ["admin", "alice", "bob", "old"]


def test_an_update_is_refused_for_a_conflict_also_while_a_job_runs(project: Project) -> None:
    update_only_the_job(project, IDLE)
    project.cluster.goatctl("job", "run", "app-cron", "--detach")
    wait_until("the job runs", lambda: project.cluster.running("app-cron"))
    expect(project.cluster.refusal("service", "resume", "app-web", "--monitor", "0"), "users has changed in the project and in the task")
    assert project.inside("web", "cat /src/users").split() == ["admin", "alice"]


def test_a_job_leaves_a_service_the_files_to_which_it_has_gone_back(project: Project) -> None:
    project.define(web=service("./src:/src"), cron=scheduled_job("./src:/src"))
    project.write("src/code", "good")
    project.apply()
    project.write("src/code", "bad")
    project.apply()
    project.change("rollback", "web")
    project.cluster.goatctl("job", "run", "app-cron")
    assert project.inside("web", "cat /src/code") == "good"


@pytest.mark.parametrize("exit_code", [0, 1])
def test_a_service_keeps_what_it_writes_into_the_files_of_a_job(project: Project, exit_code: int) -> None:
    cron = scheduled_job("./src:/src") | {"command": ["sh", "-c", f"until [ -e /src/end ]; do sleep 0.1; done; exit {exit_code}"]}
    project.define(web=service("./src:/src"), cron=cron | {"restart": "no"})
    for release in ("good", "bad"):
        project.write("src/code", release)
        project.write("src/users", f"{release}\n")
        project.apply()
    project.change("rollback", "web")
    project.cluster.goatctl("job", "run", "app-cron", "--detach")
    wait_until("the job runs", lambda: project.cluster.running("app-cron"))
    project.inside("web", "echo alice >>/src/users; touch /src/end")
    wait_until("the files have gone back", lambda: project.inside("web", "cat /src/code; ls -A /src | grep undo; true") == "good")
    assert project.inside("web", "cat /src/users").split() == ["bad", "alice"]


def test_a_job_leaves_its_files_to_a_service_that_has_no_task_just_then(project: Project) -> None:
    update_only_the_job(project, "true")
    project.change("rollback", "web")
    project.cluster.goatctl("service", "scale", "app-web", "0")
    project.cluster.goatctl("job", "run", "app-cron")
    project.cluster.goatctl("service", "scale", "app-web", "1", "--monitor", "0")
    assert project.inside("web", "cat /src/users").split() == ["admin", "alice"]


def test_a_job_fills_the_directory_of_a_former_writer_for_a_reader(project: Project) -> None:
    project.define(web=service("./src:/src"))
    project.write("src/code", "old")
    project.apply()
    project.cluster.remove_services()
    project.write("src/code", "new")
    build = service("./src:/src", script="true", deploy={"mode": "replicated-job"})
    project.define(build=build, web=service("./src:/src:ro", depends_on={"build": {"condition": "service_completed_successfully"}}))
    project.apply()
    assert project.inside("web", "cat /src/code") == "new"


def test_a_job_keeps_its_files_next_to_a_tool_that_has_ended(project: Project) -> None:
    build = service("./src:/src", script="true", deploy={"mode": "replicated-job"})
    project.define(build=build, web=service("./src:/src:ro"), tool=service("./src:/src", script="sleep 1", profiles=["tools"]))
    project.write("src/code", "old")
    project.apply("--profile", "tools")
    wait_until("the tool has ended", lambda: not project.cluster.running("app-tool"))
    project.write("src/code", "new")
    project.apply()
    assert project.inside("web", "cat /src/code") == "new"


def test_apply_says_how_a_server_that_becomes_a_reader_gets_the_files(project: Project) -> None:
    def apply(code: str, mount: str) -> str:
        web = service(mount, depends_on={"build": {"condition": "service_completed_successfully"}})
        project.define(web=web, build=service("./src:/src", script="true", restart="no"))
        project.write("src/code", code)
        return project.apply()

    apply("old", "./src:/src")
    (remedy,) = re.findall(r"after this command, run `goatctl (.*?)`", apply("new", "./src:/src:ro"))
    project.cluster.goatctl(*remedy.split())
    assert project.inside("web", "cat /src/code") == "new"


def test_apply_says_how_a_reader_gets_the_files_of_a_job(project: Project) -> None:
    project.define(web=service("./site:/site:ro"), cron=scheduled_job("./site:/site"))
    project.write("site/index", "1")
    (remedy,) = re.findall(r"run `goatctl (job .*?)`", project.apply())
    project.cluster.goatctl(*remedy.split())
    assert project.inside("web", "cat /site/index") == "1"


def test_a_new_inner_volume_does_not_hide_data_unasked(project: Project) -> None:
    project.define(web=service(".:/app"))
    project.apply()
    project.inside("web", "mkdir /app/uploads; echo photo >/app/uploads/first")
    project.define(web=service(".:/app"), thumbs=service("./uploads:/uploads"))
    expect(project.refusal(), "/app/uploads of app-web changes from uploads in the volume", "--force")
    assert project.inside("web", "cat /app/uploads/first") == "photo"


@pytest.mark.requires("rsync")
def test_a_volume_with_subpaths_moves(project: Project) -> None:
    cluster = project.cluster
    (project.directory / "data/media").mkdir(parents=True)
    project.define(sorter=service("./data:/data"), player=service("./data/media:/media"))
    project.apply()
    project.inside("player", "echo film >/media/film")
    (volume,) = {row["name"] for row in cluster.read("volume", "ls")}
    cluster.goatctl("volume", "move", volume, "--all", "--monitor", "0")
    assert project.inside("player", "cat /media/film") == "film"


@pytest.mark.requires("rsync")
def test_a_move_succeeds_after_a_failed_step(project: Project) -> None:
    project.write("src/code", "1")
    project.define(web=service("./src:/src", pre_start=[step("grep 1 /src/code")]))
    project.apply()
    project.write("src/code", "2")
    project.refusal()
    project.cluster.goatctl("volume", "move", "app__copy.src", "--all", "--monitor", "0")
    assert project.inside("web", "cat /src/code") == "1"


def test_a_second_checkout_leaves_a_directory_writable(project: Project) -> None:
    project.define(web=service("./data:/data"))
    data = project.write("data/README", "one").parent
    for path in [project.directory, data]:
        os.chown(path, 1001, 1001)
    data.chmod(0o777)
    project.apply()
    data.chmod(0o755)
    project.apply()
    assert project.inside("web", "stat -c %u:%a /data") == "1001:777"
    # A local run of Compose has created it.
    os.chown(data, 0, 0)
    project.apply()
    assert project.inside("web", "stat -c %u:%a /data") == "1001:777"


def test_a_second_checkout_leaves_inner_directories_writable(project: Project) -> None:
    project.define(web=service("./src:/src"))
    cache, storage = (project.write(f"src/{name}/README", "").parent for name in ("cache", "storage"))
    cache.chmod(0o777)
    os.chown(storage, 33, 33)
    project.apply()
    cache.chmod(0o755)
    os.chown(storage, 0, 0)
    project.write("src/code", "2")
    expect(project.apply(), "gets from src: code\n")
    assert project.inside("web", "stat -c %u:%a /src/cache /src/storage").split() == ["0:777", "33:755"]


def test_the_owner_of_a_checkout_replaces_none_after_the_stack_was_removed(project: Project) -> None:
    project.define(web=service("./conf:/conf"))
    settings, key = project.write("conf/settings", "one"), project.write("conf/key", "")
    for path in [settings.parent, settings, key]:
        os.chown(path, 472, 472)
    project.apply()
    project.cluster.goatctl("stack", "rm", "app")
    settings.write_text("two")
    for path in [project.directory, settings.parent, settings]:
        os.chown(path, 1001, 1001)
    os.chown(key, 33, 33)
    project.apply()
    assert project.inside("web", "stat -c %u /conf /conf/*; cat /conf/settings").split() == ["472", "33", "472", "two"]
    expect(project.apply(), "nothing to do")


def test_the_old_files_return_after_a_step_has_changed_those_of_a_failed_revision(project: Project) -> None:
    project.define(web=service("./src:/src", pre_start=[step("chown -R 472 /src"), step("grep 1 /src/code")]))
    project.write("src/code", "1")
    project.apply()
    project.write("src/code", "2")
    added = project.write("src/added", "")
    expect(project.refusal(), "app-web-pre-start-2")
    project.write("src/code", "1")
    added.unlink()
    project.apply()
    assert project.inside("web", "cat /src/code") == "1"


@pytest.mark.parametrize("placeholder", ["dist/.gitkeep", "dist/assets/.gitkeep"])
def test_a_fresh_checkout_is_refused_although_it_was_deployed_once(project: Project, placeholder: str) -> None:
    project.define(web=service("./dist:/www:ro"))
    project.write(placeholder, "")
    project.apply()
    page = project.write("dist/index.html", "page")
    project.apply()
    page.unlink()
    expect(project.refusal(), "its source is missing or empty here")
    assert project.inside("web", "cat /www/index.html") == "page"


def test_a_new_file_keeps_the_acl_that_it_gets_during_a_step(project: Project) -> None:
    waits = step("[ ! -e /src/added ] || until [ -e /src/go ]; do sleep 0.1; done")
    project.define(web=service("./src:/src", pre_start=[waits]))
    project.write("src/code", "1")
    project.apply()
    project.write("src/added", "")
    files = project.cluster.files("app__copy.src")
    # The image has no setfacl. These are the entries after `setfacl -m u:33:rw`.
    entries = [(1, 6, -1), (2, 6, 33), (4, 4, -1), (16, 6, -1), (32, 4, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    with ThreadPoolExecutor() as pool:
        applied = pool.submit(project.apply)
        wait_until("the step runs", lambda: project.cluster.running("app-web-pre-start-1"))
        os.setxattr(files / "added", "system.posix_acl_access", acl)
        (files / "go").touch()
        applied.result()
    assert os.getxattr(files / "added", "system.posix_acl_access") == acl


def test_a_step_gets_the_files_of_a_revert(project: Project) -> None:
    project.define(web=service("./src:/src", pre_start=[step("cp /src/code /src/built")]))
    for code in "121":
        project.write("src/code", code)
        project.apply()
        assert project.inside("web", "cat /src/code /src/built") == code * 2


@pytest.mark.parametrize("mount", ["./site/public:/www", "./site/public:/www:ro"])
def test_a_server_gets_the_files_of_its_builder_unless_that_fails(project: Project, mount: str) -> None:
    built = {"builder": {"condition": "service_completed_successfully"}}
    project.define(builder=service("./site:/site", script="grep -v bad /site/public/index"), web=service(mount, depends_on=built))
    for page in ("first", "second"):
        project.write("site/public/index", page)
        project.apply()
        assert project.inside("web", "cat /www/index") == page
    project.write("site/public/index", "bad")
    project.refusal()
    assert project.inside("web", "cat /www/index") == "second"


def test_a_reader_does_not_lose_the_inner_volume_of_a_profile_unasked(project: Project) -> None:
    project.define(web=service("./public:/srv:ro"), uploader=service("./public/uploads:/out", profiles=["up"]))
    project.write("public/index", "page")
    project.apply("--profile", "up")
    expect(project.refusal(), "/srv/uploads of app-web changes from the volume", "--force")


def test_apply_names_a_file_that_it_sets_aside_although_the_first_writer_has_no_task(project: Project) -> None:
    saves = "trap 'echo saved >>/conf/settings; exit' TERM; sleep 9999 & wait"
    project.define(admin=service("./conf:/conf", deploy={"replicas": 0}), web=service("./conf:/conf", script=saves))
    project.write("conf/settings", "1")
    project.apply()
    project.write("conf/settings", "2")
    expect(project.apply(), "app-web had changed /conf/settings", "/settings ./from-task.settings")


@pytest.mark.full
def test_a_reader_of_a_missing_directory_sees_the_data_inside(project: Project) -> None:
    db = service("./d/db:/data")
    project.define(db=db)
    project.apply()
    project.inside("db", "echo rows >/data/file")
    project.define(db=db, reader=service("./d:/all:ro"))
    project.apply()
    assert project.inside("reader", "cat /all/db/file") == "rows"
    expect(project.apply(), "nothing to do")


def test_an_empty_inner_directory_keeps_the_owner_that_a_step_gives_it_and_its_parent(project: Project) -> None:
    (project.directory / "data/inner").mkdir(parents=True)
    steps = [step("chown -R 472:472 /data; chmod 755 /inner")]
    project.define(web=service("./data:/data", "./data/inner:/inner", pre_start=steps))
    project.apply()
    assert project.inside("web", "stat -c %u /inner") == "472"


@pytest.mark.full
@pytest.mark.requires("restic")
def test_a_restore_without_a_task_says_where_the_next_one_sets_files_aside(project: Project, directory: Path) -> None:
    cluster, volume = project.cluster, "app__copy.rows"
    project.define(db=service("./rows:/data"))
    project.write("rows/db", "1")
    project.apply()
    project.inside("db", "echo own >/data/db")
    cluster.goatctl("secret", "create", "no-task", "-", stdin="password")
    cluster.goatctl("volume", "backup", volume, "--pause", "--store", directory / "store", "--password-secret", "no-task", "--monitor", "0")
    project.inside("db", "rm /data/db")
    project.write("rows/db", "2")
    project.apply()
    cluster.goatctl("service", "scale", "app-db", "0")
    restored = cluster.attempt("volume", "restore", volume, "--force", "--monitor", "0")
    assert restored.returncode == 0, restored.stderr
    cluster.goatctl("volume", "backup", volume, "--forget")
    expect(restored.stderr, "look in /data/.goat-kept")
    scaled = cluster.attempt("service", "scale", "app-db", "1", "--monitor", "0")
    assert scaled.returncode == 0, scaled.stderr
    expect(scaled.stderr, "app-db had changed /data/db")
    assert project.inside("db", "cat /data/db /data/.goat-kept/*/db") == "2own"
