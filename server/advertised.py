"""Finds the address at which others reach a process, from its options."""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Callable, Iterable

from magnetar.errors import InvalidArgument
from magnetar.runtime.network import Address, bare_host, is_loopback
from magnetar.wire.listener_name import parse_listener_name
from server.interfaces import own_host

_log = logging.getLogger(__name__)


def listening_host(text: str) -> str:
    """`--host` as sockets take it; raises InvalidArgument."""
    try:
        return bare_host(text.strip())
    except ValueError as error:
        raise InvalidArgument(f"--host: {error}") from None


def advertised_address(
    host: str, advertised: str, own: Callable[..., str] = own_host
) -> Address | None:
    """From `--host` and `--advertised`; None: what is listened on. Port 0 stands for the one
    listened on. No one can connect to "all interfaces", so an address of this machine takes its
    place. Raises InvalidArgument."""
    try:
        address = Address.parse(advertised, default_port=0) if advertised else Address(host, 0)
    except ValueError as error:
        raise InvalidArgument(f"--advertised: {error}") from None
    if not _is_wildcard(address.host):
        return address if advertised else None
    replaced = Address(own(ipv6=":" in address.host), address.port)
    _log.info(
        "%s stands for all interfaces, and nobody can connect to it: others are told %s;"
        " --advertised names another address",
        address.host,
        replaced.host,
    )
    return replaced


def named_listeners(options: Iterable[str]) -> dict[str, Address]:
    """From each `--listener`, which may be a list with commas. Raises InvalidArgument."""
    listeners: dict[str, Address] = {}
    for text in filter(str.strip, ",".join(options).split(",")):
        try:
            name, address = _listener(text)
            if listeners.setdefault(name, address) != address:
                raise ValueError(f"{name} is already {listeners[name]}; use another name")
        except (ValueError, InvalidArgument) as error:
            raise InvalidArgument(f"--listener {text.strip()}: {error}") from None
    return listeners


def _listener(text: str) -> tuple[str, Address]:
    name, equals, rest = text.partition("=")
    if not equals:
        raise ValueError("write NAME=HOST:PORT, such as external=broker1.example.com:6650")
    address = Address.parse(rest)
    if _is_wildcard(address.host) or not address.port:
        raise ValueError("a listener opens no port; give the address that clients connect to")
    return parse_listener_name(name), address


def _is_wildcard(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def warn_if_loopback(address: Address, metadata_url: str) -> None:
    """The default host is the loopback's, which is of no use to a cluster of several machines."""
    if not is_loopback(address.host):
        return
    servers = metadata_url.partition("://")[2].partition("/")[0].split(",")
    if not all(is_loopback(Address.parse(server, default_port=0).host) for server in servers):
        _log.warning(
            "others are told %s, which only this machine reaches; for a cluster of several machines"
            " listen on --host 0.0.0.0, or on one address",
            address,
        )
