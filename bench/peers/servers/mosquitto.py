"""One Mosquitto, which keeps everything in memory. With unlimited queues, it drops nothing."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.peers.servers import start_server, wait_for_port
from demo.ports import LOOPBACK

SETTINGS = ("allow_anonymous true", "max_queued_messages 0", "set_tcp_nodelay true", "user root")


@contextmanager
def running(folder: Path, port: int) -> Iterator[None]:
    path = folder / "mosquitto.conf"
    path.write_text("\n".join([f"listener {port} {LOOPBACK}", *SETTINGS, ""]))
    command = [shutil.which("mosquitto") or "/usr/sbin/mosquitto", "-c", str(path)]
    with ExitStack() as stack:
        wait_for_port(start_server(stack, folder / "mosquitto.log", command), port)
        yield
