"""Free ports on this machine."""

import atexit
import random
import socket
from collections import deque
from typing import Final

LOOPBACK: Final = "127.0.0.1"
LOWEST: Final = 20_000
HIGHEST: Final = 32_000
"""The end of the port range.

It is below the kernel's range for outgoing connections, so none of those can take a port before it
is used.
"""
MAX_RESERVATIONS: Final = 400
"""Each takes a file descriptor, of which many systems allow a process only 1,024."""

_reservations: deque[socket.socket] = deque()


@atexit.register
def _release(keep: int = 0) -> None:
    while len(_reservations) > keep:
        _reservations.popleft().close()


def free_port(host: str = LOOPBACK, *, count: int = 1) -> int:
    """Return a free TCP port that no other caller gets while it is reserved.

    The port is reserved by binding the UDP port of the same number, which other callers check, even
    in other processes. Only the latest reservations are kept. With `count`, return the first of
    that many consecutive ports.

    Raises OSError if 100 attempts find no free port.
    """
    random_ = random.SystemRandom()
    for _ in range(100):
        port = random_.randrange(LOWEST, HIGHEST)
        reservations = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(count)]
        try:
            for number, reservation in enumerate(reservations, start=port):
                reservation.bind((host, number))
                with socket.socket() as probe:
                    probe.bind((host, number))
        except OSError:
            for reservation in reservations:
                reservation.close()
            continue
        _reservations.extend(reservations)
        _release(keep=MAX_RESERVATIONS)
        return port
    raise OSError(f"no free port between {LOWEST} and {HIGHEST} on {host}")


def is_free(port: int) -> bool:
    """Return whether a server can listen on this port of the loopback interface."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOOPBACK, port))
        except OSError:
            return False
    return True
