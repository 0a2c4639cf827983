"""Uses a cluster with Docker as a deployer and as a viewer, with goatctl, Docker's client and Chromium, and reads the audit log."""

import contextlib
import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.browser import started_browser
from support.clients import answer_to_upload
from support.cluster import SHELL, Cluster, docker_cluster
from support.dashboard import dashboard_of
from support.programs import TIMEOUT_SECONDS, attempt, expect, refusal, run
from support.waiting import wait_for_line, wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("docker")]

DENIED = "permission denied"
PROGRAM = ["sh", "-c", "trap exit TERM; echo ready; while sleep 0.1; do :; done"]
# Each is in a spec, a secret or a command, and must be in no viewer's output and no entry of the audit log.
SECRETS = ["value-of-shop", "value-of-bank", "content-of-key", "argument-of-exec"]
ROLES = {
    "dora": ["--role=deployer", "--stack=shop", "--allow=logs,exec"],
    "carl": ["--role=deployer", "--stack=shop"],
    "vera": ["--role=viewer"],
}
COMMANDS_OF_DORA = ["--client=dora", "--action=exec", "--outcome=done"]
# Keys of a Compose service, and the top-level keys that they need.
ESCAPES: list[tuple[dict[str, object], dict[str, object]]] = [
    ({"privileged": True}, {}),
    ({"cap_add": ["SYS_ADMIN"]}, {}),
    ({"devices": ["/dev/zero:/dev/a"]}, {}),
    ({"pid": "host"}, {}),
    ({"network_mode": "host"}, {}),
    ({"security_opt": ["seccomp=unconfined"]}, {}),
    ({"volumes": ["/:/node"]}, {}),
    ({"volumes": ["/var/run/docker.sock:/docker.sock"]}, {}),
    ({"volumes": ["a:/a"]}, {"volumes": {"a": {"driver_opts": {"type": "none", "o": "bind", "device": "/"}}}}),
    ({"volumes": ["a:/a"]}, {"volumes": {"a": {"name": "bank_data"}}}),
    ({"secrets": ["password"]}, {"secrets": {"password": {"external": True}}}),
    ({"networks": ["a"]}, {"networks": {"a": {"external": True, "name": "bank_default"}}}),
    ({"image": "bank-db"}, {}),
    ({"ports": ["9001:80"]}, {}),
    ({"x-goat": {"routes": ["bank.example.org/login=80"]}}, {}),
]


def lines_of(entries: list[Any]) -> set[str]:
    keys = ("client", "api", "action", "target", "outcome")
    return {" ".join(entry[key] or "-" for key in keys) for entry in entries}


