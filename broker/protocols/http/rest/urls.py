"""Builds the service URLs of brokers.

There is one URL per scheme, and it lists every broker that serves the scheme. The URL is empty if
no broker does.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from magnetar.runtime.network import Address
from metadata.brokers import BrokerRegistration


class Urls(NamedTuple):
    grpc: str
    grpc_tls: str
    http: str
    https: str


def urls_of(brokers: Collection[BrokerRegistration], listener: str = "") -> Urls:
    def through_listener(broker: BrokerRegistration, address: Address | None) -> Address | None:
        return address and broker.listeners.get(listener, address)

    return Urls(
        _url("magnetar", (through_listener(one, one.plain_address) for one in brokers)),
        _url("magnetar+tls", (through_listener(one, one.tls_address) for one in brokers)),
        _url("http", (one.admin_address for one in brokers if one.plain_address)),
        _url("https", (one.admin_address for one in brokers if one.tls_address)),
    )


def _url(scheme: str, addresses: Iterable[Address | None]) -> str:
    listed = ",".join(str(address) for address in addresses if address)
    return listed and f"{scheme}://{listed}"
