"""Stores this cluster's name, and registers the peer clusters for geo-replication."""

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from magnetar.admin.values import ClusterInfo
from magnetar.authentication import AuthenticationToken
from magnetar.cluster_names import cluster_names
from magnetar.errors import InvalidArgument, ResourceExists, ResourceInUse, ResourceNotFound
from magnetar.links.service_url import ServiceUrl
from metadata.peers import PEER_FIELDS, Peer, PeerRepository, PeersRecord
from metadata.store import MetadataStore
from tenants.administration import change_in_order

MAX_PEERS: Final = 16
MAX_FIELD_BYTES: Final = 8_192
"""The maximum size of one field of a peer cluster.

This limit and `MAX_PEERS` together keep the record of peers below ZooKeeper's limit of 1 MB.
"""
_ADMIN_URL: Final = re.compile(r"(https?://[^@\s]+)?", re.IGNORECASE)


class ClusterAdministration:
    """Implements the admin API for naming this cluster and registering peer clusters.

    The SDK calls it through `magnetar.admin.clusters.Clusters`. Each `fields` argument maps field
    names of `Peer` to new values.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._peers = PeerRepository(store)

    async def list(self) -> tuple[ClusterInfo, ...]:
        """Return this cluster, followed by its peers sorted by name."""
        record, _ = await self._peers.get()
        return ClusterInfo(record.own_name, local=True), *(
            ClusterInfo(name, False, peer.service_url, peer.admin_url, bool(peer.token))
            for name, peer in sorted(record.peers.items())
        )

    async def rename(self, name: str) -> None:
        def renamed(record: PeersRecord) -> PeersRecord:
            if record.name_fixed and name != record.own_name:
                raise ResourceInUse(
                    f"cannot rename cluster {record.own_name}: the name is fixed once a peer has"
                    " been registered, because replicated messages carry the name of their origin"
                    " cluster"
                )
            return replace(record, own_name=name)

        cluster_names([name])
        await self._change(renamed)

    async def create(self, name: str, fields: Mapping[str, str]) -> None:
        def created(record: PeersRecord) -> PeersRecord:
            if name == record.own_name:
                raise ResourceExists(
                    f"cannot register the peer: {name} is the name of this cluster; give each"
                    " cluster a name of its own with `magnetar admin clusters rename`"
                )
            if name in record.peers:
                raise ResourceExists(f"cluster {name} is already registered; update it instead")
            if len(record.peers) >= MAX_PEERS:
                raise InvalidArgument(f"limit of peers reached ({MAX_PEERS}); delete one first")
            peers = {**record.peers, name: _changed(Peer(), fields)}
            return replace(record, peers=peers, name_fixed=True)

        cluster_names([name])
        await self._change(created)

    async def update(self, name: str, fields: Mapping[str, str]) -> None:
        await self._change(
            lambda record: replace(
                record, peers={**record.peers, name: _changed(peer_of(record, name), fields)}
            )
        )

    async def delete(self, name: str) -> None:
        def deleted(record: PeersRecord) -> PeersRecord:
            peer_of(record, name)
            return replace(
                record, peers={other: one for other, one in record.peers.items() if other != name}
            )

        await self._change(deleted)

    async def _change(self, changed: Callable[[PeersRecord], PeersRecord]) -> None:
        async def attempt() -> None:
            record, version = await self._peers.get()
            await self._peers.put(changed(record), version)

        await change_in_order(self._store, attempt, "the list of clusters")


def peer_of(record: PeersRecord, name: str) -> Peer:
    """Return the peer with this name. Raises ResourceNotFound."""
    if name not in record.peers:
        raise ResourceNotFound(
            f"cluster {record.own_name} has no peer {name} (its peers:"
            f" {', '.join(sorted(record.peers)) or 'none'}); register {name} in cluster"
            f" {record.own_name} with `magnetar admin clusters create`"
        )
    return record.peers[name]


def _changed(before: Peer, fields: Mapping[str, Any]) -> Peer:
    for name, value in fields.items():
        if name not in PEER_FIELDS or len(value.encode()) > MAX_FIELD_BYTES:
            raise InvalidArgument(
                f"invalid peer field {name}: it is unknown or longer than {MAX_FIELD_BYTES:,}"
                f" bytes; the fields of a peer are {', '.join(PEER_FIELDS)}"
            )
    peer = replace(before, **{name: value.strip() for name, value in fields.items()})
    url = ServiceUrl.parse(peer.service_url)
    if url.other_sites:
        raise InvalidArgument(
            "invalid service URL: a peer's URL must name one site (cluster), not several; to list"
            " several brokers of that cluster, separate them with commas"
        )
    if not _ADMIN_URL.fullmatch(peer.admin_url):
        raise InvalidArgument("invalid admin URL: expected http(s)://host:port, without a password")
    if (peer.tls_trust_certs or peer.tls_certificate) and not url.tls:
        raise InvalidArgument("TLS files need a service URL that begins with magnetar+tls://")
    if peer.tls_key and not peer.tls_certificate:
        raise InvalidArgument("a TLS key was given without a TLS certificate; give both")
    if peer.token:
        AuthenticationToken(lambda: peer.token).token()  # a str could name a `file:` to read
    return peer
