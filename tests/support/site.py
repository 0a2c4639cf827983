"""A real application: Wagtail under gunicorn, PostgreSQL, Redis, a queue's worker, a migration, and uploads on a volume.

`site_project/` has its Compose file and its own code; `tests/tools/site` generates the rest. The stack `site` has the services `site-web`,
`site-worker`, `site-migrate`, `site-db` and `site-redis`, and the volumes `site_pgdata` and `site_media`.

No answer of a `Site` is a verdict of GOAT: pages come through the route, rows from psql, and checksums from the files.
"""

import contextlib
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from support.cluster import Cluster, started_cluster
from support.daemon import Daemon, started_daemon
from support.programs import ROOT, run
from support.waiting import wait_until

SOURCES = Path(__file__).resolve().parent / "site_project"
HOST = "www.example.org"
# The template of all pages, and the text in it that a scenario changes.
TEMPLATE = "home/templates/home/home_page.html"
FIRST_LINE = "first line"
VARIABLES = f"SITE_HOST={HOST}\nSECRET_KEY=only-for-this-test\nDB_PASSWORD=only-for-this-test\n"
# The instructions that turn each generated root file system into an image.
IMAGES = {
    "python": ["ENV PATH=/usr/bin"],
    "postgres": [
        "ENV PATH=/usr/bin PGDATA=/var/lib/postgresql/data",
        'ENTRYPOINT ["postgres-entrypoint.sh"]',
        'CMD ["postgres"]',
        "VOLUME /var/lib/postgresql/data",
        "STOPSIGNAL SIGINT",
    ],
    "redis": ["ENV PATH=/usr/bin", "WORKDIR /data", "VOLUME /data", 'CMD ["redis-server", "--protected-mode", "no"]'],
}
COUNT_ROWS = """
SELECT format('SELECT %L, count(*) FROM %I', tablename, tablename) FROM pg_tables WHERE schemaname = 'public' \\gexec
"""


def image_name(name: str) -> str:
    return f"registry.invalid/{name}:debian"


