"""The cluster's id, and the key with which its brokers and bookies authenticate each other."""

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from magnetar.errors import AlreadyExists, InvalidFrame, NotFound
from magnetar.runtime.clock import Clock
from metadata import paths
from metadata.cas import create_settled
from metadata.records import RecordReader, encode_record
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRecord, NamespaceRepository, TenantRecord, TenantRepository

CLUSTER_ID_BYTES: Final = 8
CLUSTER_KEY_BYTES: Final = 32
CLUSTER_FORMAT_VERSION: Final = 1
DEFAULT_TENANT: Final = "public"
DEFAULT_NAMESPACE: Final = "default"


@dataclass(frozen=True, slots=True)
class ClusterRecord:
    """The cluster's id and keys.

    The keys are secret: never log or show them. `next_key` and `previous_key` are empty except
    during a rotation.
    """

    cluster_id: str
    cluster_key: bytes = field(repr=False)
    created_ms: int
    format_version: int = CLUSTER_FORMAT_VERSION
    next_key: bytes = field(default=b"", repr=False)
    previous_key: bytes = field(default=b"", repr=False)
    unknown_fields: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)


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


def encode_cluster(record: ClusterRecord) -> bytes:
    rotating = {"next_key": record.next_key, "previous_key": record.previous_key}
    return encode_record(
        {
            "cluster_id": record.cluster_id,
            "cluster_key": record.cluster_key.hex(),
            "created_ms": record.created_ms,
            "format_version": record.format_version,
            **{name: key.hex() for name, key in rotating.items() if key},
        },
        record.unknown_fields,
    )


def decode_cluster(value: bytes) -> ClusterRecord:
    """Decode the cluster's record.

    Raises InvalidFrame if it is malformed, and NotSupported if its format is newer.
    """
    reader = RecordReader("cluster", value)
    next_key, previous_key = reader.text("next_key", ""), reader.text("previous_key", "")
    return ClusterRecord(
        cluster_id=reader.text("cluster_id"),
        cluster_key=_key(reader.text("cluster_key")),
        created_ms=reader.number("created_ms"),
        format_version=reader.number("format_version"),
        next_key=_key(next_key) if next_key else b"",
        previous_key=_key(previous_key) if previous_key else b"",
        unknown_fields=reader.rest(),
    )


def _key(text: str) -> bytes:
    try:
        key = bytes.fromhex(text)
    except ValueError:
        raise InvalidFrame("the stored cluster key is not hexadecimal") from None
    if len(key) < CLUSTER_KEY_BYTES:
        raise InvalidFrame("the stored cluster key is too short")
    return key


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
