"""What the tests of volumes share: a test cluster with a Docker daemon for each worker, images, and servers."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parent.parent / "routes"))
from harness import (
    ProgramError,
    own_address,
    refusal,
    run,
    started,
    wait_for_port,
    wait_until,
)

WORKERS = ["w1", "w2", "w3"]
SHELL = "shell:1"
PASSWORD = "correct horse"
# The exit code of `what-if` for a loss that the cluster would not survive.
AT_RISK = 7


class Cluster:
    def __init__(self, built: Path, root: Path) -> None:
        self.built = built
        self.root = root
        self.directory = root / "cluster"

    def testcluster(self, *words: object) -> str:
        return run(self.built / "testcluster", "--dir", self.directory, *words)

    def command(self, *words: object) -> list[str]:
        return [str(word) for word in (self.built / "goatctl", "--timeout", "60s", *words)]

    def goatctl(self, *words: object, stdin: str = "") -> str:
        return run(*self.command(*words), stdin=stdin, timeout=600)

    def refusal(self, *words: object) -> str:
        return refusal(*self.command(*words))

    def read(self, *words: object) -> Any:
        return json.loads(self.goatctl("-o", "json", *words))

    def what_if(self, *words: str) -> Any:
        ended = subprocess.run(self.command("-o", "json", "what-if", *words), capture_output=True, check=False)
        assert ended.returncode in (0, AT_RISK), ended.stderr
        answer = json.loads(ended.stdout)
        assert answer["survives"] == (ended.returncode == 0), answer
        return answer

    def create(self, name: str, script: str, *options: object) -> None:
        """Creates a service that runs a script of the shell, and ends at once on SIGTERM."""
        command = ["sh", "-c", f"trap exit TERM; {script}; while sleep 0.1; do :; done"]
        self.goatctl("service", "create", "--name", name, "--monitor", "0", *options, SHELL, "--", *command)

    def wait_until_ready(self, workers: int = len(WORKERS)) -> None:
        wait_until("all workers are ready", lambda: self.read("status")["nodes"].get("ready") == workers)

    def running(self, service: str) -> list[Any]:
        return [task for task in self.read("service", "ps", service) if task["state"] == "running"]

    def node_of(self, volume: str) -> str:
        """Returns the node of the only copy that tasks use."""
        (node,) = [row["node"] for row in self.read("volume", "ls") if row["name"] == volume and not row["spare"]]
        return str(node)

    def remove_spare_copies(self) -> None:
        for row in self.read("volume", "ls"):
            if row["spare"]:
                self.goatctl("volume", "rm", row["name"], "--node", row["node"])

    def active_transfers(self) -> list[Any]:
        return [row for row in self.read("volume", "transfers") if row["phase"] not in ("done", "failed")]

    def daemon_of(self, worker: str) -> Path:
        return self.directory / worker.replace("w", "d")

    def files(self, volume: str, worker: str = "") -> Path:
        return self.daemon_of(worker or self.node_of(volume)) / "root/volumes" / volume / "_data"

    def docker(self, worker: str, path: str, *options: object) -> str:
        socket = self.daemon_of(worker) / "docker.sock"
        return run("curl", "-fsS", "--unix-socket", socket, *options, f"http://docker{path}")

    def docker_volumes(self, worker: str) -> list[str]:
        return sorted(volume["Name"] for volume in json.loads(self.docker(worker, "/volumes"))["Volumes"] or [])

    def add_image(self, name: str, paths: list[Path]) -> None:
        """Gives each worker an image with busybox and these files and directories of this machine."""
        archive = self.root / "image.tar"
        with tarfile.open(archive, "w", dereference=True) as tar:
            for path in [Path("/bin/busybox"), *paths]:
                tar.add(path)
            for program in set(run("/bin/busybox", "--list").split()) - {"busybox"}:
                link = tarfile.TarInfo(f"bin/{program}")
                link.type = tarfile.SYMTYPE
                link.linkname = "busybox"
                tar.addfile(link)
        for worker in WORKERS:
            self.docker(worker, f"/images/create?fromSrc=-&repo={name}", "-X", "POST", "-T", archive)

    def kill_leader(self) -> str:
        leader = str(self.read("status")["leader"])
        self.testcluster("kill", leader)
        return leader


def require(*programs: str) -> None:
    if os.geteuid() != 0 or not all(shutil.which(program) for program in programs):
        print(f"not run: requires root and {', '.join(programs)}")
        sys.exit(0)


@contextlib.contextmanager
def started_cluster(built: Path, *options: str) -> Iterator[Cluster]:
    """The default has three workers with Docker, the image `SHELL` and the secret `password`."""
    with tempfile.TemporaryDirectory(prefix="goat-volumes-") as root:
        cluster = Cluster(built.resolve(), Path(root))
        try:
            cluster.testcluster("up", "-d", "--no-echo", *(options or ["--daemons"]))
            os.environ.update(re.findall(r"(GOAT_\w+)=(\S+)", cluster.testcluster("env")))
            if not options:
                cluster.wait_until_ready()
                cluster.add_image(SHELL, [])
                cluster.goatctl("secret", "create", "password", "-", stdin=PASSWORD)
            yield cluster
        except BaseException:
            with contextlib.suppress(ProgramError):
                print(cluster.testcluster("logs"))
            raise
        finally:
            cluster.testcluster("down")


def differences(first: Path, second: Path) -> str:
    """Returns what rsync would change to make two directories equal."""
    options = ["--archive", "--hard-links", "--acls", "--xattrs", "--numeric-ids", "--checksum", "--delete"]
    return run("rsync", *options, "--dry-run", "--itemize-changes", f"{first}/", f"{second}/", timeout=600)


def restic(store: object, *words: object) -> str:
    return run("env", f"RESTIC_PASSWORD={PASSWORD}", "restic", "--no-cache", "--repo", store, *words)


class Receiver(ThreadingHTTPServer):
    """Receives notices. It answers with `status`, and keeps all of them."""

    class Handler(BaseHTTPRequestHandler):
        server: "Receiver"

        def do_POST(self) -> None:
            notice = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            status = self.server.status
            self.server.notices.append(notice | {"status": status, "header": self.headers["Webhook-Id"]})
            self.send_response(status)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.status = 204
        self.notices: list[Any] = []
        self.url = f"http://127.0.0.1:{self.server_port}/hook?token=hidden"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def wait_for(self, kind: str, subject: str, status: int = 204) -> Any:
        def found() -> list[Any]:
            return [it for it in self.notices if (it["type"], it["subject"], it["status"]) == (kind, subject, status)]

        wait_until(f"the webhook gets {kind} about {subject}", found)
        return found()[0]


@contextlib.contextmanager
def seaweedfs(weed: str, directory: Path) -> Iterator[tuple[str, str]]:
    """Starts an S3 server. Returns a store in it, and the lines of its credentials."""
    address = own_address()
    directory.mkdir()
    keys = [{"accessKey": "goat", "secretKey": "only-for-this-test"}]
    identity = {"name": "goat", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    options = [f"-dir={directory}", f"-ip={address}", f"-ip.bind={address}", f"-s3.config={directory}/s3.json"]
    with started(weed, "server", "-s3", "-master.telemetry=false", "-volume.max=32", *options, log=directory / "log"):
        wait_for_port(address, 8333)
        yield f"s3:http://{address}:8333/backups", "AWS_ACCESS_KEY_ID=goat\nAWS_SECRET_ACCESS_KEY=only-for-this-test\n"
