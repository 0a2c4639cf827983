"""The contents of the fixture `format-13`: its writer puts them there, and scenarios require them of today's programs."""

from support.daemon import ADDRESS, Daemon

HTTP_PORT = 18080
HTTPS_PORT = 18443
UPLOADED_HOST = "uploaded.example.org"
ORDERED_HOST = "ordered.example.org"
# Nothing listens there while the fixture is written, so notices wait.
WEBHOOK_ADDRESS = ("127.91.5.200", 18000)
WEBHOOK_PATH = "/hook?token=hidden"
# The only file of the pushed image. Tasks mount this machine's busybox, so the fixture contains no program.
IMAGE_FILE = "pushed by the release\n"
# The files of the volume `data` in its first and second backup. The third backup is the second one's `rows` as a dump.
BACKUPS = {
    "stop": {"rows": b"first\n", "deep/bytes": bytes(range(256))},
    "pause": {"rows": b"first\nsecond\n", "deep/bytes": bytes(range(256))},
}
# The owner and the mode of these files.
OWNER = (1234, 5678)
MODE = 0o640


def docker_worker(daemon: Daemon) -> str:
    """Returns the options of a worker that runs containers, also in networks."""
    return f"--runtimes docker --docker-host {daemon.socket} --labels network.address={ADDRESS}"
