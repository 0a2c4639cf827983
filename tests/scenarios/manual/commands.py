"""Runs the commands of the README, the tutorial and the guides as they are written.

A line of a `console` block that begins with `$ ` is a command. The lines below it must occur in its output; `...` matches any
text, and ids and numbers of managers may differ. A command must fail if and only if one of those lines begins with `error:`.
A command that only reads is repeated until a deadline, as a reader would repeat it.

The README's cluster uses the daemon at DOCKER_HOST, and port 7777.

The guides are written for real machines, and run on `testcluster`. Their `sh` blocks, such as `goatctl machine add`, are not run.

| in a guide | here |
| --- | --- |
| images of Docker Hub | images of the same names, from this machine's Debian packages |
| DNS and Let's Encrypt | curl connects to a fixed node, and trusts an uploaded certificate; Pebble in the guide on HTTPS |
| a bucket of S3 | a directory |
| a Swarm, and `ssh root@swarm-node` | the daemon of a stopped worker, and its socket and files |
| the machine wN | the worker wN with its daemon, and the manager mN |
| `ssh root@w1 reboot` | a restart of w1 and m1 |
| the prompt `colleague$` | a shell without the admin's credentials |
"""

import contextlib
import re
import shlex
import shutil
import socketserver
import subprocess
import sysconfig
import tarfile
import tempfile
import textwrap
import threading
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from support.certificates import make_certificate
from support.clients import own_address
from support.cluster import MANAGERS, WORKERS, Cluster
from support.daemon import Daemon, started_daemon
from support.pebble import Pebble
from support.programs import (
    ROOT,
    TOOLS,
    ProgramError,
    Variables,
    environment_with,
    run,
    temporary_directory,
)
from support.site import IMAGES, site_cluster
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("docker", "curl")]

# The pages, and the commands that their prose asks for. `testcluster/run` is a build and this command; tests/tools/fresh runs it.
PAGES = {"README.md": ["testcluster up --detach"], "docs/tutorial.md": []}
GUIDES = ROOT / "docs/guides"
READS = re.compile(r"goatctl (status|\w+ (ls|ps|services))|curl (?!https://\S+ -d )|visit [\d.]+$|ssh \S+ docker ps ")
READ_DEADLINE_S = 60
COMMAND_TIMEOUT_S = 330

HOST = "notes.example.org"
ADDRESSES = "10.0.0.1,10.0.0.2,10.0.0.3"
DUMP = "pg_dump -U postgres -Fc notes"
LOAD = "pg_restore -U postgres -d notes --clean --if-exists --single-transaction"
LOAD_BUSYBOX = f". {shlex.quote(str(ROOT / 'examples/shop/testcluster.sh'))} && load_busybox"
# Teaches the entry point of the tests a variable of the official image.
READ_PASSWORD_FILE = (
    """RUN sed -i '2a [ -z "$POSTGRES_PASSWORD_FILE" ] || POSTGRES_PASSWORD=$(cat "$POSTGRES_PASSWORD_FILE")' """
    "/usr/bin/postgres-entrypoint.sh"
)


@dataclass
class Step:
    command: str
    expected: list[str] = field(default_factory=list)


def read_steps(page: str) -> list[Step]:
    steps: list[Step] = []
    for block in re.findall(r"^ *```console\n(.*?)^ *```", page, re.MULTILINE | re.DOTALL):
        for line in textwrap.dedent(block).splitlines():
            if line.startswith("$ "):
                steps.append(Step(line[2:]))
            elif line.startswith("colleague$ "):
                command = line.removeprefix("colleague$ ").replace(ADDRESSES, "$GOAT_ADDR")
                steps.append(Step(f"env -u GOAT_ADDR -u GOAT_CREDENTIALS GOAT_CONFIG_DIR=colleague {command}"))
            else:
                steps[-1].expected.append(line)
    return steps


def normalized(line: str) -> str:
    line = re.sub(r"\bm\d\b", "MANAGER", line)
    return " ".join(re.sub(r"^[0-9a-z]{12}\b", "ID", line).split())


def find_problem(step: Step, code: int, output: str) -> str | None:
    if (code != 0) != any(line.startswith("error:") for line in step.expected):
        return f"unexpected exit code {code}"
    lines = [normalized(line) for line in output.splitlines()]
    for expected in step.expected:
        pattern = ".*".join(re.escape(part.strip()) for part in normalized(expected).split("..."))
        if not any(re.fullmatch(pattern, line) for line in lines):
            return f"no line matches {expected!r}"
    return None


