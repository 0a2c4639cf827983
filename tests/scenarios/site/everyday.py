"""The real application is deployed, used and changed. The scenarios share one site, and each makes the data that it needs."""

import contextlib
import hashlib
import random
import shlex
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import WORKERS, Cluster
from support.programs import expect
from support.restic import PASSWORD
from support.site import FIRST_LINE, Site, deployed_site, site_cluster
from support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.requires("docker", "restic")]

# The commands of docs/backups.md.
DUMP = "pg_dump -U postgres -Fc app"
LOAD = "pg_restore -U postgres -d app --clean --if-exists --single-transaction"
REPLACING_LOAD = 'sh -c "dropdb -U postgres --force --if-exists app && pg_restore -U postgres -d postgres --create --exit-on-error"'


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with site_cluster(programs) as started:
        yield started


@pytest.fixture(scope="module")
def site(cluster: Cluster) -> Iterator[Site]:
    with deployed_site(cluster) as deployed:
        yield deployed


def random_content(seed: int) -> bytes:
    return random.Random(seed).randbytes(3_000_000)


def test_every_node_serves_the_page_and_its_static_files(site: Site) -> None:
    for node in WORKERS:
        expect(site.page(node=node), "<h1>Home</h1>")
        assert site.request("/static/wagtailadmin/css/core.css", node=node)


def test_the_migration_has_run_once(site: Site) -> None:
    assert site.query("SELECT name FROM django_migrations WHERE app = 'editor'") == ["0001_initial"]
    assert site.query("SELECT slug FROM wagtailcore_page WHERE depth <= 2 ORDER BY depth") == ["root", "home"]


def test_a_published_page_is_stored_and_served(site: Site) -> None:
    before = site.row_counts()
    path = site.publish("news", "The news")
    expect(site.page(path), "<h1>The news</h1>")
    expect(site.page(), "<li>The news</li>")
    assert site.row_counts()["wagtailcore_page"] == before["wagtailcore_page"] + 1


def test_an_upload_is_served_and_a_queued_task_reads_it(site: Site) -> None:
    content = random_content(1)
    checksum = hashlib.sha256(content).hexdigest()
    path = site.upload("report.bin", content)
    assert hashlib.sha256(site.request(path)).hexdigest() == checksum
    assert site.upload_checksums()["documents/report.bin"] == checksum
    assert site.run_task("report.bin") == checksum


def test_a_changed_line_is_served_with_the_same_rows_and_uploads(site: Site) -> None:
    path = site.publish("kept", "A kept page")
    site.upload("kept.bin", random_content(2))
    rows = site.row_counts()
    uploads = site.upload_checksums()
    expect(site.page(path), FIRST_LINE)

    site.change_line(FIRST_LINE, "second line")
    site.apply()

    for node in WORKERS:
        expect(site.page(path, node), "<h1>A kept page</h1>", "second line")
    assert site.row_counts() == rows
    assert site.upload_checksums() == uploads
    assert site.run_task("kept.bin") == uploads["documents/kept.bin"]


def test_the_backups_of_the_manual_bring_back_all_rows_and_uploads(site: Site, cluster: Cluster, directory: Path) -> None:
    path = site.publish("saved", "A saved page")
    site.upload("saved.bin", random_content(3))
    rows = site.row_counts()
    uploads = site.upload_checksums()
    cluster.goatctl("secret", "create", "backup-password", "-", stdin=PASSWORD)
    store = ["--store", directory / "store", "--password-secret", "backup-password", "--monitor", "0"]
    cluster.goatctl("volume", "backup", "site_pgdata", "--dump", DUMP, "--load", LOAD, *store)
    cluster.goatctl("volume", "backup", "site_media", "--pause", *store)

    site.query("UPDATE wagtailcore_page SET title = 'A mistake' WHERE slug = 'saved'; DELETE FROM editor_checksum")
    site.publish("later", "A later page")
    site.upload("later.bin", random_content(4))
    for volume in ("site_pgdata", "site_media"):
        cluster.goatctl("volume", "restore", volume, "--force", "--monitor", "0")

    assert site.row_counts() == rows
    assert site.upload_checksums() == uploads
    expect(site.page(path), "<h1>A saved page</h1>")

    site.query("CREATE TABLE of_a_later_migration (page integer REFERENCES wagtailcore_page)")
    cluster.goatctl("volume", "restore", "site_pgdata", "--force", "--monitor", "0", "--load", REPLACING_LOAD)
    assert site.row_counts() == rows
    expect(site.page(path), "<h1>A saved page</h1>")

    # psql skips each table that exists, and ends with 0.
    cluster.goatctl("volume", "backup", "site_pgdata", "--dump", "pg_dumpall -U postgres")
    expect(cluster.refusal("volume", "restore", "site_pgdata", "--force", "--load", "psql -U postgres"), "already exists")


