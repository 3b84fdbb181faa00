"""Connections to other clusters.

A connection uses only the addresses and credentials that are registered for that cluster.
"""

import asyncio
from dataclasses import replace
from random import Random

from broker.peers.directory import CALL_S, PeerDirectory
from magnetar.admin.admin import Admin
from magnetar.admin.any_broker import AnyBroker
from magnetar.authentication import AuthenticationToken
from magnetar.links.connection import Connections
from magnetar.links.connection_settings import ConnectionSettings
from magnetar.links.service_url import ServiceUrl
from magnetar.links.trust import ClientTls
from magnetar.runtime.clock import Clock
from metadata.peers import Peer
from serverlib.runtime.tls import TlsSettings
from tenants.clusters import peer_of


class PeerLinks:
    """Keeps the connections to each peer cluster.

    The `tls` settings are used for peers that have no TLS files of their own.
    """

    def __init__(
        self, directory: PeerDirectory, clock: Clock, random: Random, tls: TlsSettings
    ) -> None:
        self._directory = directory
        self._clock = clock
        self._random = random
        self._tls = tls
        self._open: dict[str, tuple[Peer, Connections]] = {}
        self._closing: set[asyncio.Task[None]] = set()
        directory.on_change(self._close_outdated)

    @property
    def own_name(self) -> str:
        return self._directory.own_name

    def connections(self, name: str) -> Connections:
        """Return the connections to a peer.

        Raises ResourceNotFound for an unknown peer. The connections are closed when the peer is
        changed or deleted, so call this again for each attempt.
        """
        peer = peer_of(self._directory.record, name)
        if name not in self._open:
            self._open[name] = peer, self._connect(name, peer)
        return self._open[name][1]

    def failure_since(self, name: str, time_s: float) -> str:
        return self._open[name][1].retries.failure_since(time_s) if name in self._open else ""

    def admin(self, name: str) -> Admin:
        """Return an admin client for a peer. Raises ResourceNotFound for an unknown peer."""
        return Admin(self.transport(name))

    def transport(self, name: str) -> AnyBroker:
        """Return a transport to any broker of a peer. Raises ResourceNotFound for an unknown
        peer.
        """
        return AnyBroker(self.connections(name))

    def bulk_transport(self, name: str) -> AnyBroker:
        """Return a `transport` for calls that may need more than `CALL_S` on a slow link."""
        return AnyBroker(self.connections(name), is_bulk=True)

    async def close(self) -> None:
        await asyncio.gather(*self._closing, *(one.close() for _, one in self._open.values()))

    def _connect(self, name: str, peer: Peer) -> Connections:
        own = self._tls
        pair = (peer.tls_certificate, peer.tls_key) if peer.tls_certificate else own.client_pair

        def token() -> str:
            return self._directory.record.peers.get(name, peer).token

        settings = ConnectionSettings(
            CALL_S,
            tls=ClientTls(peer.tls_trust_certs or own.trust_certs, *pair),
            authentication=AuthenticationToken(token) if peer.token else None,
            only_listed=True,
        )
        return Connections(ServiceUrl.parse(peer.service_url), settings, self._clock, self._random)

    def _close_outdated(self) -> None:
        for name, (peer, connections) in [*self._open.items()]:
            now = self._directory.record.peers.get(name)
            if now is not None and now.token and peer.token:  # a new token needs no new connection
                now = replace(now, token=peer.token)
            if now != peer:
                del self._open[name]
                task = asyncio.get_running_loop().create_task(connections.close())
                self._closing.add(task)
                task.add_done_callback(self._closing.discard)
