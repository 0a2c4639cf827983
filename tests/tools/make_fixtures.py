#!/usr/bin/env python3
"""Writes the archives in tests/scenarios/upgrades/fixtures with the programs of earlier commits. Requires root.

    tests/tools/make_fixtures.py [NAME...]

| in an archive | contents |
| --- | --- |
| `m1`, `m2` | data directories of two managers: the first has the whole log, the second a Raft snapshot |
| `w1` | the data directory of a worker |
| `w2`, `store` | from format 13 on: that of a worker with Docker and a pushed image, and restic's store with backups of a volume |
| `backups.json` | from format 13 on: goatctl's list of these backups |
| `roots.pem` | from format 13 on: the roots of the routes' certificates |
| `config` | goatctl's context |
| `backup` | a saved snapshot |
| `printed.json` | the output of that commit's goatctl, by command |
"""

import contextlib
import json
import os
import shutil
import socket
import sys
import tarfile
import time
import uuid
import zlib
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent))
from support import format_13
from support.daemon import Daemon, started_daemon
from support.mixed_cluster import MixedCluster, mixed_cluster
from support.pebble import Pebble
from support.programs import expect, run
from support.releases import (
    FIXTURE_ROOT,
    FORMAT_11,
    FORMAT_13,
    FORMATS,
    RELEASED_FIXTURES,
    SECOND_RELEASE,
    Fixture,
    released_programs,
)
from support.restic import PASSWORD
from support.waiting import wait_until

FIXTURES = {fixture.name: fixture for fixture in [*RELEASED_FIXTURES, FORMAT_11]}
ENTRIES = ["m1", "m2", "w1", "w2", "store", "config", "backup", "printed.json", "roots.pem", "backups.json"]
PROCESS = "service create --driver process"
# No active worker runs containers, so these services stay pending, and nothing is pulled.
CONTAINER = "service create --detach"
IMAGE = "registry.invalid/app:1"
PUSHED_IMAGE = "registry.invalid/pushed:1"
BUSYBOX = "type=bind,source=/bin/busybox,target=/bin/busybox,readonly,consistency=shared"
SLEEPER = f"--monitor 0 --stop-grace 100ms --mount {BUSYBOX} {PUSHED_IMAGE} /bin/busybox sleep 100000"
# No certificate ends or is renewed while the fixture is in use.
CERTIFICATE_DAYS = 36_500
STACK = f"""
services:
  app:
    image: {PUSHED_IMAGE}
    command: [/bin/busybox, sleep, "100000"]
    stop_grace_period: 100ms
    volumes: ["/bin/busybox:/bin/busybox:ro", "./conf:/etc/app:ro", "rows:/rows", /anonymous]
    pre_start: [{{command: [/bin/busybox, "true"]}}]
    secrets: [key]
  sidecar:
    image: {PUSHED_IMAGE}
    command: [/bin/busybox, sleep, "100000"]
    stop_grace_period: 100ms
    volumes: ["/bin/busybox:/bin/busybox:ro"]
    network_mode: service:app
secrets: {{key: {{content: a}}}}
volumes:
  rows:
    x-goat:
      backup: {{store: {FIXTURE_ROOT}/store, password_secret: restic, pause: true, schedule: "0 3 29 2 *", keep_daily: 7}}
"""


def use_first_format(cluster: MixedCluster) -> None:
    for line in (
        f"{PROCESS} --name web --replicas 2 -e MODE=a -l team=a --cpu 0.1 --memory 16MiB --stop-grace 3s sleep 100000",
        "service update web -e MODE=b",
        f"{PROCESS} --name single --on-disconnect stop --constraint zone==a --health-cmd true sleep 100000",
        f"{PROCESS} --name gone sleep 100000",
        "service rm gone",
        f"{PROCESS} --detach --name failing --restart no false",
        (
            f"{CONTAINER} --name db --replicas 3 -p 8080:80 -p 5353:53/udp --mount data:/data --mount /srv:/srv:ro "
            "--limit-cpu 2 --limit-memory 1GiB --disk 1GiB --restart on-failure:5 --restart-delay 7s --strategy binpack "
            f"--max-per-node 1 --health-http 80/ready --health-retries 7 --command /app {IMAGE} -- --verbose"
        ),
        "cluster issue-client ann --file ann.pem",
    ):
        cluster.goatctl_line(line)
    wait_until("the task has failed", lambda: cluster.read("task", "ls", "--all", "--state", "failed", "--service", "failing"))