class Team:
    """The deployers dora and carl of the stack shop, and the viewer vera. Only dora may read logs and run commands."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.earlier_entries = len(cluster.read("audit"))

    def goatctl(self, client: str, *words: object) -> str:
        return self.cluster.goatctl(*self.cluster.as_client(client), *words)

    def refusal(self, client: str, *words: object) -> str:
        return self.cluster.refusal(*self.cluster.as_client(client), *words)

    def check_denied(self, client: str, *words: object) -> None:
        expect(self.refusal(client, *words), DENIED)

    def new_entries(self, *filters: str) -> list[Any]:
        """Returns this scenario's entries of the audit log."""
        return [entry for entry in self.cluster.read("audit", *filters) if entry["number"] > self.earlier_entries]

    def check_audit(self, *lines: str) -> None:
        """This scenario has added the lines to the audit log, and no entry has a secret."""
        assert lines_of(self.new_entries()) >= set(lines)
        log = self.cluster.goatctl("-o", "json", "audit")
        assert not [secret for secret in SECRETS if secret in log]

    def project(self, stack: str, service: dict[str, object], **others: object) -> list[object]:
        """Writes a project, and returns the arguments that apply it."""
        directory = self.cluster.root / stack
        directory.mkdir(exist_ok=True)
        (directory / "Dockerfile").write_text(f"FROM {SHELL}\nLABEL stack={stack}\n")
        (directory / "key").write_text("content-of-key")
        (directory / "compose.yaml").write_text(json.dumps({"services": service} | others))
        return ["apply", "--file", directory / "compose.yaml", "--monitor=0"]

    def full_project(self, stack: str, name: str, port: int) -> list[object]:
        service = {
            "build": ".",
            "command": PROGRAM,
            "environment": {"PASSWORD": f"value-of-{stack}"},
            "secrets": ["key"],
            "volumes": ["data:/data", "./key:/key:ro"],
            "ports": [f"{port}:80"],
            "x-goat": {"routes": [f"{stack}.example.org=80"]},
        }
        return self.project(stack, {name: service}, secrets={"key": {"file": "key"}}, volumes={"data": {}})

    @contextlib.contextmanager
    def docker(self, client: str) -> Iterator[list[str]]:
        socket = self.cluster.root / f"{client}.sock"
        serve = [*self.cluster.as_client(client), "context", "serve-docker", socket]
        with self.cluster.in_background(*serve, log=self.cluster.root / "socket.log"):
            wait_until("the socket answers", lambda: run("docker", "-H", f"unix://{socket}", "version"))
            yield ["docker", "-H", f"unix://{socket}"]


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    """A cluster with the clients of `Team`, and the admin's stack bank."""
    with docker_cluster(programs) as cluster:
        # The daemon that builds images.
        cluster.environment["DOCKER_HOST"] = f"unix://{cluster.daemon_of('w3')}/docker.sock"
        cluster.goatctl("secret", "create", "password", "-", stdin="of the admin")
        cluster.goatctl("cluster", "settings", "--allow-privileged")
        cluster.issue_client("dora", *ROLES["dora"], "--valid-for=1h")
        cluster.issue_client("carl", *ROLES["carl"])
        cluster.issue_client("vera", *ROLES["vera"])
        cluster.goatctl(*Team(cluster).full_project("bank", "db", 9001))
        run("docker", "tag", SHELL, "bank-db", env=cluster.environment)
        cluster.goatctl("image", "push", "bank-db")
        yield cluster


@pytest.fixture
def team(cluster: Cluster) -> Team:
    """The shared cluster, whole, with the roles of `ROLES`, and only the stacks bank and shop."""
    reset(cluster)
    if not has_shop(cluster):
        cluster.goatctl(*cluster.as_client("dora"), *Team(cluster).full_project("shop", "web", 9002))
    return Team(cluster)


def reset(cluster: Cluster) -> None:
    cluster.repair()
    cluster.remove_services(keep=["bank-db", "shop-web"])
    for client, role in ROLES.items():
        cluster.goatctl("cluster", "client", "set-role", client, *role)


def has_shop(cluster: Cluster) -> bool:
    return any(service["name"] == "shop-web" for service in cluster.read("service", "ls"))


def test_a_deployer_builds_and_applies_its_stack(cluster: Cluster) -> None:
    reset(cluster)
    if has_shop(cluster):
        cluster.goatctl("stack", "rm", "shop")
    team = Team(cluster)
    expect(team.goatctl("dora", "whoami"), "dora", "deployer", "shop", "logs", "exec")
    team.goatctl("dora", *team.full_project("shop", "web", 9002))
    team.goatctl("carl", "service", "update", "shop-web", "--env=COLOUR=green", "--monitor=0")
    team.goatctl("carl", "service", "rollback", "shop-web", "--monitor=0")
    assert len(cluster.running("shop-web")) == 1
    team.check_audit("dora grpc service create shop-web done")


