"""Ack ids, which tell any broker how to settle a delivery.

An ack id holds the message's position and append time, the subscription's seek epoch, and the
holder of the lease. Its checksum also covers the cluster, the topic and the
subscription. Ledger ids repeat in other clusters and after a restore, so a position alone could
acknowledge another message.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple

from broker.api.checksummed_text import ChecksummedText
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument
from magnetar.message import ReceivedEntry, delivered_id
from magnetar.message_id import MessageId, new_message_id, stored_id
from magnetar.topic import TopicName

_VERSION: Final = 1
_POSITION: Final = struct.Struct(">BiqqiQqI")
_HOLDER_START: Final = _POSITION.size - 4
"""The place of the lease id, which the consumer name follows."""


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

    def decode(self, ack_ids: Iterable[str]) -> dict[tuple[int, LeaseHolder], list[MessageId]]:
        """Return the message ids by partition and lease holder. Raises InvalidArgument."""
        groups: dict[tuple[int, bytes], list[MessageId]] = {}
        holders: dict[tuple[int, LeaseHolder], list[MessageId]] = {}
        for ack_id in ack_ids:
            try:
                body = self._text.decode(ack_id)
                version, partition, ledger, entry, index, epoch, appended_ms, lease_id = (
                    _POSITION.unpack_from(body)
                )
                if version != _VERSION:
                    raise ValueError("unknown version")
                message_id = stored_id(new_message_id(partition, ledger, entry, index))
                if (group := groups.get(key := (partition, body[_HOLDER_START:]))) is None:
                    holder = LeaseHolder(body[_POSITION.size :].decode(), lease_id)
                    group = groups[key] = holders[partition, holder] = []
            except ValueError, struct.error:
                raise InvalidArgument(
                    f"{quoted(ack_id)} is not an ack id of this topic and subscription in this"
                    " cluster; send the ack id of a received message, not its message id"
                ) from None
            group.append(delivered_id(message_id, epoch, appended_ms))
        return holders