def use_format_12(cluster: MixedCluster) -> None:
    cluster.goatctl_line("secret create password - -l team=a", stdin="open sesame")
    cluster.goatctl_line("cluster rotate-key")
    cluster.goatctl_line("config create settings -", stdin="level = 3")
    cluster.goatctl_line("registry login registry.invalid -u ann", stdin="no password")
    for line in (
        "cluster settings --allow-privileged",
        "node label w1 operator/rack=7",
        "cluster issue-client bob --file bob.pem",
        "cluster client revoke bob",
        "network create lan --subnet 10.9.0.0/16 --opt encrypted --attachable --ipv6 --label team=a",
        f"{PROCESS} --name agent --mode global --monitor 0 sleep 100000",
        "service update web --monitor 0 --update-monitor 1s --update-order start-first -e MODE=c",
        "service rollback web --monitor 0",
        f"{PROCESS} --name migrate --mode replicated-job --replicas 2 true",
        f"{PROCESS} --name nightly --mode replicated-job --schedule '0 3 29 2 *' --start-deadline 1s true",
        (
            f"{CONTAINER} --name shop --no-resolve-image --network lan -p published=8443,target=443,mode=ingress "
            "--secret password --config settings --user 1000:1000 --cap-drop ALL --read-only --init --pids-limit 99 "
            "--sysctl net.core.somaxconn=99 --ulimit nofile=99 --mount type=tmpfs,target=/scratch --privileged "
            "--affinity zone==a --placement-pref spread=zone --generic-resource gpu=1 --health-grpc 443 --pull always "
            f"--canary 1 --update-failure-action rollback --stop-delay 2s {IMAGE}"
        ),
    ):
        cluster.goatctl_line(line)


def use_roles(cluster: MixedCluster) -> None:
    viewer = cluster.issue_client("vera", "--role", "viewer")
    for line in (
        "cluster client set-role vera --role viewer --allow logs",
        "cluster issue-client ci --file ci.pem --role deployer --stack team --allow exec",
        "cluster issue-client guest --file guest.pem --role viewer --valid-for 1s",
        "cluster settings --share-docker-api --docker-api-role viewer",
    ):
        cluster.goatctl_line(line)
    cluster.goatctl_line("registry login team.invalid -u ci --stack team", stdin="no password")
    expect(cluster.refusal(*viewer, "network", "create", "denied"), "viewer")


def use_routes(cluster: MixedCluster) -> None:
    """Uploads one certificate, and orders another."""
    uploaded, ordered = format_13.UPLOADED_HOST, format_13.ORDERED_HOST
    request = ["openssl", "req", "-x509", "-nodes", "-days", CERTIFICATE_DAYS, "-subj", f"/CN={uploaded}"]
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-keyout", "uploaded.key"]
    run(*request, *key, "-addext", f"subjectAltName=DNS:{uploaded}", "-out", "uploaded.crt", cwd=cluster.root)
    pebble = Pebble(cluster.root, f"127.91.{cluster.subnet}.201", format_13.HTTP_PORT)
    with pebble.name_server(), pebble.authority(CERTIFICATE_DAYS * 86_400):
        pebble.point(ordered, [cluster.ip("w1")])
        for line in (
            f"cluster settings --http-port {format_13.HTTP_PORT} --https-port {format_13.HTTPS_PORT}",
            "cluster settings --trusted-proxies 192.0.2.0/24 --access-log",
            f"cluster settings --acme-email ops@example.org --acme-directory {pebble.url} --acme-ca {pebble.server_certificate}",
            "route certificate add uploaded.crt uploaded.key",
            f"{PROCESS} --name routed --monitor 0 --route {uploaded}/api=9000 --route {ordered}=9000 sleep 100000",
            "service update routed --monitor 0 --route-add http://plain.example.org=9000",
        ):
            cluster.goatctl_line(line)
        url = f"https://{ordered}:{format_13.HTTPS_PORT}/.well-known/goat/health"
        fetch = ["curl", "-fsS", "--noproxy", "*", "--connect-to", f"::{cluster.ip('w1')}:", "--cacert", pebble.root, url]
        wait_until("the node has the ordered certificate", lambda: run(*fetch) is not None)
    (cluster.root / "roots.pem").write_text(pebble.root.read_text() + (cluster.root / "uploaded.crt").read_text())


def push_image(cluster: MixedCluster, daemon: Daemon) -> None:
    (cluster.root / "pushed").write_text(format_13.IMAGE_FILE)
    run("tar", "-cf", "image.tar", "pushed", cwd=cluster.root)
    daemon.docker("import", cluster.root / "image.tar", PUSHED_IMAGE)
    cluster.environment.update(daemon.environment)
    cluster.goatctl("image", "push", PUSHED_IMAGE)


