"""Stores this cluster's name and its peer clusters in a single record, so that one watch sees every
change.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from magnetar.cluster_names import DEFAULT_CLUSTER
from magnetar.errors import NotFound
from metadata import paths
from metadata.cas import create_settled, put_settled
from metadata.declarations import UnknownFields
from metadata.records import RecordCodec
from metadata.store import Cancel, MetadataStore

PEER_FIELDS: Final = (
    "service_url",
    "admin_url",
    "tls_trust_certs",
    "tls_certificate",
    "tls_key",
    "token",
)


@dataclass(frozen=True, slots=True)
class Peer:
    """The addresses and credentials for reaching another cluster.

    The `tls_` fields name files on each broker. The token is secret: never log or show it.
    """

    service_url: str = ""
    admin_url: str = ""
    tls_trust_certs: str = ""
    tls_certificate: str = ""
    tls_key: str = ""
    token: str = field(default="", repr=False)
    unknown: UnknownFields = field(default_factory=dict, repr=False)


@dataclass(frozen=True, slots=True)
class PeersRecord:
    """This cluster's name and its peer clusters.

    `name_fixed` is set when the first peer is added, and forbids renaming this cluster. Replicated
    entries store the name of the cluster that they came from, so that name must not change.
    """

    own_name: str = DEFAULT_CLUSTER
    name_fixed: bool = False
    peers: Mapping[str, Peer] = field(default_factory=dict)
    unknown: UnknownFields = field(default_factory=dict, repr=False)


_PEERS: Final = RecordCodec("peers", PeersRecord)
encode_peers: Final = _PEERS.encode
decode_peers: Final = _PEERS.decode


class PeerRepository:
    """Stores the record of peer clusters. The record's version is None until the first write."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def get(self) -> tuple[PeersRecord, int | None]:
        try:
            stored = await self._store.get(paths.PEERS)
        except NotFound:
            return PeersRecord(), None
        return decode_peers(stored.value), stored.version

    async def put(self, record: PeersRecord, version: int | None) -> None:
        """Store the record of peer clusters.

        `version` is the version to replace, or None to create the record. Raises AlreadyExists or
        BadVersion.
        """
        if version is None:
            await create_settled(self._store, paths.PEERS, encode_peers(record))
        else:
            await put_settled(self._store, paths.PEERS, encode_peers(record), version)

    def watch(self, callback: Callable[[], None]) -> Cancel:
        return self._store.watch(paths.PEERS, callback)
