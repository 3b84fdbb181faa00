"""Processes with a network namespace each, and a tmpfs for each bookie.

The runner first moves into network and mount namespaces of its own, without a route to the
outside. So runs do not disturb each other or the host, and the kernel cleans up after them.
"""

import ctypes
import errno
import os
import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path
from typing import Final

from tests.chaos.cluster import Feature, Role
from tests.chaos.forms.local.cluster import local_clusters, prepare_environment
from tests.chaos.forms.local.node import LocalNode, execute
from tests.chaos.waiting import require

FEATURES = Feature.FIREWALL | Feature.FULL_DISK | Feature.HOOKS
DISK_BYTES: Final = 4 << 30
_CLONE_NEWNS, _CLONE_NEWUSER, _CLONE_NEWNET = 0x20000, 0x10000000, 0x40000000
_addresses = map(str, IPv4Network("10.77.0.0/16").hosts())
RUNNER_HOST: Final = next(_addresses)


def libfaketime() -> Path | None:
    return next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)


def prepare() -> None:
    prepare_environment()
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if not (shutil.which("ip") and shutil.which("nft") and libfaketime()):
        raise SystemExit("this form needs `apt-get install iproute2 nftables libfaketime`")
    _enter_namespaces()
    _shell(f"""
        mount --make-rprivate /
        mount -n -t tmpfs tmpfs /run
        mount -n -t tmpfs tmpfs /dev/shm  # libfaketime leaves files there
        ip link set lo up
        ip link add name switch address 02:00:00:00:00:01 type bridge
        ip address add {RUNNER_HOST}/16 dev switch
        ip link set switch up""")


def _enter_namespaces() -> None:
    user, group = os.geteuid(), os.getegid()
    flags = _CLONE_NEWNS | _CLONE_NEWNET | (_CLONE_NEWUSER if user else 0)
    if ctypes.CDLL(None, use_errno=True).unshare(flags):
        raise SystemExit(
            f"cannot create namespaces ({os.strerror(ctypes.get_errno())}): run as root, allow"
            " user namespaces, or use FORM=loopback"
        )
    if user:
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"0 {user} 1")
        Path("/proc/self/gid_map").write_text(f"0 {group} 1")


def _shell(script: str, *arguments: Path) -> None:
    subprocess.run(["sh", "-ec", script, "sh", *arguments], check=True)


class IsolatedNode(LocalNode):
    """A node in its own network namespace. The namespace and bridge port are named by address."""

    def __init__(self, name: str, role: Role, folder: Path) -> None:
        super().__init__(name, role, folder)
        host = self.host = next(_addresses)
        self._wrapper = ["nsenter", f"--net=/run/netns/{host}"]
        _shell(f"""
            ip netns add {host}
            ip link add name {host} up master switch type veth peer name eth0 netns {host}
            {" ".join(self._wrapper)} sh -ec '
                ip address add {host}/16 dev eth0; ip link set eth0 up; ip link set lo up'""")
        if role is Role.BOOKIE:
            _shell(f'mount -t tmpfs -o size={DISK_BYTES} tmpfs "$1"', self.data)

    async def nft(self, script: str) -> str:
        status, output = await execute([*self._wrapper, "nft", "-f", "-"], script=script)
        require(status == 0, f"nft failed: {output}")
        return output

    @asynccontextmanager
    async def full_disk(self) -> AsyncIterator[None]:
        ballast = self.data / "ballast"
        self._resize(shutil.disk_usage(self.data).used + (8 << 20))
        try:
            ballast.write_bytes(bytes(32 << 20))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
        yield
        ballast.unlink()
        self._resize(DISK_BYTES)

    def _resize(self, size_bytes: int) -> None:
        _shell(f'mount -o remount,size={size_bytes} tmpfs "$1"', self.data)


clusters = partial(local_clusters, IsolatedNode)