class Shell:
    """A working directory, and the variables and functions that commands have defined in it."""

    def __init__(self, work: Path, variables: Variables) -> None:
        self.work = work
        (work / "state").touch()
        self.environment = environment_with(variables)

    def run(self, command: str) -> tuple[int, str]:
        script = f". ./state\n{command}\ncode=$?\n{{ export -p; declare -f; }} >state\nexit $code"
        # A file instead of a pipe, which a detached cluster could keep open.
        with tempfile.TemporaryFile("w+") as output:
            code = subprocess.call(
                ["bash", "-c", script],
                cwd=self.work,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                timeout=COMMAND_TIMEOUT_S,
            )
            output.seek(0)
            return code, output.read()


def run_step(shell: Shell, step: Step) -> None:
    print(f"$ {step.command}", flush=True)
    attempts: list[tuple[int, str]] = []

    def works() -> bool:
        attempts.append(shell.run(step.command))
        return find_problem(step, *attempts[-1]) is None

    # The assertion below names the problem.
    with contextlib.suppress(AssertionError):
        wait_until("the command works", works, timeout=READ_DEADLINE_S if READS.match(step.command) else 0)
    code, output = attempts[-1]
    print(output.rstrip("\n"), end="\n" if output else "", flush=True)
    problem = find_problem(step, code, output)
    assert problem is None, f"`{step.command}`: {problem}"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: Path(page).stem)
def test_the_commands_work_as_written(programs: Path, directory: Path, page: str) -> None:
    steps = read_steps((ROOT / page).read_text())
    assert any(step.expected for step in steps), f"{page} has no console block with output"
    # The directory looks like a built clone.
    (directory / "examples").symlink_to(ROOT / "examples")
    (directory / "target").mkdir()
    (directory / "target/quick").symlink_to(programs)
    shell = Shell(directory, {"GOAT_TESTCLUSTER_DIR": str(directory / "cluster")})
    try:
        for step in [Step(f"target/quick/{command}") for command in PAGES[page]] + steps:
            run_step(shell, step)
    except BaseException:
        print(shell.run("target/quick/testcluster logs")[1])
        raise
    finally:
        shell.run("target/quick/testcluster down")


# The guides.


def test_the_guides_show_the_files_of_the_examples() -> None:
    """A code block that follows a link to an example and a colon is that file."""
    pages = "".join(page.read_text() for page in GUIDES.glob("*.md"))
    shown = re.findall(r"\(\.\./\.\./(examples/[^)]+)\)[^\n(]*:\n```\w+\n(.*?)```", pages, re.DOTALL)
    assert shown
    for path, text in shown:
        assert text == (ROOT / path).read_text(), path


def follow(shell: Shell, guide: str, without: Sequence[str] = ()) -> None:
    """Runs the commands of a guide, except those below the headings that begin with a text of `without`."""
    sections = re.split(r"^##+ ", (GUIDES / guide).read_text(), flags=re.MULTILINE)
    chosen = [section for section in sections if not section.startswith(tuple(without))]
    assert len(sections) - len(chosen) == len(without), f"{guide} lacks one of the headings {without}"
    steps = read_steps("".join(chosen))
    assert any(step.expected for step in steps), f"{guide} has no console block with output"
    for step in steps:
        run_step(shell, step)


def prepare(shell: Shell, *commands: str) -> None:
    for command in commands:
        run_step(shell, Step(command))


def shell_in_example(cluster: Cluster, example: str, directory: Path, *curl_options: object) -> Shell:
    """Returns a shell in a copy of an example, whose curl runs in the network of the workers."""
    shutil.copytree(ROOT / "examples" / example, directory / example)
    shell = Shell(directory / example, cluster.environment | {"GOAT_TESTCLUSTER_DIR": str(cluster.directory)})
    curl = [*cluster.in_switch(), "curl", "-sS", "--noproxy", "*", "--max-time", "30", *curl_options]
    shell.run(f"PATH={shlex.quote(str(cluster.programs))}:$PATH")
    shell.run(f'curl() {{ {shlex.join(map(str, curl))} "$@"; }}')
    return shell


@pytest.fixture(scope="module")
def archives() -> Path:
    """The directory with the root file systems of PostgreSQL and Python."""
    return Path(run(TOOLS / "site", timeout=1_800).strip())