SLOW_QUERY = 'psql -U postgres -c "SELECT pg_sleep(600)"'
NEXT_LINE = 'psql -U postgres -d app -c "DROP TABLE fragile"'
SLOW_DUMPS = {
    "plain": f"{SLOW_QUERY}; sleep 600; true",
    "trapped": f"trap : INT; {SLOW_QUERY}; {NEXT_LINE}; sleep 600; true",
    "logged": f"exec 2> >(tee /tmp/sleep.log >&2); exec {SLOW_QUERY}",
    "piped": f"trap : INT; {SLOW_QUERY} | sleep 600; {NEXT_LINE}; sleep 600; true",
    "repeated": f"echo {shlex.quote(SLOW_QUERY + '; true')} >/tmp/one; seq 9 | xargs -n 1 sh /tmp/one",
    "parallel": f"echo {shlex.quote(SLOW_QUERY + '; true')} >/tmp/one; seq 9 | xargs -P 4 -n 1 sh /tmp/one",
    "retried": f"timeout 600 sh -c {shlex.quote(f'until {SLOW_QUERY}; do sleep 1; done')}; true",
    "named": f"printf '%s\\n' '#!/bin/sh' 'trap : INT' '{SLOW_QUERY}' '{NEXT_LINE}' >/tmp/file; chmod +x /tmp/file; /tmp/file",
    "detached": f"setsid sh -c {shlex.quote(f'{SLOW_QUERY}; {NEXT_LINE}')}; true",
    "found": f"find /etc -exec {SLOW_QUERY} \\;",
    "fed": f"yes | head -c 9000000 | gzip >/tmp/sleep.gz; exec {SLOW_QUERY} < <(gzip -dc /tmp/sleep.gz)",
}


@pytest.mark.parametrize("kind", [*SLOW_DUMPS, "frozen"])
def test_a_cancelled_dump_ends_its_query_and_does_not_crash_the_database(site: Site, cluster: Cluster, directory: Path, kind: str) -> None:
    # A crash empties this table.
    site.query("CREATE UNLOGGED TABLE fragile AS SELECT 1")
    secret = f"password-{kind}"
    cluster.goatctl("secret", "create", secret, "-", stdin=PASSWORD)
    dump = shlex.join(["sh", "-c", SLOW_DUMPS.get(kind, SLOW_DUMPS["plain"])])
    store = ["--store", directory / "store", "--password-secret", secret]
    cluster.goatctl("volume", "backup", "site_pgdata", "--dump", dump, "--confirm", "--detach", *store)
    sleeping = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    wait_until("the dump has begun", lambda: site.query(sleeping))

    with contextlib.ExitStack() as stack:
        if kind == "frozen":
            node, container = cluster.node_of("site_pgdata"), cluster.running("site-db")[0]["container_id"]
            cluster.docker(node, f"/containers/{container}/pause", "-X", "POST")
            stack.callback(cluster.docker, node, f"/containers/{container}/unpause", "-X", "POST")
        cluster.goatctl("volume", "cancel", "site_pgdata")
        wait_until("the backup has ended", lambda: not cluster.active_transfers())

    commands = ["exec", "site-db", "sh", "-c", "cat /proc/[0-9]*/cmdline 2>/dev/null; true"]
    wait_until("the command has ended", lambda: "sleep" not in cluster.goatctl(*commands))
    assert site.query(sleeping) == []
    assert site.query("SELECT count(*) FROM fragile") == ["1"]
    site.query("DROP TABLE fragile")


def test_a_dump_that_waits_for_a_migration_has_the_rows_of_its_table(site: Site, cluster: Cluster, directory: Path) -> None:
    site.query("CREATE TABLE orders AS SELECT generate_series(1, 5000) AS cents")
    cluster.goatctl("secret", "create", "migration-password", "-", stdin=PASSWORD)
    store = ["--store", directory / "store", "--password-secret", "migration-password"]
    until_dump_waits = "LOOP EXIT WHEN EXISTS (SELECT FROM pg_locks WHERE NOT granted); PERFORM pg_sleep(0.1); END LOOP"
    migration = f"ALTER TABLE orders ALTER cents TYPE bigint; DO 'BEGIN {until_dump_waits}; END'"
    with cluster.in_background("exec", "site-db", "psql", "-U", "postgres", "-c", migration, "app", log=directory / "log"):
        wait_until("the migration runs", lambda: site.query("SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
        cluster.goatctl("volume", "backup", "site_pgdata", "--dump", DUMP, "--load", LOAD, "--confirm", *store)

    cluster.goatctl("volume", "restore", "site_pgdata", "--force", "--monitor", "0")
    assert site.query("SELECT count(*) FROM orders") == ["5000"]
    site.query("DROP TABLE orders")


def test_the_site_answers_while_the_leader_is_killed(site: Site, cluster: Cluster) -> None:
    started_at = site.query("SELECT pg_postmaster_start_time()")
    cluster.kill_leader()
    # No request is repeated. They outlast the election and several of the workers' leases of 2.5 s.
    deadline = time.monotonic() + 10
    titles: list[str] = []
    while time.monotonic() < deadline:
        titles.append(f"failover-{len(titles)}")
        path = site.publish(titles[-1], titles[-1])
        for node in WORKERS:
            expect(site.page(path, node), f"<h1>{titles[-1]}</h1>")
    cluster.repair()
    assert site.query("SELECT title FROM wagtailcore_page WHERE slug LIKE 'failover-%' ORDER BY id") == titles
    assert site.query("SELECT pg_postmaster_start_time()") == started_at
