"""Ack ids, which tell any broker how to settle a delivery.

An ack id holds the message's position and append time, the subscription's seek epoch, and the
holder of the lease. Its checksum also covers the cluster, the topic and the
subscription. Ledger ids repeat in other clusters and after a restore, so a position alone could
acknowledge another message.
"""

import struct
from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple

from broker.api.checksummed_text import ChecksummedText
from magnetar.abridge import quoted
from magnetar.entry.layout import MAX_MESSAGES_A_BATCH
from magnetar.errors import InvalidArgument
from magnetar.message import ReceivedEntry
from magnetar.receiving.acknowledgements import position_of
from magnetar.receiving.pull_log import Settled
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb

_VERSION: Final = 1
_POSITION: Final = struct.Struct(">BiqqiQqI")
_INDEX: Final = slice(struct.calcsize(">Biqq"), struct.calcsize(">Biqqi"))
"""The batch index, in which alone the ack ids of one entry and lease differ."""


class LeaseHolder(NamedTuple):
    """The holder of a lease: one receive request, since callers share consumer names."""

    consumer_name: str
    lease_id: int


class AckIds:
    """Encodes and decodes the ack ids of one subscription."""

    def __init__(self, cluster_id: str, topic: TopicName, subscription: str) -> None:
        self._text = ChecksummedText(cluster_id, topic.base.full, subscription)

    def encode(self, holder: LeaseHolder, entry: ReceivedEntry) -> list[str]:
        """Return the ack ids of an entry's messages, which are leased to `holder`."""
        pack = partial(_POSITION.pack, _VERSION, entry.partition, entry.ledger_id, entry.entry_id)
        name, encode = holder.consumer_name.encode(), self._text.encode
        epoch, appended_ms, lease_id = entry.epoch, entry.appended_ms, holder.lease_id
        return [encode(pack(index, epoch, appended_ms, lease_id) + name) for index in entry.indexes]

    def decode(self, ack_ids: Iterable[str]) -> dict[tuple[int, LeaseHolder], Settled]:
        """Return the positions by partition and lease holder. Raises InvalidArgument."""
        entries: dict[bytes, tuple[str, bytes, list[int]]] = {}
        found: dict[tuple[int, LeaseHolder], Settled] = {}
        decode = self._text.decode
        try:
            for ack_id in ack_ids:
                body = decode(ack_id)
                shared = body[: _INDEX.start] + body[_INDEX.stop :]
                if shared not in entries:
                    entries[shared] = ack_id, body, []
                entries[shared][2].append(index := int.from_bytes(body[_INDEX]))
                if index >= MAX_MESSAGES_A_BATCH:
                    raise ValueError("no batch is that large")
            for first, body, indexes in entries.values():
                ack_id = first
                partition, holder, position = _parsed(body, indexes)
                found.setdefault((partition, holder), []).append(position)
        except ValueError, struct.error:
            raise InvalidArgument(
                f"{quoted(ack_id)} is not an ack id of this topic and subscription in this cluster;"
                " send the ack id of a received message, not its message id"
            ) from None
        return found


def _parsed(body: bytes, indexes: Iterable[int]) -> tuple[int, LeaseHolder, pb.Position]:
    version, partition, ledger, entry, _, epoch, appended_ms, lease_id = _POSITION.unpack_from(body)
    if version != _VERSION or min(ledger, entry, appended_ms) < 0:
        raise ValueError("invalid fields")
    position = position_of((ledger, entry), sum(1 << index for index in {*indexes}), epoch)
    position.append_time_ms = appended_ms
    return partition, LeaseHolder(body[_POSITION.size :].decode(), lease_id), position
