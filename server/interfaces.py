"""This machine's addresses, and an id of its present run.

When a server listens on all interfaces, other machines are told one of these addresses. They are
read from Linux; on other systems the machine's name is looked up.
"""

from __future__ import annotations

import fcntl
import ipaddress
import socket
import struct
from pathlib import Path
from typing import Final

_SIOCGIFADDR: Final = 0x8915
_ROUTES: Final = Path("/proc/net/route")
_IPV6_ADDRESSES: Final = Path("/proc/net/if_inet6")
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_UNSTABLE: Final = 0x01 | 0x08 | 0x20 | 0x40
"""Flags of IPv6 addresses: temporary, duplicate, deprecated, tentative."""


def own_host(*, ipv6: bool) -> str:
    """An address under which other machines reach this one, that of the default route's interface
    if there are several; that of the loopback if there is no other. With `ipv6` one of either
    kind, else an IPv4 one."""
    found = [text for name in _interfaces() if (text := _ipv4_of(name))]
    if ipv6:
        found += _ipv6_addresses()
    return next(filter(_is_seen_by_others, found or _by_name()), "127.0.0.1")


def running_system() -> str:
    """Differs between machines, and changes when one starts anew; empty where it is not told."""
    return "".join(_lines(_BOOT_ID))


def _is_seen_by_others(host: str) -> bool:
    address = ipaddress.ip_address(host)
    return not (address.is_loopback or address.is_link_local or address.is_unspecified)


def _interfaces() -> list[str]:
    """That of the default route first."""
    names = [name for _, name in socket.if_nameindex()]
    routed = _default_interface()
    return sorted(names, key=lambda name: name != routed)


def _default_interface() -> str:
    """The interface of the IPv4 route with the lowest metric; empty if there is none."""
    routes = []
    for line in _lines(_ROUTES)[1:]:
        name, destination, _, _, _, _, metric, mask, *_ = line.split()
        if destination == mask == "00000000":
            routes.append((int(metric), name))
    return min(routes, default=(0, ""))[1]


def _ipv4_of(interface: str) -> str:
    """Empty when it has none."""
    request = struct.pack("256s", interface.encode()[:15])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        try:
            answer = fcntl.ioctl(any_socket, _SIOCGIFADDR, request)
        except OSError:
            return ""
    return socket.inet_ntoa(answer[20:24])


def _ipv6_addresses() -> list[str]:
    found = []
    for line in _lines(_IPV6_ADDRESSES):
        digits, _, _, _, flags, _ = line.split()
        if not int(flags, 16) & _UNSTABLE:
            found.append(str(ipaddress.IPv6Address(bytes.fromhex(digits))))
    return found


def _by_name() -> list[str]:
    try:
        return [socket.gethostbyname(socket.gethostname())]
    except OSError:
        return []


def _lines(file: Path) -> list[str]:
    try:
        return file.read_text().splitlines()
    except OSError:
        return []
