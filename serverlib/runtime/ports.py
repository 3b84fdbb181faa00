"""Opens listening sockets for IPv4 and IPv6, and explains why a port cannot be opened."""

import asyncio
import errno
import socket
from contextlib import suppress
from typing import Final

from magnetar.runtime.network import Address

EVERY_INTERFACE: Final = "::"
"""The host that means all IPv6 and IPv4 interfaces.

For this host, gRPC listens on both IPv6 and IPv4, but asyncio listens only on IPv6. With asyncio,
use `open_every_interface` instead.
"""
BACKLOG: Final = 1024

Sockets = list[socket.socket]


def open_every_interface(port: int) -> socket.socket:
    """Return a socket that listens on all interfaces, for IPv6 and, if possible, IPv4."""
    return socket.create_server(
        (EVERY_INTERFACE, port),
        family=socket.AF_INET6,
        backlog=BACKLOG,
        dualstack_ipv6=socket.has_dualstack_ipv6(),
    )


def limit_receive_buffer(transport: asyncio.BaseTransport, size_bytes: int) -> None:
    """Give a connection's socket a buffer that the kernel does not enlarge."""
    if (own := transport.get_extra_info("socket")) is not None:
        with suppress(OSError):  # the connection has ended
            own.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, size_bytes)


def open_sockets(address: Address) -> Sockets:
    """Return a listening socket for each local address of the host, all on the same port."""
    if address.host == EVERY_INTERFACE:
        return [open_every_interface(address.port)]
    found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    opened: list[socket.socket] = []
    for family, _, _, _, (host, port, *scope) in dict.fromkeys(found):
        port = opened[0].getsockname()[1] if opened else port
        try:
            opened.append(
                socket.create_server((host, port, *scope), family=family, backlog=BACKLOG)
            )
        except OSError as error:
            if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                for one in opened:
                    one.close()
                raise
    if not opened:
        raise OSError(errno.EADDRNOTAVAIL, address.host)
    return opened


def cannot_listen(address: Address, option: str, error: OSError | None = None) -> OSError:
    """Return an OSError that explains why the address cannot be bound, and what to do.

    `option` is the command-line flag that sets the port. `error` is the cause of the failure, or
    None if the cause is unknown (gRPC does not report it). For None, this function tries to bind
    the address itself to find the cause.
    """
    found = _bind_error(address) if error is None else error
    if found.errno == errno.EADDRINUSE:
        reason = (
            "the port is in use, perhaps by another magnetar process; choose another with"
            f" {option} (0 picks a free port), or find the process with `ss -ltnp 'sport ="
            f" :{address.port}'`"
        )
    elif found.errno == errno.EADDRNOTAVAIL or isinstance(found, socket.gaierror):
        reason = (
            "no interface of this machine has that address; choose one with --host (0.0.0.0 means"
            " all interfaces)"
        )
    elif found.errno == errno.EACCES:
        reason = f"ports below 1024 require root; choose another with {option}"
    else:
        reason = found.strerror or str(found) or f"choose another port with {option}"
    return OSError(f"cannot listen on {address}: {reason}")


def _bind_error(address: Address) -> OSError:
    try:
        family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
        socket.create_server((address.host, address.port), family=family).close()
    except OSError as error:
        return error
    return OSError(errno.EADDRINUSE, "the port was in use a moment ago")