def add_postgres(daemon: Daemon, archives: Path) -> None:
    files = daemon.docker("import", archives / "postgres.tar").strip()
    dockerfile = "\n".join([f"FROM {files}", READ_PASSWORD_FILE, *IMAGES["postgres"]])
    daemon.docker("build", "--network=none", "--tag=postgres:17", "-", stdin=dockerfile)


def add_python(daemon: Daemon, archives: Path) -> None:
    """Adds an image with pip. It already has psycopg, so that `pip install` needs no network."""
    # Each deployment reads and loads the whole image, so its size decides the time of the scenarios.
    unneeded = re.compile(
        r"dist-packages/(?!psycopg|typing_extensions)|EXTERNALLY-MANAGED"
        r"|/(lib2to3|pydoc_data|unittest|_codecs_|_test|libsqlite|libdb-|libstdc)"
    )
    archive = daemon.directory / "python.tar"
    with tarfile.open(archives / "python.tar") as source, tarfile.open(archive, "w") as target:
        for member in source:
            if not unneeded.search(member.name):
                target.addfile(member, source.extractfile(member) if member.isfile() else None)
            if member.name.endswith("/dist-packages"):
                pip = Path(sysconfig.get_path("purelib"), "pip")
                target.add(pip, f"{member.name}/pip", filter=lambda file: None if file.name.endswith((".pyc", ".exe")) else file)
    daemon.docker("import", "--change=ENV PATH=/usr/bin PIP_NO_INDEX=1", archive, "python:3.13-slim")


@contextlib.contextmanager
def small_cluster(programs: Path, directory: Path, workers: int = 1) -> Iterator[Cluster]:
    """Provides a cluster with one manager, and a Docker daemon for each worker."""
    cluster = Cluster(programs, directory)
    try:
        cluster.testcluster("up", "--detach", "--no-echo", "--daemons", "--managers", "1", "--workers", workers)
        cluster.environment.update(re.findall(r"(GOAT_\w+)=(\S+)", cluster.testcluster("env")))
        cluster.wait_until_ready(workers)
        yield cluster
    finally:
        # This fails if the cluster has not started, which must not hide the reason.
        with contextlib.suppress(ProgramError):
            cluster.testcluster("down")


@pytest.fixture
def server(programs: Path, directory: Path) -> Iterator[Cluster]:
    """A cluster of one machine."""
    with small_cluster(programs, directory) as cluster:
        yield cluster


def test_moving_from_compose(server: Cluster, archives: Path, directory: Path) -> None:
    compose = run(TOOLS / "conda", "docker-compose").strip()
    if not compose:
        pytest.skip("requires Compose: tests/tools/conda docker-compose install")
    # Compose ran before GOAT was installed.
    server.testcluster("stop", "w1")
    daemon = Daemon(server.daemon_of("w1"))
    server.environment.update(daemon.environment)
    plugins = Path(daemon.environment["DOCKER_CONFIG"], "cli-plugins")
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(compose)
    add_postgres(daemon, archives)
    shell = shell_in_example(server, "gallery", directory)
    prepare(
        shell,
        LOAD_BUSYBOX,
        "echo DB_PASSWORD=only-for-this-test >.env",
        "docker compose up --wait",
        """docker compose exec -T db psql -U postgres -c "CREATE TABLE pictures AS SELECT 'first.txt' AS name" gallery""",
        "testcluster start w1",
    )
    server.wait_until_ready(workers=1)
    follow(shell, "from-compose.md")


@contextlib.contextmanager
def relay_to_w1(cluster: Cluster, address: str, port: int) -> Iterator[None]:
    """Passes connections to the same port of w1. Pebble runs on loopback for the managers, and has no link to the workers' network."""
    command = [str(word) for word in (*cluster.in_switch(), "busybox", "nc", "192.0.2.1", port)]

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            subprocess.call(command, stdin=self.request, stdout=self.request, timeout=READ_DEADLINE_S)

    with socketserver.ThreadingTCPServer((address, port), Handler) as relay:
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            relay.shutdown()


@pytest.mark.requires("openssl", "pebble", "pebble-challtestsrv")
def test_from_a_compose_project_to_https(server: Cluster, directory: Path) -> None:
    pebble = Pebble(directory, own_address(), 80)
    with relay_to_w1(server, pebble.address, pebble.http_port), pebble.name_server(), pebble.authority():
        pebble.point("hello.example.org", [pebble.address])
        server.goatctl("cluster", "settings", "--acme-directory", pebble.url, "--acme-ca", pebble.server_certificate)
        shell = shell_in_example(server, "hello", directory, "--connect-to", "::192.0.2.1:", "--cacert", pebble.root)
        prepare(shell, LOAD_BUSYBOX)
        follow(shell, "https.md")
        assert pebble.issued() == 1


