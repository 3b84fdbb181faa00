"""This machine's addresses, and an id of its present run.

When a server listens on all interfaces, other machines are told one of these addresses. Only Linux
tells the default route, the temporary IPv6 addresses and the id; elsewhere the first address is
taken.
"""

from __future__ import annotations

import ipaddress
from pathlib import Path
from typing import Final

_ROUTES: Final = Path("/proc/net/route")
_IPV6_ADDRESSES: Final = Path("/proc/net/if_inet6")
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_UNSTABLE: Final = 0x01 | 0x08 | 0x20 | 0x40
"""Flags of IPv6 addresses: temporary, duplicate, deprecated, tentative."""


def own_host(*, ipv6: bool) -> str:
    """An address under which other machines reach this one, that of the default route's interface
    if there are several; that of the loopback if there is no other. With `ipv6` one of either
    kind, else an IPv4 one."""
    import ifaddr  # importing it runs a program to find the C library, and few starts need it

    routed = _default_interface()
    adapters = sorted(ifaddr.get_adapters(), key=lambda adapter: adapter.name != routed)
    addresses = [one.ip for adapter in adapters for one in adapter.ips]
    found = [one for one in addresses if isinstance(one, str)]
    if ipv6:
        unstable = _unstable_ipv6_addresses()
        found += [one[0] for one in addresses if isinstance(one, tuple) and one[0] not in unstable]
    return next(filter(_is_routable, found), "127.0.0.1")


def boot_id() -> str:
    """Differs between machines, and changes when one starts anew; empty where it is not told."""
    return "".join(_lines(_BOOT_ID))


def _is_routable(host: str) -> bool:
    address = ipaddress.ip_address(host)
    return not (address.is_loopback or address.is_link_local or address.is_unspecified)


def _default_interface() -> str:
    """The interface of the IPv4 route with the lowest metric; empty if there is none."""
    routes = []
    for line in _lines(_ROUTES)[1:]:
        name, destination, _, _, _, _, metric, mask, *_ = line.split()
        if destination == mask == "00000000":
            routes.append((int(metric), name))
    return min(routes, default=(0, ""))[1]


def _unstable_ipv6_addresses() -> set[str]:
    found = set()
    for line in _lines(_IPV6_ADDRESSES):
        digits, _, _, _, flags, _ = line.split()
        if int(flags, 16) & _UNSTABLE:
            found.add(str(ipaddress.IPv6Address(bytes.fromhex(digits))))
    return found


def _lines(file: Path) -> list[str]:
    try:
        return file.read_text().splitlines()
    except OSError:
        return []