def test_a_deployer_reaches_neither_a_node_nor_another_stack(team: Team) -> None:
    for keys, others in ESCAPES:
        project = team.project("shop", {"escape": {"image": "shop-web"} | keys}, **others)
        expect(team.refusal("dora", *project), "bank" if "x-goat" in keys else DENIED)
    team.check_denied("dora", *team.project("bank", {"db": {"image": "shop-web"}}))
    team.check_denied("dora", "service", "update", "shop-web", "--mount-add=/etc:/node")
    team.check_denied("dora", "stack", "rm", "bank")
    with team.docker("dora") as docker:
        create = [*docker, "service", "create", "-d", "--name=shop_escape", "--label=com.docker.stack.namespace=shop"]
        for option in ["--mount=type=bind,src=/,dst=/node", "--cap-add=ALL", "--network=host", "--secret=password"]:
            expect(refusal(*create, "--no-resolve-image", option, "example.invalid/a:1"), DENIED)
        expect(refusal(*docker, "service", "scale", "-d", "bank-db=0"), DENIED)
        run(*docker, "service", "update", "-d", "--label-add=by=docker", "shop-web")
    assert sorted(service["name"] for service in team.cluster.read("service", "ls")) == ["bank-db", "shop-web"]
    team.check_audit("dora docker service update shop-web done")


def test_logs_and_exec_are_separate_rights_on_every_manager(team: Team) -> None:
    cluster, copy = team.cluster, team.cluster.root / "copy"
    for address in cluster.environment["GOAT_ADDR"].split(","):
        for verb, rest in [(["service", "logs"], []), (["exec"], ["--", "echo", "argument-of-exec"])]:
            team.goatctl("dora", "-H", address, *verb, "shop-web", *rest)
            for client, service in [("dora", "bank-db"), ("carl", "shop-web"), ("vera", "shop-web")]:
                team.check_denied(client, "-H", address, *verb, service, *rest)
    team.goatctl("dora", "cp", "shop-web:/run/secrets/key", copy)
    team.check_denied("dora", "cp", "bank-db:/run/secrets/key", copy)
    team.check_denied("carl", "cp", copy, "shop-web:/tmp/key")
    tasks = {service: cluster.running(service)[0] for service in ("shop-web", "bank-db")}
    for client in ["dora", "carl", "vera"]:
        with team.docker(client) as docker:
            for service, task in tasks.items():
                for words in ["logs {container_id}", "service logs {id}", "exec {container_id} true", "top {container_id}"]:
                    ended = attempt(*docker, *words.format(**task).split(), timeout=60)
                    is_allowed = (client, service) == ("dora", "shop-web")
                    assert (DENIED in ended.stderr) != is_allowed, (client, service, words, ended.stderr)
    cluster.goatctl("cluster", "client", "set-role", "vera", "--role=viewer", "--allow=logs")
    expect(team.goatctl("vera", "service", "logs", "bank-db"), "ready")
    team.check_audit(
        "dora grpc exec shop-web.1 done",
        "dora grpc cp from shop-web.1 done",
        "dora grpc cp from bank-db.1 denied",
        "dora docker exec shop-web.1 done",
    )
    # One on each manager, and one with Docker's client.
    assert len(team.new_entries(*COMMANDS_OF_DORA)) == 4


def test_an_open_shell_ends_with_its_right(team: Team) -> None:
    log = team.cluster.root / "shell.log"
    with team.cluster.in_background(*team.cluster.as_client("dora"), "exec", "shop-web", "--", *PROGRAM, log=log) as shell:
        wait_for_line(log, "ready")
        team.cluster.goatctl("cluster", "client", "set-role", "dora", "--role=deployer", "--stack=shop")
        assert shell.wait(TIMEOUT_SECONDS) != 0
    expect(log.read_text(), "its role has changed")
    assert len(team.new_entries(*COMMANDS_OF_DORA)) == 1


