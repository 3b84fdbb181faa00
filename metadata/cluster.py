"""The cluster's id, and the key with which its brokers and bookies authenticate each other."""

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Annotated, Final

from magnetar.errors import AlreadyExists, InvalidFrame, NotFound
from magnetar.runtime.clock import Clock
from metadata import paths
from metadata.cas import create_settled
from metadata.declarations import Converted, NonEmpty, Sparse, UnknownFields
from metadata.records import RecordCodec
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRecord, NamespaceRepository, TenantRecord, TenantRepository

CLUSTER_ID_BYTES: Final = 8
CLUSTER_KEY_BYTES: Final = 32
CLUSTER_FORMAT_VERSION: Final = 1
DEFAULT_TENANT: Final = "public"
DEFAULT_NAMESPACE: Final = "default"


def _parse_key(text: str) -> bytes:
    try:
        key = bytes.fromhex(text)
    except ValueError:
        raise InvalidFrame("the stored cluster key is not hexadecimal") from None
    if text and len(key) < CLUSTER_KEY_BYTES:
        raise InvalidFrame("the stored cluster key is too short")
    return key


type _Key = Annotated[bytes, Converted(str, write=bytes.hex, read=_parse_key)]


@dataclass(frozen=True, slots=True)
class ClusterRecord:
    """The cluster's id and keys.

    The keys are secret: never log or show them. `next_key` and `previous_key` are empty except
    during a rotation.
    """

    cluster_id: str
    cluster_key: NonEmpty[_Key] = field(repr=False)
    created_ms: int
    format_version: int = CLUSTER_FORMAT_VERSION
    next_key: Sparse[_Key] = field(default=b"", repr=False)
    previous_key: Sparse[_Key] = field(default=b"", repr=False)
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)


class ClusterKeys:
    """The cluster keys of a running process.

    The process authenticates with the key `current`. It accepts any key in `accepted` from other
    processes. Do not cache these attributes, because a key rotation changes them.
    """

    def __init__(self, *accepted: bytes) -> None:
        self.accepted = accepted

    @property
    def current(self) -> bytes:
        return self.accepted[0]

    def update(self, record: ClusterRecord) -> None:
        self.accepted = (record.cluster_key, *filter(None, (record.next_key, record.previous_key)))


_CLUSTER: Final = RecordCodec("cluster", ClusterRecord)
encode_cluster: Final = _CLUSTER.encode
decode_cluster: Final = _CLUSTER.decode


async def initialize_cluster(
    store: MetadataStore, *, random_bytes: Callable[[int], bytes], clock: Clock
) -> ClusterRecord:
    """Create the cluster's record and the namespace public/default if they are missing.

    Returns the stored cluster record. Concurrent callers all get the same record.
    """
    fresh = ClusterRecord(
        random_bytes(CLUSTER_ID_BYTES).hex(), random_bytes(CLUSTER_KEY_BYTES), clock.wall_ms()
    )
    with contextlib.suppress(AlreadyExists):
        await create_settled(store, paths.CLUSTER, encode_cluster(fresh))
    with contextlib.suppress(AlreadyExists):
        await TenantRepository(store).create(TenantRecord(DEFAULT_TENANT))
    with contextlib.suppress(AlreadyExists):
        namespace = NamespaceRecord(DEFAULT_TENANT, DEFAULT_NAMESPACE)
        await NamespaceRepository(store).create(namespace)
    return await read_cluster(store)


async def read_cluster(store: MetadataStore) -> ClusterRecord:
    """Return the cluster's record. Raises NotFound if the cluster is not initialized."""
    try:
        record = await store.get(paths.CLUSTER)
    except NotFound:
        raise NotFound(
            "the metadata has no cluster yet; run `magnetar cluster init` first"
        ) from None
    return decode_cluster(record.value)
