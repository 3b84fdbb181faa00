"""Message ids: partition, ledger, entry and batch index."""

import re
import struct
from dataclasses import dataclass, fields
from typing import ClassVar, override

from magnetar.abridge import quoted
from magnetar.entry.layout import MAX_MESSAGES_A_BATCH
from magnetar.errors import InvalidArgument

_FORMAT = struct.Struct(">Biqqi")
_VERSION = 1


class _FromCluster:
    """Hidden attributes of a received message's id, which do not affect comparisons.

    `_cluster` identifies the cluster that delivered the message. `_epoch` is the consumer's epoch
    at delivery, which changes with each seek. `_appended_ms` is when its entry was stored.
    """

    __slots__ = ("_appended_ms", "_cluster", "_epoch")


@dataclass(frozen=True, order=True, slots=True)
class MessageId(_FromCluster):
    """The position of a message in a topic. Ids of the same partition are totally ordered.

    Sending a message again with its sequence id returns the id of the original, or else an id that
    is `taken_for_repeat`.

    Attributes:
        partition: The partition's index, or -1 if the topic is not partitioned.
        ledger_id: The ledger that stores the message.
        entry_id: The entry (batch) in that ledger.
        batch_index: The message's index in that batch, or -1 for the whole batch.
    """

    partition: int
    ledger_id: int
    entry_id: int
    batch_index: int

    earliest: ClassVar[MessageId]
    """The position before the first message of any topic."""
    latest: ClassVar[MessageId]
    """The position after the last message of any topic."""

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
    def deserialize(cls, data: bytes) -> MessageId:
        """Restore an id from bytes.

        Args:
            data: The result of `serialize`.

        Returns:
            The message id.

        Raises:
            InvalidArgument: The data is not a serialized message id.
        """
        if len(data) != _FORMAT.size or data[0] != _VERSION:
            raise InvalidArgument("the data is not a serialized message id")
        return cls(*_FORMAT.unpack(data)[1:])

    @override
    def __str__(self) -> str:
        return f"{self.ledger_id}:{self.entry_id}:{self.partition}:{self.batch_index}"

    @classmethod
    def parse(cls, text: str) -> MessageId:
        """Restore an id from its string form.

        Args:
            text: The result of `str(message_id)`, or `LEDGER:ENTRY` for a whole batch in a topic
                without partitions.

        Returns:
            The message id.

        Raises:
            InvalidArgument: The text is not a message id.
        """
        try:
            numbers = [int(part) for part in text.split(":")]
            partition, index = numbers[2:] or (-1, -1)
            found = cls(partition, numbers[0], numbers[1], index)
            found.serialize()
        except ValueError, IndexError, struct.error:
            raise InvalidArgument(
                f"invalid message id {quoted(text)}; write LEDGER:ENTRY:PARTITION:INDEX, or"
                " LEDGER:ENTRY for a topic without partitions"
            ) from None
        return found


_set_partition, _set_ledger_id, _set_entry_id, _set_batch_index = (
    getattr(MessageId, field.name).__set__ for field in fields(MessageId)
)


def new_message_id(partition: int, ledger_id: int, entry_id: int, batch_index: int) -> MessageId:
    """Create a `MessageId` without the slow constructor of a frozen dataclass."""
    made = object.__new__(MessageId)
    _set_partition(made, partition)
    _set_ledger_id(made, ledger_id)
    _set_entry_id(made, entry_id)
    _set_batch_index(made, batch_index)
    return made


_MAX_I32 = 2**31 - 1
_MAX_I64 = 2**63 - 1
MessageId.earliest = MessageId(-1, -1, -1, -1)
MessageId.latest = MessageId(_MAX_I32, _MAX_I64, _MAX_I64, _MAX_I32)


def parse_offset(text: str) -> int | None:
    """Return the number in `offset:40`, or None for other text. Raises InvalidArgument."""
    word, _, number = text.strip().partition(":")
    if word.lower() != "offset":
        return None
    if not re.fullmatch(r"[0-9]{1,19}", number) or int(number) > _MAX_I64:
        raise InvalidArgument(
            f"invalid offset {quoted(text)}; write it as in offset:40, and name a partition in the"
            " topic, as in orders-partition-3"
        )
    return int(number)


def stored_id(value: object) -> MessageId:
    """Return `value` if it is the id of a stored message, or of a whole entry (batch index -1).

    Raises InvalidArgument for anything else, such as `MessageId.earliest`.
    """
    if not isinstance(value, MessageId):
        raise InvalidArgument(f"expected a Message or MessageId, not {value!r}")
    if not (
        0 <= value.ledger_id <= _MAX_I64
        and 0 <= value.entry_id <= _MAX_I64
        and -1 <= value.batch_index < MAX_MESSAGES_A_BATCH
    ):
        raise InvalidArgument(f"{value} is not the id of a stored message")
    return value