class Site:
    """The application in a `site_cluster`. `laptop` builds its image, from the files in `project`."""

    def __init__(self, cluster: Cluster, laptop: Daemon, project: Path) -> None:
        self.cluster = cluster
        self.laptop = laptop
        self.project = project

    # Deploying.

    def push_images(self) -> None:
        """Gives the cluster the images of PostgreSQL and Redis, since it reaches no registry."""
        self.cluster.goatctl("image", "push", image_name("postgres"), image_name("redis"))

    def apply(self, *options: object) -> str:
        """Builds and deploys the project, and returns goatctl's output."""
        return self.cluster.goatctl("apply", "--file", self.project, "--monitor", "0", "--wait-timeout", "12m", *options)

    def change_line(self, old: str, new: str, file: str = TEMPLATE) -> None:
        """Replaces a text that occurs once in a file of the project. The next `apply` deploys it."""
        text = (self.project / file).read_text()
        assert text.count(old) == 1, f"{file} has {old!r} {text.count(old)} times"
        (self.project / file).write_text(text.replace(old, new))

    # Requests through the route.

    def request(self, path: str, body: bytes | None = None, node: str = "w1") -> bytes:
        """Sends one GET, or with a body one POST, to a node's proxy. Raises `ProgramError` unless the status is below 400."""
        curl = [*self.cluster.in_switch(), "curl", "-fsS", "--noproxy", "*", "--max-time", "60"]
        with tempfile.TemporaryDirectory(dir=self.cluster.root) as directory:
            sent, received = Path(directory, "sent"), Path(directory, "received")
            if body is not None:
                sent.write_bytes(body)
                curl += ["--header", "Content-Type: application/octet-stream", "--data-binary", f"@{sent}"]
            run(*curl, "--connect-to", f"::192.0.2.{node[1:]}:", "--output", received, f"http://{HOST}{path}")
            return received.read_bytes()

    def page(self, path: str = "/", node: str = "w1") -> str:
        """Returns a page, which Wagtail reads from the database. The home page lists the titles of all others."""
        return self.request(path, node=node).decode()

    def publish(self, slug: str, title: str) -> str:
        """Publishes a page, which writes rows in several tables. Returns its path."""
        return self.request(f"/api/pages/{slug}", title.encode()).decode()

    def upload(self, name: str, content: bytes) -> str:
        """Stores a document, as a row and a file. Returns the path at which it is served."""
        return self.request(f"/api/uploads/{name}", content).decode()

    def run_task(self, upload: str) -> str:
        """Queues a task in Redis, and returns its result: the SHA-256 of an upload, which the worker has read and stored in a new row."""
        stored = f"SELECT sha256 FROM editor_checksum WHERE upload = '{upload}' ORDER BY id"
        earlier = len(self.query(stored))
        self.request(f"/api/checksums/{upload}", b"")
        return wait_until("the queue's worker has stored the checksum", lambda: self.query(stored)[earlier:])[0]

    # The data.

    def query(self, sql: str) -> list[str]:
        """Returns a line for each row, with `|` between its columns."""
        psql = ["psql", "--username", "postgres", "--no-psqlrc", "--no-align", "--tuples-only", "--set", "ON_ERROR_STOP=1", "app"]
        return self.cluster.goatctl("exec", "--interactive", "site-db", *psql, stdin=sql).splitlines()

    def row_counts(self) -> dict[str, int]:
        """Returns the number of rows of each table."""
        return {table: int(count) for table, count in (line.split("|") for line in self.query(COUNT_ROWS))}

    def upload_checksums(self) -> dict[str, str]:
        """Returns the SHA-256 of each file in the volume of uploads, by its path there, as in `documents/NAME`."""
        find = ["find", ".", "-type", "f", "-exec", "sha256sum", "{}", "+"]
        lines = self.cluster.goatctl("exec", "--workdir", "/app/media", "site-web.1", *find).splitlines()
        return {path: checksum for checksum, path in (line.split("  ./", 1) for line in lines)}


@contextlib.contextmanager
def site_cluster(programs: Path) -> Iterator[Cluster]:
    """Provides a cluster with Docker daemons whose files are in memory. Deleting the images from a disk with `discard` takes minutes."""
    with tempfile.TemporaryDirectory(prefix="goat-") as memory, contextlib.ExitStack() as stack:
        run("mount", "-t", "tmpfs", "-o", "size=8g,mode=700", "site", memory)
        stack.callback(run, "umount", "--lazy", memory)
        with mock.patch.object(tempfile, "tempdir", memory):
            cluster = stack.enter_context(started_cluster(programs, "--daemons"))
        yield cluster


@contextlib.contextmanager
def prepared_site(cluster: Cluster) -> Iterator[Site]:
    """Provides the project and the laptop's Docker, which the cluster's goatctl then uses. Nothing is deployed."""
    generated = Path(run(ROOT / "tests/tools/site", timeout=1_800).strip())
    project = cluster.root / "site"
    shutil.copytree(generated / "project", project)
    shutil.copytree(SOURCES, project, dirs_exist_ok=True)
    (project / ".env").write_text(VARIABLES)
    with started_daemon(cluster.root / "laptop") as laptop:
        for name, instructions in IMAGES.items():
            files = laptop.docker("import", generated / f"{name}.tar").strip()
            laptop.docker("build", "--tag", image_name(name), "-", stdin="\n".join([f"FROM {files}", *instructions]))
        cluster.environment.update(laptop.environment)
        yield Site(cluster, laptop, project)


@contextlib.contextmanager
def deployed_site(cluster: Cluster) -> Iterator[Site]:
    """Provides the site after its first `apply`."""
    with prepared_site(cluster) as site:
        site.push_images()
        site.apply()
        yield site
