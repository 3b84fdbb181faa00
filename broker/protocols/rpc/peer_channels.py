"""Opens gRPC channels to other brokers, with TLS if both sides support it."""

from collections.abc import Callable, Iterable

import grpc

from magnetar.links.trust import trusted_roots
from magnetar.wire.options import CLIENT_OPTIONS
from metadata.brokers import BrokerRegistration, broker_at
from serverlib.runtime.tls import Tls

OpenChannel = Callable[[str], grpc.aio.Channel]
"""A function that opens a channel to the broker with the given registered address."""


def plain_channel(address: str) -> grpc.aio.Channel:
    """Open a channel without TLS."""
    return grpc.aio.insecure_channel(address, options=CLIENT_OPTIONS)


def tls_channels(tls: Tls, brokers: Callable[[], Iterable[BrokerRegistration]]) -> OpenChannel:
    """Return a function that opens a channel to another broker.

    The channel uses TLS if the other broker supports TLS, or if this broker requires TLS.
    """

    def open_channel(address: str) -> grpc.aio.Channel:
        peer = broker_at(brokers(), address)
        encrypted = None if peer is None else peer.tls_address
        if encrypted is None and not tls.required:
            return plain_channel(address)
        loaded = tls.current()
        credentials = grpc.ssl_channel_credentials(
            loaded.trust_certs or trusted_roots(None), *loaded.client_key_and_chain
        )
        return grpc.aio.secure_channel(str(encrypted or address), credentials, CLIENT_OPTIONS)

    return open_channel