def test_a_viewer_sees_no_values(team: Team) -> None:
    team.goatctl("carl", "service", "update", "shop-web", "--env=COLOUR=blue", "--monitor=0")
    (task,) = team.cluster.running("shop-web")
    reads = ["service inspect shop-web", "service history shop-web", "service ls", f"task inspect {task['id']}", "events"]
    shown = [team.goatctl("vera", "-o", form, *words.split()) for words in reads for form in ("table", "json")]
    shown.append(team.goatctl("vera", "service", "diff", "shop-web"))
    shown.append(team.goatctl("carl", "service", "inspect", "bank-db"))
    with team.docker("vera") as docker:
        for words in ["service inspect shop-web", "inspect --type=task {id}", "container inspect {container_id}"]:
            shown.append(run(*docker, *words.format(**task).split()))
            expect(shown[-1], "PASSWORD=")
        shown += [run(*docker, "config", "inspect", name) for name in run(*docker, "config", "ls", "-q").split()]
        assert "GOAT" not in run("curl", "-fsS", "--unix-socket", docker[-1].removeprefix("unix://"), "http://a/swarm")
    assert not [(secret, text) for secret in SECRETS for text in shown if secret in text]
    expect(team.goatctl("carl", "service", "inspect", "shop-web"), "value-of-shop")
    team.check_denied("vera", "stack", "export", "shop")


def connect(host: str) -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(TIMEOUT_SECONDS)
    connection.connect(host.removeprefix("unix://"))
    return connection


def test_the_socket_of_a_task_can_be_a_viewers(team: Team) -> None:
    cluster = team.cluster
    cluster.goatctl("cluster", "settings", "--share-docker-api", "--docker-api-role=viewer")
    cluster.goatctl("node", "update", "w1", "--label-add", "goat.manager=m1")
    cluster.create_container_service("proxy", "true", "--mount=/var/run/docker.sock:/docker.sock", "--constraint=node.role==manager")
    container = cluster.running("proxy")[0]["container_id"]
    process = json.loads(cluster.docker("w1", f"/containers/{container}/json"))["State"]["Pid"]
    docker = ["docker", "-H", f"unix:///proc/{process}/root/docker.sock"]
    expect(run(*docker, "service", "inspect", "shop-web"), "PASSWORD=")
    expect(run(*docker, "ps"), "shop", "bank")
    assert "value-of" not in run(*docker, "inspect", *run(*docker, "ps", "-q").split())
    expect(refusal(*docker, "service", "rm", "shop-web"), DENIED)
    # The node's daemon would do it.
    expect(refusal(*docker, "run", "--privileged", SHELL, "true"), "not supported by GOAT")
    expect(answer_to_upload(connect(docker[-1]), "/build"), "501", "not supported by GOAT")
    team.check_audit("node:w1 docker service rm shop-web denied")


@pytest.mark.requires("chromium", "chromedriver")
def test_the_pages_show_volumes_routes_and_usage(team: Team, pictures: Path | None) -> None:
    team.cluster.goatctl("cluster", "client", "set-role", "vera", "--role=viewer", "--allow=logs")
    with started_browser() as browser, dashboard_of(team.cluster, "vera") as link:
        browser.log_in(link)
        for page, parts in {
            "volumes": ["shop_data in use", "bank-db"],
            "routes": ["shop.example.org", "bank-db 80"],
            "service?name=shop-web": ["%", "iB", "ready", "PASSWORD=<hidden>"],
        }.items():
            browser.open(page)
            browser.wait_for("main", *parts)
            if pictures:
                browser.save_picture(pictures / f"docker-{page.split('?')[0]}.png")
        browser.check_console()


def test_the_audit_log_is_followed_through_a_failover(team: Team) -> None:
    cluster, log = team.cluster, team.cluster.root / "audit.log"
    with cluster.in_background("-o", "json", "audit", "--follow", log=log):
        cluster.goatctl("operator", "snapshot", "save", cluster.root / "snapshot")
        wait_for_line(log, "snapshot save")
        cluster.kill_leader()
        team.goatctl("carl", "stack", "rm", "shop")
        wait_for_line(log, '(?s)snapshot save.*"network rm"[^\n]*\n')
    followed = [json.loads(line) for line in log.read_text().splitlines() if line.startswith("{")]
    assert [entry["number"] for entry in followed] == list(range(1, len(followed) + 1))
    assert followed == cluster.read("audit")[: len(followed)]
    assert not [secret for secret in SECRETS if secret in log.read_text()]
    assert lines_of(followed) >= {"admin grpc operator snapshot save - done", "carl grpc service rm shop-web done"}
