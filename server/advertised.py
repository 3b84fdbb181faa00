"""Derives a process's advertised address from its command-line options."""

import ipaddress
import logging
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from magnetar.errors import InvalidArgument
from magnetar.runtime.network import Address, bare_host, is_loopback
from magnetar.wire.listener_name import parse_listener_name
from metadata.brokers import KAFKA, PULSAR
from server.interfaces import own_host

MAX_PORT: Final = 65_535

_log = logging.getLogger(__name__)


def listening_host(text: str) -> str:
    """Convert `--host` to the form that sockets accept. Raises InvalidArgument if it is invalid."""
    try:
        return bare_host(text.strip())
    except ValueError as error:
        raise InvalidArgument(f"--host: {error}") from None


def advertised_address(
    host: str, advertised: str, own: Callable[..., str] = own_host
) -> Address | None:
    """Return the address to advertise, given `--host` and `--advertised`.

    A result of None tells the caller to advertise the listening address. Port 0 in the result
    stands for the listening port. Clients cannot connect to a wildcard host such as 0.0.0.0, so a
    wildcard is replaced by an address of this machine. Raises InvalidArgument if `--advertised` is
    invalid.
    """
    try:
        address = Address.parse(advertised, default_port=0) if advertised else Address(host, 0)
    except ValueError as error:
        raise InvalidArgument(f"--advertised: {error}") from None
    if not _is_wildcard(address.host):
        return address if advertised else None
    replaced = Address(own(ipv6=":" in address.host), address.port)
    _log.info(
        "clients cannot connect to the wildcard address %s, so %s is advertised; set --advertised"
        " to use another address",
        address.host,
        replaced.host,
    )
    return replaced


def named_listeners(options: Iterable[str], flag: str = "--listener") -> dict[str, Address]:
    """Parse the `--listener` options into addresses by listener name.

    Each option may be a comma-separated list. Raises InvalidArgument for an invalid listener.
    """
    listeners: dict[str, Address] = {}
    for text in filter(str.strip, ",".join(options).split(",")):
        try:
            name, address = _listener(text)
            if listeners.setdefault(name, address) != address:
                raise ValueError(
                    f"the listener {name} already has the address {listeners[name]}; use another"
                    " name"
                )
        except (ValueError, InvalidArgument) as error:
            raise InvalidArgument(f"{flag} {text.strip()}: {error}") from None
    return listeners


class ProtocolListeners(NamedTuple):
    """The listeners of Pulsar's and Kafka's clients, as in `BrokerSettings`."""

    pulsar: dict[str, Address]
    kafka: dict[str, Address]
    ports: dict[int, tuple[str, str]]


def protocol_listeners(pulsar: Iterable[str], kafka: Iterable[str]) -> ProtocolListeners:
    """Parse `--pulsar-listener` and `--kafka-listener`, which may end in `@LOCAL_PORT`.

    Kafka's clients cannot name a listener, so each needs a port, by default the advertised one.
    Raises InvalidArgument for an invalid listener.
    """
    found = ProtocolListeners({}, {}, {})
    for protocol, options, listeners in (PULSAR, pulsar, found.pulsar), (KAFKA, kafka, found.kafka):
        flag = f"--{protocol}-listener"
        parts = [one.strip().partition("@") for one in ",".join(options).split(",") if one.strip()]
        listeners.update(named_listeners((text for text, _, _ in parts), flag))
        for text, at, local in parts:
            if not text or (at and not (local.isdecimal() and 0 < int(local) <= MAX_PORT)):
                raise InvalidArgument(
                    f"{flag} {text}@{local}: expected NAME=HOST:PORT@LOCAL_PORT, with a local port"
                    f" from 1 to {MAX_PORT}"
                )
            name, address = _listener(text)
            if at or protocol == KAFKA:
                port = int(local) if at else address.port
                if found.ports.setdefault(port, (protocol, name)) != (protocol, name):
                    raise InvalidArgument(
                        f"{flag} {text}: another listener opens port {port}; add @LOCAL_PORT with"
                        " a free port"
                    )
    return found


def _listener(text: str) -> tuple[str, Address]:
    name, equals, rest = text.partition("=")
    if not equals:
        raise ValueError("expected NAME=HOST:PORT, such as external=broker1.example.com:6650")
    address = Address.parse(rest)
    if _is_wildcard(address.host) or not address.port:
        raise ValueError(
            "a wildcard host or port 0 cannot be advertised; give the address that clients connect"
            " to"
        )
    return parse_listener_name(name), address


def _is_wildcard(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def warn_if_loopback(address: Address, metadata_url: str) -> None:
    """Log a warning if the advertised address is a loopback address although the metadata store is
    on another machine.
    """
    if not is_loopback(address.host):
        return
    servers = metadata_url.partition("://")[2].partition("/")[0].split(",")
    if not all(is_loopback(Address.parse(server, default_port=0).host) for server in servers):
        _log.warning(
            "the advertised address %s is reachable only from this machine; for a cluster of"
            " several machines, set --host to 0.0.0.0 or to an external address",
            address,
        )