def use_volumes(cluster: MixedCluster, daemon: Daemon) -> None:
    """Moves a volume from w3 to w2, whose daemon is given, saves it by each method, and restores it."""
    for line in (
        "node pause w2",
        f"service create --name keeper --mount data:/data {SLEEPER}",
        "node activate w2",
        "volume move data --to w2 --monitor 0",
    ):
        cluster.goatctl_line(line)
    # The spare copy stays on a node that is then lost.
    cluster.goatctl("node", "pause", "w3")
    cluster.goatctl("secret", "create", "restic", "-", stdin=PASSWORD)
    backup = f"volume backup data --monitor 0 --store {cluster.root}/store --password-secret restic"
    for method, files in format_13.BACKUPS.items():
        for name, content in files.items():
            path = daemon.files("data") / name
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(content)
            os.chown(path, *format_13.OWNER)
            path.chmod(format_13.MODE)
        cluster.goatctl_line(f"{backup} --{method}")
    cluster.goatctl_line(f"{backup} --dump '/bin/busybox cat /data/rows' --keep-last 9")
    expect(cluster.refusal("volume", "backup", "data", "--dump", "/bin/busybox false"), "exit code 1")
    backups = cluster.read("volume", "backups", "data")
    (cluster.root / "backups.json").write_text(json.dumps(backups, indent=1))
    first = next(row for row in backups if row["method"] == "stop")
    cluster.goatctl("volume", "restore", "data", "--as", "copy", "--backup", first["id"], "--to", "w2")


def use_containers(cluster: MixedCluster) -> None:
    """Deploys a project with sent files, and fills more than one slice of a network."""
    (cluster.root / "team/conf").mkdir(parents=True)
    (cluster.root / "team/conf/app.conf").write_text("sent\n")
    (cluster.root / "team/compose.yaml").write_text(STACK)
    for line in (
        "apply -f team --monitor 0",
        "network create small --subnet 10.8.0.0/24",
        f"service create --name crowd --network small --replicas 14 {SLEEPER}",
        f"service create --name released-address --network small --replicas 0 {SLEEPER}",
        "service rm released-address",
    ):
        cluster.goatctl_line(line)


def use_updates(cluster: MixedCluster) -> None:
    """Leaves a successor that fits nowhere, a run that has exceeded its time, and a secret whose labels Docker's API has changed."""
    for line in (
        f"{PROCESS} --name stuck --monitor 0 --update-progress-deadline 0 --rollback-progress-deadline 7m sleep 100000",
        "service update stuck --detach --constraint zone==nowhere",
        f"{PROCESS} --name slow --detach --mode replicated-job --time-limit 1s sleep 100000",
    ):
        cluster.goatctl_line(line)
    wait_until("the run has failed", lambda: "failed" in cluster.goatctl("job", "runs", "slow"))
    docker = ["curl", "-fsS", "--unix-socket", cluster.root / "api.sock"]
    secret = json.loads(run(*docker, "http://goat/secrets/restic"))
    spec = json.dumps(secret["Spec"] | {"Labels": {"changed": "later"}})
    run(*docker, "--json", spec, f"http://goat/secrets/restic/update?version={secret['Version']['Index']}")


def use_format_13(cluster: MixedCluster, daemons: contextlib.ExitStack) -> None:
    """Adds the workers w2 and w3 with Docker. At the end, both are paused, and w3 is stopped."""
    second, third = (daemons.enter_context(started_daemon(cluster.root / name)) for name in ("d2", "d3"))
    cluster.join_worker("w2", format_13.docker_worker(second))
    cluster.join_worker("w3", f"--runtimes docker --docker-host {third.socket}")
    host, port = format_13.WEBHOOK_ADDRESS
    cluster.goatctl("cluster", "webhook", "set", f"http://{host}:{port}{format_13.WEBHOOK_PATH}")
    push_image(cluster, third)
    use_volumes(cluster, second)
    cluster.stop("w3")
    use_roles(cluster)
    use_routes(cluster)
    use_containers(cluster)
    use_updates(cluster)
    cluster.goatctl("node", "pause", "w2")


def record(cluster: MixedCluster, data_format: int) -> None:
    lines = ["service ls", "task ls --all", "node ls", "context ls", "operator snapshot inspect backup"]
    lines += [f"service inspect {service['name']}" for service in cluster.read("service", "ls")]
    if data_format >= 12:
        lines += [f"{kind} ls" for kind in ("secret", "config", "registry", "network")]
        lines += ["config inspect settings", "cluster settings", "service history web", "job runs migrate"]
    if data_format >= 13:
        lines += [f"{kind} ls" for kind in ("route", "route certificate", "cluster client", "volume", "image", "stack")]
        lines += ["volume transfers", "volume backups", "cluster webhook", "audit --tail 1000"]
        lines += ["job runs slow", "network inspect small", "service history routed"]
    outputs = {line: cluster.read(*line.split()) for line in lines}
    (cluster.root / "printed.json").write_text(json.dumps({"made_at": int(time.time()), "outputs": outputs}, indent=1))


