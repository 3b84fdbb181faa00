"""Transaction ids and recall handles, which tell any broker where a scheduled message is.

The checksum also covers the cluster and the topic, because scheduled ids repeat in others.
"""

from __future__ import annotations

from base64 import b64decode, urlsafe_b64encode
from contextlib import suppress
from typing import Final

from crc32c import crc32c

from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument
from magnetar.scheduled_id import ScheduledId
from magnetar.topic import TopicName

_ID_BYTES: Final = len(ScheduledId(0, 0, 0, 0).serialize())
_CHECKSUM_BYTES: Final = 4


class Handles:
    def __init__(self, cluster_id: str, topic: TopicName) -> None:
        self._topic = topic
        self._seed = crc32c(f"{cluster_id}\0{topic.full}\0".encode())

    def encode(self, scheduled_id: ScheduledId, message_id: str) -> str:
        body = scheduled_id.serialize() + message_id.encode()
        return urlsafe_b64encode(body + self._checksum(body)).decode().rstrip("=")

    def decode(self, handle: str) -> tuple[ScheduledId, str]:
        """Return the scheduled id and the client's message id. Raises InvalidArgument."""
        with suppress(ValueError, InvalidArgument):
            data = b64decode(handle + "=" * (-len(handle) % 4), b"-_", validate=True)
            body = data[:-_CHECKSUM_BYTES]
            if data[-_CHECKSUM_BYTES:] == self._checksum(body):
                return ScheduledId.deserialize(body[:_ID_BYTES]), body[_ID_BYTES:].decode()
        raise InvalidArgument(
            f"{quoted(handle)} names no message of {self._topic.full} in this cluster; use the"
            " transaction id or recall handle of the send receipt"
        )

    def _checksum(self, body: bytes) -> bytes:
        return crc32c(body, self._seed).to_bytes(_CHECKSUM_BYTES)
