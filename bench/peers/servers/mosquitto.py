"""One Mosquitto, which keeps everything in memory. With unlimited queues, it drops nothing."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.peers.servers import install_from_conda_forge, start_server, wait_for_port
from bench.peers.servers.java import CACHE
from server.local.ports import LOOPBACK

VERSION = "2.0.20"
INSTALLED = CACHE / f"mosquitto-{VERSION}"
SETTINGS = ("allow_anonymous true", "max_queued_messages 0", "set_tcp_nodelay true", "user root")


def install() -> None:
    """Download the server and its tools, unless they are installed."""
    install_from_conda_forge(f"mosquitto={VERSION}", INSTALLED)


@contextmanager
def running(folder: Path, port: int, *more_settings: str) -> Iterator[int]:
    """Run the server, and yield its process id."""
    install()
    path = folder / "mosquitto.conf"
    path.write_text("\n".join([f"listener {port} {LOOPBACK}", *SETTINGS, *more_settings, ""]))
    command = [str(INSTALLED / "sbin" / "mosquitto"), "-c", str(path)]
    with ExitStack() as stack:
        child = start_server(stack, folder / "mosquitto.log", command)
        wait_for_port(child, port)
        yield child.pid