def save(cluster: MixedCluster, data_format: int) -> None:
    """Lets m2 take a Raft snapshot, stops the workers, and saves the backup and the outputs."""
    while not list(cluster.root.glob("m2/snapshots/*")):
        cluster.goatctl_line("cluster join-token worker --rotate")
    for worker in ("w1", "w2"):
        cluster.stop(worker)
    cluster.goatctl_line("operator snapshot save backup")
    record(cluster, data_format)


def run_releases(cluster: MixedCluster, commits: tuple[str, ...]) -> None:
    """Runs a cluster with each commit in turn."""
    cluster.form(["m1", "m2"], ["w1"])
    use_first_format(cluster)
    for commit in commits:
        cluster.programs = released_programs(commit)
        for member, options in (("m2", "--snapshot-entries 100"), ("m1", ""), ("w1", "")):
            cluster.start(member, options=options)
            cluster.wait_for_managers()
        cluster.goatctl_line("cluster upgrade")
    if SECOND_RELEASE in commits:
        use_format_12(cluster)
    save(cluster, FORMATS[commits[-1]])


def run_with_format_13(cluster: MixedCluster) -> None:
    cluster.form(["m1", "m2"], ["w1"])
    for member, options in (("m2", "--snapshot-entries 100"), ("m1", f"--docker-socket {cluster.root}/api.sock")):
        cluster.start(member, options=options)
        cluster.wait_for_managers()
    with contextlib.ExitStack() as daemons:
        use_format_13(cluster, daemons)
        use_first_format(cluster)
        use_format_12(cluster)
        wait_until("w3 is lost", lambda: cluster.read("status")["nodes"].get("down"), timeout=300)
        save(cluster, 13)
        cluster.kill_all()


def run_with_format_11(cluster: MixedCluster) -> None:
    """Starts a manager from a backup whose format is lowered to 11. Format 12 adds only networks, which it lacks."""
    cluster.form(["m1"], ["w1"])
    use_first_format(cluster)
    cluster.goatctl_line("operator snapshot save backup")
    cluster.kill_all()
    for member in ("m1", "w1"):
        shutil.rmtree(cluster.root / member)
    # core/row-file has the layout. The first row is the cluster's, with a key of one byte.
    file = bytearray((cluster.root / "backup").read_bytes()[:-4].replace(b"\xa6format\x0c", b"\xa6format\x0b"))
    file[16 + int.from_bytes(file[12:16], "little") + 9] = 11
    (cluster.root / "backup").write_bytes(file + zlib.crc32(file).to_bytes(4, "little"))
    cluster.restore()
    cluster.wait_for_managers()
    record(cluster, 11)


def write(fixture: Fixture) -> None:
    run("mount", "-t", "tmpfs", "fixture", FIXTURE_ROOT)
    with mixed_cluster(released_programs(fixture.commits[0]), fixture.subnet, FIXTURE_ROOT) as cluster:
        if fixture == FORMAT_11:
            run_with_format_11(cluster)
        elif fixture == FORMAT_13:
            run_with_format_13(cluster)
        else:
            run_releases(cluster, fixture.commits)
    # They name the path of the program.
    for lock in FIXTURE_ROOT.glob("w?/watchdog.lock"):
        lock.unlink()
    with tarfile.open(fixture.archive, "w:gz") as archive:
        for entry in ENTRIES:
            if (FIXTURE_ROOT / entry).exists():
                archive.add(FIXTURE_ROOT / entry, entry)


def main() -> None:
    fixtures = [FIXTURES[name] for name in sys.argv[1:] or FIXTURES]
    if os.getpid() != 1:
        for fixture in fixtures:
            for commit in fixture.commits:
                released_programs(commit)
        # The files contain the host's name, the id of its boot and their own paths, so all are replaced.
        os.execvp("unshare", ["unshare", "--uts", "--net", "--pid", "--fork", "--mount-proc", *sys.argv])
    socket.sethostname("fixture")
    # Without the machine's /run, Docker starts its own containerd, inside of these namespaces.
    for directory in ("/proc/sys/kernel/random", "/run"):
        run("mount", "-t", "tmpfs", "fixture", directory)
    Path("/proc/sys/kernel/random/boot_id").write_text(f"{uuid.uuid4()}\n")
    run("ip", "link", "set", "lo", "up")
    for fixture in fixtures:
        write(fixture)


if __name__ == "__main__":
    main()