@pytest.fixture
def two_servers(programs: Path, directory: Path) -> Iterator[Cluster]:
    with small_cluster(programs, directory, workers=2) as cluster:
        yield cluster


def test_moving_from_swarm(two_servers: Cluster, archives: Path, directory: Path) -> None:
    cluster = two_servers
    cluster.goatctl("node", "drain", "w2")
    cluster.testcluster("stop", "w2")
    swarm = Daemon(cluster.daemon_of("w2"))
    cluster.environment.update(swarm.environment)
    for daemon in (Daemon(cluster.daemon_of("w1")), swarm):
        add_postgres(daemon, archives)
    shell = shell_in_example(cluster, "swarm", directory)
    prepare(
        shell,
        LOAD_BUSYBOX,
        "docker swarm init --advertise-addr 192.0.2.2",
        "printf only-for-this-test >password.txt && docker secret create db-password password.txt",
        "docker stack deploy -q --detach=false --resolve-image never -c stack.yaml shop",
        """docker exec $(docker ps -q -f name=shop_db) psql -U postgres -c "CREATE TABLE orders AS SELECT 'a teapot' AS item" shop""",
        "docker context create old --docker host=$DOCKER_HOST",
        f"goatctl context export-docker new --docker-address {cluster.ip('m1')}:7776",
        f"export SWARM_ROOT={swarm.directory}/root",
        r'ssh() { shift; "${@/\/var\/lib\/docker/$SWARM_ROOT}"; }',
    )
    follow(shell, "from-swarm.md")
    assert cluster.goatctl("exec", "shop-db.1", "cat", "/run/secrets/db-password") == "only-for-this-test"


def shell_in_gallery(cluster: Cluster, archives: Path, store: Path) -> Shell:
    """Gives w1 the images of the project `gallery`, and returns a shell with its variables and the keys of its store."""
    daemon = Daemon(cluster.daemon_of("w1"))
    add_postgres(daemon, archives)
    cluster.environment.update(daemon.environment, BACKUP_STORE=str(store))
    shell = shell_in_example(cluster, "gallery", cluster.root)
    (shell.work / ".env").write_text("DB_PASSWORD=only-for-this-test\n")
    (shell.work / "keys.env").write_text("AWS_ACCESS_KEY_ID=goat\nAWS_SECRET_ACCESS_KEY=only-for-this-test\n")
    prepare(shell, LOAD_BUSYBOX)
    return shell


def query_gallery(cluster: Cluster, sql: str) -> str:
    return cluster.goatctl("exec", "gallery-db.1", "psql", "-U", "postgres", "-At", "-c", sql, "gallery")


def deploy_gallery(cluster: Cluster, shell: Shell) -> None:
    prepare(shell, "goatctl volume import gallery_uploads ./uploads", "goatctl apply -f compose.yaml -f compose.goat.yaml --monitor 0")
    query_gallery(cluster, "CREATE TABLE pictures AS SELECT 'first.txt' AS name")


@pytest.mark.requires("openssl", "restic")
def test_backups_and_a_rehearsed_restore(server: Cluster, archives: Path, directory: Path) -> None:
    shell = shell_in_gallery(server, archives, directory / "store")
    deploy_gallery(server, shell)
    # A load into the real database would give the table another id.
    identity = "SELECT name, tableoid, pg_postmaster_start_time() FROM pictures"
    before = query_gallery(server, identity)
    follow(shell, "backups.md")
    assert query_gallery(server, identity) == before
    run_step(shell, Step("curl http://192.0.2.1:8080/first.txt", ["An uploaded file"]))
    assert sorted(row["name"] for row in server.read("volume", "ls")) == ["gallery_pgdata", "gallery_uploads"]


@pytest.fixture(scope="module")
def remains(programs: Path, archives: Path) -> Iterator[Path]:
    """A directory with the store and the project of a cluster that was saved as its guide says, and then destroyed."""
    with temporary_directory() as root:
        with small_cluster(programs, root) as lost:
            shell = shell_in_gallery(lost, archives, root / "store")
            deploy_gallery(lost, shell)
            follow(shell, "backups.md", without=["4. Rehearse", "5. Rehearse", "6. Remove the rehearsal"])
        yield root


