"""The ids of delayed messages."""

import struct
from dataclasses import dataclass
from typing import override

from magnetar.errors import InvalidArgument
from magnetar.message_id import MessageId

_FORMAT = struct.Struct(">Biqqi")
_VERSION = 1
_PREFIX = "scheduled:"


@dataclass(frozen=True, order=True, slots=True)
class ScheduledId:
    """The permanent id of a delayed message, for `Producer.cancel` and `Producer.reschedule`.

    This id is not a position in the topic. When the message is delivered, it gets a `MessageId` and
    keeps this id as `Message.scheduled_id`.

    Sending a message again with its sequence id returns the id of the original, or else an id that
    is `taken_for_repeat`.

    Attributes:
        partition: The partition's index, or -1 if the topic is not partitioned.
        ledger_id: The ledger in which the message was first stored.
        entry_id: The entry (batch) in that ledger.
        batch_index: The message's index in that batch.
    """

    partition: int
    ledger_id: int
    entry_id: int
    batch_index: int

    @property
    def taken_for_repeat(self) -> bool:
        """Whether the broker has dropped the message for its sequence id, without comparing it.

        The broker no longer has the original, or has forgotten its position. The `entry_id` is -1.
        """
        return self.ledger_id == 0 and self.entry_id == -1

    def serialize(self) -> bytes:
        """Return the id as bytes, which every later version can read with `deserialize`."""
        return _FORMAT.pack(
            _VERSION, self.partition, self.ledger_id, self.entry_id, self.batch_index
        )

    @classmethod
    def deserialize(cls, data: bytes) -> ScheduledId:
        """Restore an id from bytes.

        Args:
            data: The result of `serialize`.

        Returns:
            The scheduled id.

        Raises:
            InvalidArgument: The data is not a serialized scheduled id.
        """
        if len(data) != _FORMAT.size or data[0] != _VERSION:
            raise InvalidArgument("the data is not a serialized scheduled id")
        return cls(*_FORMAT.unpack(data)[1:])

    @override
    def __str__(self) -> str:
        return f"{_PREFIX}{self.ledger_id}:{self.entry_id}:{self.partition}:{self.batch_index}"

    @classmethod
    def parse(cls, text: str) -> ScheduledId:
        """Restore an id from its string form.

        Args:
            text: The result of `str(scheduled_id)`.

        Returns:
            The scheduled id.

        Raises:
            InvalidArgument: The text is not of the form `scheduled:LEDGER:ENTRY:PARTITION:INDEX`.
        """
        parts = text.removeprefix(_PREFIX).split(":")
        try:
            ledger_id, entry_id, partition, index = map(int, parts)
            found = cls(partition, ledger_id, entry_id, index)
            found.serialize()
        except ValueError, struct.error:
            raise InvalidArgument(
                f"invalid scheduled id {text!r}; expected {_PREFIX}LEDGER:ENTRY:PARTITION:INDEX"
            ) from None
        return found


def parse_any_id(text: str) -> MessageId | ScheduledId:
    """Parse the id of a message or of a delayed message. Raises InvalidArgument."""
    text = text.strip()
    return ScheduledId.parse(text) if text.startswith(_PREFIX) else MessageId.parse(text)
