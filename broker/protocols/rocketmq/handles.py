"""Transaction ids and recall handles, which tell any broker where a scheduled message is.

The checksum also covers the cluster and the topic, because scheduled ids repeat in others.
"""

from contextlib import suppress
from typing import Final

from broker.api.checksummed_text import ChecksummedText
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument
from magnetar.scheduled_id import ScheduledId
from magnetar.topic import TopicName

_ID_BYTES: Final = len(ScheduledId(0, 0, 0, 0).serialize())


class Handles:
    """Encodes and decodes the handles of one topic's scheduled messages."""

    def __init__(self, cluster_id: str, topic: TopicName) -> None:
        self._topic = topic
        self._text = ChecksummedText(cluster_id, topic.full)

    def encode(self, scheduled_id: ScheduledId, message_id: str) -> str:
        body = scheduled_id.serialize() + message_id.encode()
        return self._text.encode(body)

    def decode(self, handle: str) -> tuple[ScheduledId, str]:
        """Return the scheduled id and the client's message id. Raises InvalidArgument."""
        with suppress(ValueError, InvalidArgument):
            body = self._text.decode(handle)
            return ScheduledId.deserialize(body[:_ID_BYTES]), body[_ID_BYTES:].decode()
        raise InvalidArgument(
            f"{quoted(handle)} names no message of {self._topic.full} in this cluster; use the"
            " transaction id or recall handle of the send receipt"
        )