@pytest.mark.requires("openssl", "restic")
@pytest.mark.parametrize("without", [["From a snapshot"], ["From the project", "6. Switch"]], ids=["project", "snapshot"])
def test_all_machines_are_lost(remains: Path, server: Cluster, archives: Path, without: list[str]) -> None:
    shutil.copytree(remains / "store", server.root / "store")
    shell = shell_in_gallery(server, archives, server.root / "store")
    # The uploaded file must come from the store.
    shutil.rmtree(shell.work / "uploads")
    for name in ("backup-password.txt", "prod.snapshot"):
        shutil.copy(remains / "gallery" / name, shell.work)
    follow(shell, "all-machines-lost.md", without)


@pytest.fixture(scope="module")
def cluster(programs: Path, archives: Path) -> Iterator[Cluster]:
    with site_cluster(programs) as cluster, started_daemon(cluster.root / "laptop") as laptop:
        add_python(laptop, archives)
        cluster.environment.update(laptop.environment)
        for worker in WORKERS:
            add_postgres(Daemon(cluster.daemon_of(worker)), archives)
        cluster.goatctl("route", "certificate", "add", *make_certificate(cluster.root / "notes", f"DNS:{HOST}"))
        yield cluster


@pytest.fixture
def shell(cluster: Cluster, directory: Path) -> Shell:
    """A shell in the project `notes`, with a cluster of three whole machines."""
    for kind, name in (("manager", "m1"), ("node", "w1")):
        if name not in [row["name"] for row in cluster.read(kind, "ls")]:
            cluster.testcluster("join", name)
    cluster.repair()
    for worker, manager in zip(WORKERS, MANAGERS, strict=True):
        cluster.goatctl("node", "label", worker, f"operator/goat.manager={manager}")
        cluster.goatctl("node", "activate", worker)
    return shell_in_example(cluster, "notes", directory, "--connect-to", "::192.0.2.3:", "--cacert", cluster.root / "notes.crt")


@pytest.fixture
def deployed(cluster: Cluster, shell: Shell) -> Shell:
    """The same shell. The stack runs, and has the note of the first guide."""
    if not cluster.read("service", "ls"):
        cluster.goatctl("secret", "create", "notes-db-password", "-", stdin="only-for-this-test")
        cluster.goatctl("apply", "--file", shell.work, "--monitor", "0")
    one_note = "TRUNCATE notes; INSERT INTO notes (text) VALUES ('Buy milk')"
    cluster.goatctl("exec", "notes-db.1", "psql", "-U", "postgres", "-c", one_note, "notes")
    return shell


def move_database_to_w1(cluster: Cluster) -> None:
    if cluster.node_of("notes_pgdata") != "w1":
        cluster.goatctl("volume", "move", "notes_pgdata", "--to", "w1", "--force")
    cluster.remove_spare_copies()


# These two push and load an image with each of their four deployments, which takes too long for the gate.
@pytest.mark.full
def test_a_web_application(cluster: Cluster, shell: Shell) -> None:
    if cluster.read("service", "ls"):
        cluster.goatctl("stack", "rm", "notes")
        cluster.goatctl("secret", "rm", "notes-db-password")
        cluster.reset()
    follow(shell, "web-application.md")


@pytest.mark.full
def test_deploying_from_ci(deployed: Shell) -> None:
    follow(deployed, "ci.md")


def test_a_colleague_joins_and_leaves(deployed: Shell) -> None:
    follow(deployed, "colleagues.md")


def test_kernel_updates(cluster: Cluster, deployed: Shell) -> None:
    move_database_to_w1(cluster)
    deployed.run('ssh() { [ "$*" = "root@w1 reboot" ] && testcluster restart m1 && testcluster restart w1; }')
    follow(deployed, "kernel-updates.md")


@pytest.mark.requires("restic")
def test_a_machine_has_died(cluster: Cluster, deployed: Shell) -> None:
    move_database_to_w1(cluster)
    cluster.goatctl("secret", "create", "backup-password", "-", stdin="only-for-this-test")
    store = ["--store", cluster.root / "store", "--password-secret", "backup-password"]
    cluster.goatctl("volume", "backup", "notes_pgdata", *store, "--dump", DUMP, "--load", LOAD)
    cluster.testcluster("kill", "w1", "--with-tasks")
    cluster.testcluster("kill", "m1")
    follow(deployed, "dead-machine.md")
