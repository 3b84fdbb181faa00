"""Finds this machine's network addresses and its boot id.

A server that listens on all interfaces advertises one of these addresses. The choice depends on the
default route and the flags of IPv6 addresses. Only Linux provides this information and the boot id.
On other systems the first address is chosen.
"""

import ipaddress
from pathlib import Path
from typing import Final

_ROUTES: Final = Path("/proc/net/route")
_IPV6_ADDRESSES: Final = Path("/proc/net/if_inet6")
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_UNSTABLE: Final = 0x01 | 0x08 | 0x20 | 0x40
"""Flags of IPv6 addresses: temporary, duplicate, deprecated, tentative."""


def own_host(*, ipv6: bool) -> str:
    """Return an address at which other machines can reach this machine.

    The interface of the default route is preferred, and 127.0.0.1 is the last resort. IPv6
    addresses are considered only if `ipv6` is true.
    """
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
    """Return an id that differs for each machine and each boot, or "" if it is unavailable."""
    return "".join(_lines(_BOOT_ID))


def _is_routable(host: str) -> bool:
    address = ipaddress.ip_address(host)
    return not (address.is_loopback or address.is_link_local or address.is_unspecified)


def _default_interface() -> str:
    """Return the interface of the IPv4 default route with the lowest metric, or "" if none."""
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
