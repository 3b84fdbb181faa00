"""The records of unfinished operations, such as a seek, on all partitions of a topic.

A record first acts as a lock while a broker checks the partitions. The broker then commits the
operation by storing its `targets`, the position to which it applies in each partition. From then
on, any broker can finish the operation.
"""

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Final

from magnetar.errors import NotFound
from metadata import paths
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.declarations import Key, Sparse
from metadata.layouts import Layout
from metadata.records import RecordCodec
from metadata.store import MetadataStore, child_names
from metadata.subscriptions import SubscriptionRecord

Targets = Mapping[str, int]
"""The positions in one partition to which an operation, such as a seek, applies.

Each value is a message offset, a time or a ledger id. The key is normally "". In a broadcast
subscription each member has its own position, so the key can be a member's name. An empty mapping
means that the partition needs no change.
"""


class OperationKind(StrEnum):
    SUBSCRIBE = "subscribe"
    UNSUBSCRIBE = "unsubscribe"
    SEEK = "seek"
    SKIP = "skip"
    EXPIRE = "expire"
    TRUNCATE = "truncate"
    TERMINATE = "terminate"
    RESIZE = "resize"
    REMOVE_PARTITIONS = "remove_partitions"
    EXPIRE_SUBSCRIPTION = "expire_subscription"


CANCELLED = "cancelled"
"""Replaces the id of an undecided operation, so that its broker cannot commit it."""
UNSUBSCRIBING = (OperationKind.UNSUBSCRIBE, OperationKind.EXPIRE_SUBSCRIPTION)


_CHANGE_PARTITIONS = (OperationKind.RESIZE, OperationKind.REMOVE_PARTITIONS)
"""These share the lock of TERMINATE, so that a terminated topic gets no writable partition."""


@dataclass(frozen=True, slots=True)
class Operation:
    """An operation in progress. `broker_id` and `incarnation` identify the broker that runs it."""

    id: str
    kind: OperationKind
    topic: str
    topic_created_ms: int
    subscription: str
    broker_id: Annotated[str, Key("broker")]
    incarnation: str
    targets: Sparse[tuple[Targets, ...] | None] = None
    """The position to which the operation applies in each partition, such as the destination of a
    seek.

    It is None while the broker is still checking the partitions.
    """
    record: Sparse[SubscriptionRecord | None] = None
    """The subscription that a SUBSCRIBE operation stores."""
    layout: Sparse[Layout | None] = None
    """The layout that RESIZE sets, or under which REMOVE_PARTITIONS was decided."""
    reason: Sparse[str] = ""
    """Why the leader has made a RESIZE. Whoever finishes it records this as an event."""

    @property
    def key(self) -> str:
        """The key under which the operation is stored. It acts as a lock: operations with the same
        key run one after the other.
        """
        if self.subscription:
            return subscription_key(self.topic, self.topic_created_ms, self.subscription)
        kind = OperationKind.TERMINATE if self.kind in _CHANGE_PARTITIONS else self.kind
        return paths.key_of(self.topic, str(self.topic_created_ms), "", kind.value)


def subscription_key(topic: str, topic_created_ms: int, subscription: str) -> str:
    """Return the key of the operations on a subscription."""
    return paths.key_of(topic, str(topic_created_ms), subscription, "")


_OPERATION: Final = RecordCodec("operation", Operation)
encode_operation: Final = _OPERATION.encode
decode_operation: Final = _OPERATION.decode


class OperationRepository:
    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def keys(self) -> list[str]:
        return await child_names(self._store, paths.OPERATIONS)

    async def find(self, key: str) -> Operation | None:
        stored = await self._get(key)
        return None if stored is None else stored[0]

    async def create(self, operation: Operation) -> None:
        """Store a new operation. Raises AlreadyExists while another operation has the same key."""
        await create_settled(
            self._store, paths.operation(operation.key), encode_operation(operation)
        )

    async def replace(self, before: Operation, after: Operation) -> None:
        """Replace the stored operation `before` with the operation `after`.

        Raises NotFound or BadVersion if another broker has changed the stored operation.
        """
        stored = await self._get(before.key)
        if stored is None or stored[0] != before:
            raise NotFound(
                f"another broker took over the {before.kind} operation on {before.topic}"
            )
        await put_settled(
            self._store, paths.operation(before.key), encode_operation(after), stored[1]
        )

    async def delete(self, operation: Operation) -> None:
        """Delete the operation's record. Does nothing if the record is gone or another broker has
        taken over the operation.
        """
        stored = await self._get(operation.key)
        if stored is not None and stored[0] == operation:
            with contextlib.suppress(NotFound):
                await delete_settled(self._store, paths.operation(operation.key), stored[1])

    async def _get(self, key: str) -> tuple[Operation, int] | None:
        try:
            record = await self._store.get(paths.operation(key))
        except NotFound:
            return None
        return decode_operation(record.value), record.version
