"""Machines with systemd and sshd in namespaces. A network namespace of the scenario is their switch, and the user's computer."""

import contextlib
import ctypes
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from support.programs import run
from support.waiting import wait_until

SCRIPTS = Path(__file__).resolve().parent / "machine_scripts"
CLONE_NEWNET = 0x4000_0000
# Addresses for documentation (RFC 5737). The switch has no link to any other network.
USER = "198.51.100.1"
NAMESPACES = ["--pid", "--fork", "--kill-child", "--mount", "--uts", "--ipc", "--cgroup"]
# They would change the kernel that all machines share.
MASKED_UNITS = ["apparmor", "systemd-binfmt", "systemd-modules-load", "console-getty", "systemd-pstore"]


@contextlib.contextmanager
def own_network() -> Iterator[None]:
    """Moves the main thread, with the threads and programs that it then starts, into a new network namespace."""
    # Python has these two calls only since version 3.12.
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/self/ns/net") as original:
        if libc.unshare(CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "cannot create a network namespace")
        try:
            yield
        finally:
            if libc.setns(original.fileno(), CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), "cannot return to the first network namespace")


def create_switch(directory: Path) -> None:
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "switch", "up", "type", "bridge")
    run("ip", "address", "add", f"{USER}/24", "dev", "switch")
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / "key")
    options = [f"IdentityFile {directory}/key", f"UserKnownHostsFile {directory}/known_hosts", "BatchMode yes"]
    (directory / "ssh_config").write_text("\n".join([*options, "StrictHostKeyChecking yes", "IdentityAgent none", ""]))


def own_cgroups() -> list[Path]:
    """Returns the test's cgroup in each hierarchy."""
    paths = {line.split(":")[1]: line.split(":", 2)[2] for line in Path("/proc/self/cgroup").read_text().splitlines()}
    found = []
    for _, place, kind, options, *_ in map(str.split, Path("/proc/mounts").read_text().splitlines()):
        if kind.startswith("cgroup") and place.startswith("/sys/fs/cgroup"):
            names = [name for name in paths if name and set(name.split(",")) <= set(options.split(","))]
            found.append(Path(place + paths[names[0] if kind == "cgroup" else ""]))
    return found


class Machine:
    def __init__(self, name: str, number: int, base: Path, directory: Path) -> None:
        self.name, self.address, self.base = name, f"198.51.100.{10 + number}", base
        self.config, self.directory = directory / "ssh_config", directory / name
        self.cgroups = [own / f"goat-machine-{os.getpid()}-{name}" for own in own_cgroups()]
        self.processes: list[subprocess.Popen[bytes]] = []
        upper = self.directory / "upper"
        (upper / "etc/systemd/system").mkdir(parents=True)
        for unit in MASKED_UNITS:
            (upper / f"etc/systemd/system/{unit}.service").symlink_to("/dev/null")
        (upper / "etc/ssh/sshd_config.d").mkdir(parents=True)
        (upper / "etc/ssh/sshd_config.d/tests.conf").write_text("AuthorizedKeysFile /etc/ssh/authorized_keys\n")
        (upper / "etc/ssh/authorized_keys").write_text((directory / "key.pub").read_text())
        with (directory / "known_hosts").open("a") as known:
            known.write(f"{self.address} {(base / 'etc/ssh/ssh_host_ed25519_key.pub').read_text()}")
        with self.config.open("a") as config:
            config.write(f"Host {name}\n  HostName {self.address}\n")

    def boot(self) -> None:
        holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
        self.processes.append(holder)
        network = Path(f"/proc/{holder.pid}/ns/net")
        wait_until("the namespace exists", lambda: network.readlink() != Path("/proc/self/ns/net").readlink())
        run(
            "ip",
            "link",
            "add",
            f"to-{self.name}",
            "up",
            "master",
            "switch",
            "type",
            "veth",
            "peer",
            "eth0",
            "netns",
            holder.pid,
        )
        steps = (
            f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\nroute add default via {USER}\n"
        )
        run("nsenter", f"--net={network}", "ip", "-batch", "-", stdin=steps)
        run("ip", "neighbour", "flush", "to", self.address)
        for cgroup in self.cgroups:
            cgroup.mkdir()
            for inherited in ("cpuset.cpus", "cpuset.mems"):
                if (cgroup / "tasks").exists() and (cgroup / inherited).exists():
                    (cgroup / inherited).write_text((cgroup.parent / inherited).read_text())
        enter = "".join(f"echo $$ >{cgroup}/cgroup.procs && " for cgroup in self.cgroups) + 'exec "$@"'
        command = [
            "nsenter",
            f"--net={network}",
            "unshare",
            *NAMESPACES,
            SCRIPTS / "boot.sh",
            self.base,
            self.directory,
            self.name,
        ]
        self.processes.append(subprocess.Popen(["sh", "-c", enter, "sh", *map(str, command)], stdin=subprocess.DEVNULL))
        wait_until(
            f"sshd of {self.name} answers", lambda: self.processes[-1].poll() is not None or not self.run("true")
        )
        assert self.processes[-1].poll() is None, f"{self.name} does not boot"

    def run(self, line: str, stdin: str = "") -> str:
        return run("ssh", "-F", self.config, f"root@{self.name}", line, stdin=stdin, timeout=600)

    def copy(self, file: Path, path: str) -> None:
        run("sh", "-c", 'ssh -F "$0" "root@$1" "cat >$2" <"$3"', self.config, self.name, path, file)

    def power_off(self) -> None:
        """The link goes first, so that no connection is reset."""
        if not self.processes:
            return
        run("ip", "link", "delete", f"to-{self.name}")
        while self.processes:
            process = self.processes.pop()
            process.send_signal(signal.SIGKILL)
            process.wait()
        wait_until(f"all processes of {self.name} have ended", self.remove_cgroups)

    def remove_cgroups(self) -> bool:
        # With cgroup v1, the processes of a paused container end only after a thaw, and keep all hierarchies busy until then.
        for cgroup in self.cgroups:
            for state in cgroup.glob("**/freezer.state"):
                state.write_text("THAWED")
        for cgroup in self.cgroups:
            for path, _, _ in os.walk(cgroup, topdown=False):
                with contextlib.suppress(FileNotFoundError):
                    os.rmdir(path)
        return True
