"""Ack ids, which tell any broker how to settle a delivery.

An ack id holds the message's position and append time, the subscription's seek epoch, and the
holder of the lease. Its checksum also covers the cluster, the topic and the
subscription. Ledger ids repeat in other clusters and after a restore, so a position alone could
acknowledge another message.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from broker.api.checksummed_text import ChecksummedText
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument
from magnetar.message import appended_ms_of, delivered_id, epoch_of
from magnetar.message_id import MessageId, stored_id
from magnetar.topic import TopicName

_VERSION: Final = 1
_POSITION: Final = struct.Struct(">BiqqiQqI")


class LeaseHolder(NamedTuple):
    """The holder of a lease: one receive request, since callers share consumer names."""

    consumer_name: str
    lease_id: int


class AckIds:
    """Encodes and decodes the ack ids of one subscription."""

    def __init__(self, cluster_id: str, topic: TopicName, subscription: str) -> None:
        self._text = ChecksummedText(cluster_id, topic.base.full, subscription)

    def encode(self, holder: LeaseHolder, message_id: MessageId) -> str:
        """Return the ack id of a message that is leased to `holder`."""
        body = _POSITION.pack(
            _VERSION,
            message_id.partition,
            message_id.ledger_id,
            message_id.entry_id,
            message_id.batch_index,
            epoch_of(message_id) or 0,
            appended_ms_of(message_id),
            holder.lease_id,
        )
        body += holder.consumer_name.encode()
        return self._text.encode(body)

    def decode(self, ack_id: str) -> tuple[LeaseHolder, MessageId]:
        """Return the holder of the lease and the message id. Raises InvalidArgument."""
        try:
            body = self._text.decode(ack_id)
            version, *position, epoch, appended_ms, lease_id = _POSITION.unpack_from(body)
            if version == _VERSION:
                message_id = delivered_id(stored_id(MessageId(*position)), epoch, appended_ms)
                return LeaseHolder(body[_POSITION.size :].decode(), lease_id), message_id
        except ValueError, struct.error:
            pass
        raise InvalidArgument(
            f"{quoted(ack_id)} is not an ack id of this topic and subscription in this cluster;"
            " send the ack id of a received message, not its message id"
        )
