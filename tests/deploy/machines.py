"""Debian machines in namespaces, on a network of their own that has no route out. Needs root."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

LIMIT_S = 240
INSTALL_LIMIT_S = 900
AUTHORITIES = Path("/usr/local/share/ca-certificates")
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
MOUNT = 'mount -t proc proc "$0/proc"; mount --rbind /dev "$0/dev"'
OWN_PROCESSES = ("unshare", "--mount", "--pid", "--fork", "--kill-child")


def create_debian(root: Path) -> None:
    """Create a minimal Debian 12, which trusts the authorities that a package cache may need."""
    subprocess.run(
        [
            "mmdebstrap", "--quiet", "--variant=minbase", "--include=ca-certificates,python3",
            "--skip=cleanup/apt/lists", "--dpkgopt=force-unsafe-io", "bookworm", root,
            os.environ.get("DEBIAN_MIRROR", "http://deb.debian.org/debian"),
        ],
        check=True,
        timeout=INSTALL_LIMIT_S,
    )  # fmt: skip
    if AUTHORITIES.exists():
        shutil.copytree(AUTHORITIES, root / AUTHORITIES.relative_to("/"), dirs_exist_ok=True)
    install(root, "update-ca-certificates; apt-get update")
    shutil.copy(Path(__file__).with_name("systemctl.py"), root / "usr/local/sbin/systemctl.py")
    shutil.copy(shutil.which("micromamba"), root / "usr/local/bin")


def install(root: Path, script: str) -> None:
    """Run a script in the files of `root`, with this machine's way to the package registries."""
    kept = {name: os.environ[name] for name in ("PIP_CERT", "PIP_INDEX_URL") if name in os.environ}
    enter = f'{MOUNT}; exec chroot "$0" bash -ec "$1"'
    _run([*OWN_PROCESSES, "sh", "-ec", enter, root, script], INSTALL_LIMIT_S, **kept)


def _run(command: list, limit_s: float = LIMIT_S, **variables: str) -> str:
    done = subprocess.run(
        command, env={"PATH": PATH, "HOME": "/root", **variables}, input="", text=True,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=limit_s,
    )  # fmt: skip
    assert done.returncode == 0, f"{command[-1]}\n{done.stdout[-4000:]}"
    return done.stdout


class Machine:
    def __init__(self, address: str, pid: int) -> None:
        self.address = address
        self.root = Path(f"/proc/{pid}/root")
        self.in_network = ("nsenter", f"--target={pid}", "--net")

    def run(self, script: str) -> str:
        """Run a script as root, require that each command succeeds, and return the output."""
        inside = ("--mount", "--pid", "--uts", "--root", "--wd")
        return _run([*self.in_network, *inside, "bash", "-ec", script])

    def copy_to(self, other: Machine, path: str) -> None:
        """Copy as `scp -rp` does, which keeps the modes and not the owners."""
        source, target = (f"{one.root}{path}" for one in (self, other))
        _run(["cp", "-rT", "--preserve=mode", source, target])

    def journal(self, unit: str) -> str:
        return (self.root / f"var/log/{unit}.journal").read_text()

    def ports(self) -> set[int]:
        """Return the TCP and UDP ports that listen beyond loopback."""
        listed = _run([*self.in_network, "ss", "-Hlntu"])
        addresses = [line.split()[4] for line in listed.splitlines()]
        return {int(one.split(":")[-1]) for one in addresses if not re.search(r"127\.|::1\]", one)}


@contextmanager
def _held(*command: object) -> Iterator[int]:
    """Run a command that prints a line and then waits for the end of its input."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"\n"
        yield holder.pid


@contextmanager
def running_machines(debian: Path, folder: Path, count: int) -> Iterator[list[Machine]]:
    """Start machines from 10.0.0.1 on, each with its own copy of the files in `debian`."""
    switch = "ip link add switch type bridge; ip link set switch up; echo; exec cat"
    boot = (
        'mkdir -p "$0" "$0.changes" "$0.work"; hostname "$2"; ip link set lo up;'
        ' mount -t overlay overlay -o "lowerdir=$1,upperdir=$0.changes,workdir=$0.work" "$0";'
        f' {MOUNT}; echo "127.0.0.1 localhost $2" > "$0/etc/hosts"; : > "$0/etc/resolv.conf";'
        ' ln -s systemctl.py "$0/usr/local/sbin/systemctl";'
        ' exec chroot "$0" bash -c "echo; cat; exit"'  # bash also collects ended servers
    )
    with ExitStack() as stack:
        hub = stack.enter_context(_held("unshare", "--net", "sh", "-ec", switch))
        machines = []
        for number in range(1, count + 1):
            name, address = f"machine{number}", f"10.0.0.{number}"
            command = *OWN_PROCESSES, "--net", "--uts", "sh", "-ec", boot
            parent = stack.enter_context(_held(*command, folder / name, debian, name))
            pid = int(Path(f"/proc/{parent}/task/{parent}/children").read_text())
            cable = f"ip link add {name} up master switch type veth peer name eth0 netns {pid}"
            _run(["nsenter", f"--target={hub}", "--net", *cable.split()])
            machines.append(machine := Machine(address, pid))
            for line in (f"address add {address}/24 dev eth0", "link set eth0 up"):
                _run([*machine.in_network, "ip", *line.split()])
        yield machines
