"""Chooses the addresses at which a program on the browser's machine reaches the cluster."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from magnetar.errors import InvalidArgument
from magnetar.runtime.network import Address, is_loopback
from magnetar.runtime.small_files import text_of
from metadata.brokers import GRPC, HTTP, BrokerRegistration, listener_key

_PLAIN_ADDRESS: Final = re.compile(r"[\w.:\[\]-]+", re.ASCII)
"""An address ends up in programs and shell commands, where other characters would be code."""
_PROXY_HEADERS: Final = ("Forwarded", "X-Forwarded-For", "X-Forwarded-Proto", "X-Forwarded-Host")


def requested_address(headers: Mapping[str, str]) -> Address | None:
    """Return the address in the browser's URL.

    Its port is 0 if an HTTP proxy may be there, which can add a path prefix or end TLS.
    """
    with suppress(ValueError):
        address = _parse(headers.get("Host", ""), default_port=0)
        is_proxied = any(name in headers for name in _PROXY_HEADERS)
        return Address(address.host, 0) if is_proxied else address
    return None


def read_published(folder: Path, protocol: str) -> Address | None:
    """Read a protocol's file in the folder of `--published-addresses`. Raises InvalidArgument."""
    path = folder / protocol
    text = text_of(path).strip() if path.exists() else ""
    try:
        return _parse(text) if text else None
    except ValueError:
        raise InvalidArgument(f"{path} has no valid address; write one line HOST:PORT") from None


def outside_addresses(
    brokers: Sequence[BrokerRegistration],
    protocol: str,
    requested: Address | None,
    published: Address | None,
) -> list[Address]:
    """Return the addresses for a browser outside the brokers' network, or an empty list."""
    if requested is None or any(requested == broker.admin_address for broker in brokers):
        return []
    if published is not None:
        if published != published.for_local_clients:  # all interfaces
            return [Address(requested.host, published.port)]
        if is_loopback(requested.host) or not is_loopback(published.host):
            return [published]
    if protocol == HTTP and requested.port:
        return [requested]
    listeners = (address for broker in brokers for address in _listeners(broker, protocol))
    return [
        address
        for address in dict.fromkeys(listeners)
        if address.host.lower() == requested.host.lower()
        or (is_loopback(address.host) and is_loopback(requested.host))
    ]


def _listeners(broker: BrokerRegistration, protocol: str) -> list[Address]:
    if protocol == GRPC:
        return [*broker.listeners.values()]
    names = sorted(broker.listeners_of(protocol))
    return [broker.more_addresses[listener_key(protocol, name)] for name in names]


def _parse(text: str, default_port: int | None = None) -> Address:
    if not _PLAIN_ADDRESS.fullmatch(text):
        raise ValueError(f"invalid address {text!r}")
    return Address.parse(text, default_port)
