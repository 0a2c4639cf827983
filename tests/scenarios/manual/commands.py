"""Runs the commands of the README, the tutorial and the guides as they are written.

A line of a `console` block that begins with `$ ` is a command. The lines below it must occur in its output; `...` matches any
text, and ids and numbers of managers may differ. A command must fail if and only if one of those lines begins with `error:`.
A command that only reads is repeated until a deadline, as a reader would repeat it.

The README's cluster uses the daemon at DOCKER_HOST, and port 7777.

The guides are written for real machines, and run on `testcluster`. Their `sh` blocks, such as `goatctl machine add`, are not run.

| in a guide | here |
| --- | --- |
| images of Docker Hub | images of the same names, from this machine's Debian packages |
| DNS and Let's Encrypt | curl connects to a fixed node, and trusts an uploaded certificate |
| the machine wN | the worker wN with its daemon, and the manager mN |
| `ssh root@w1 reboot` | a restart of w1 and m1 |
| the prompt `colleague$` | a shell without the admin's credentials |
"""

import contextlib
import re
import shlex
import shutil
import subprocess
import sysconfig
import tarfile
import tempfile
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from support.certificates import make_certificate
from support.cluster import MANAGERS, WORKERS, Cluster
from support.daemon import Daemon, started_daemon
from support.programs import ROOT, TOOLS, ProgramError, Variables, environment_with, run
from support.site import IMAGES, site_cluster
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("docker", "curl")]

# The pages, and the commands that their prose asks for. `testcluster/run` is a build and this command; tests/tools/fresh runs it.
PAGES = {"README.md": ["testcluster up --detach"], "docs/tutorial.md": []}
GUIDES = ROOT / "docs/guides"
READS = re.compile(r"goatctl (status|\w+ (ls|ps|services))|curl (?!https://\S+ -d )|visit [\d.]+$")
READ_DEADLINE_S = 60
COMMAND_TIMEOUT_S = 330

HOST = "notes.example.org"
ADDRESSES = "10.0.0.1,10.0.0.2,10.0.0.3"
DUMP = "pg_dump -U postgres -Fc notes"
LOAD = "pg_restore -U postgres -d notes --clean --if-exists --single-transaction"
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


def follow(shell: Shell, guide: str) -> None:
    steps = read_steps((GUIDES / guide).read_text())
    assert any(step.expected for step in steps), f"{guide} has no console block with output"
    for step in steps:
        run_step(shell, step)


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


@pytest.fixture
def server(programs: Path, directory: Path) -> Iterator[Cluster]:
    """A cluster of one machine. Its agent is stopped, as before GOAT was installed."""
    cluster = Cluster(programs, directory)
    try:
        cluster.testcluster("up", "--detach", "--no-echo", "--daemons", "--managers", "1", "--workers", "1")
        cluster.environment.update(re.findall(r"(GOAT_\w+)=(\S+)", cluster.testcluster("env")))
        cluster.testcluster("stop", "w1")
        yield cluster
    finally:
        # This fails if the cluster has not started, which must not hide the reason.
        with contextlib.suppress(ProgramError):
            cluster.testcluster("down")


def test_moving_from_compose(server: Cluster, archives: Path, directory: Path) -> None:
    compose = run(TOOLS / "conda", "docker-compose").strip()
    if not compose:
        pytest.skip("requires Compose: tests/tools/conda docker-compose install")
    daemon = Daemon(server.daemon_of("w1"))
    server.environment.update(daemon.environment)
    plugins = Path(daemon.environment["DOCKER_CONFIG"], "cli-plugins")
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(compose)
    add_postgres(daemon, archives)
    shell = shell_in_example(server, "gallery", directory)
    for command in (
        f". {shlex.quote(str(ROOT / 'examples/shop/testcluster.sh'))} && load_busybox",
        "echo DB_PASSWORD=only-for-this-test >.env",
        "docker compose up --wait",
        """docker compose exec -T db psql -U postgres -c "CREATE TABLE pictures AS SELECT 'first.txt' AS name" gallery""",
        "testcluster start w1",
    ):
        run_step(shell, Step(command))
    server.wait_until_ready(workers=1)
    follow(shell, "from-compose.md")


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
