"""Opens ports, on all interfaces for IPv4 and IPv6 alike, and explains why one cannot be opened."""

from __future__ import annotations

import errno
import socket
from typing import Final

from magnetar.runtime.network import Address

EVERY_INTERFACE: Final = "::"
"""Takes IPv4 as well, as people expect and gRPC does; asyncio by itself takes IPv6 only."""
BACKLOG: Final = 1024


def open_every_interface(port: int) -> socket.socket:
    """A socket that listens at `port` for both families, where the machine has both."""
    return socket.create_server(
        (EVERY_INTERFACE, port),
        family=socket.AF_INET6,
        backlog=BACKLOG,
        dualstack_ipv6=socket.has_dualstack_ipv6(),
    )


def open_sockets(address: Address) -> list[socket.socket]:
    """A listening socket for each address of the host that this machine has, all on one port."""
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
    """The same error in words: why the port cannot be had, which option chose it, who may have it.
    Without an `error`, as from gRPC, which gives none, the port is tried to find out."""
    found = _bind_error(address) if error is None else error
    if found.errno == errno.EADDRINUSE:
        reason = (
            f"the port is taken; {option} names another, 0 any free one. `ss -ltnp 'sport ="
            f" :{address.port}'` shows who has it, perhaps another magnetar process"
        )
    elif found.errno == errno.EADDRNOTAVAIL or isinstance(found, socket.gaierror):
        reason = "no interface of this machine has that address; --host names one, 0.0.0.0 all"
    elif found.errno == errno.EACCES:
        reason = f"ports below 1024 are for root; {option} names another"
    else:
        reason = found.strerror or str(found) or f"{option} names another port"
    return OSError(f"cannot listen on {address}: {reason}")


def _bind_error(address: Address) -> OSError:
    try:
        family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
        socket.create_server((address.host, address.port), family=family).close()
    except OSError as error:
        return error
    return OSError(errno.EADDRINUSE, "taken a moment ago")
