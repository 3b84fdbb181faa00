"""Converts between Pulsar's message ids and positions.

Both have the same ledger, entry and batch index, except for those of `broker.api.single_ids`.

The receipt of a delayed message names a place in the schedule, which is no position in the log. A
bit of its entry id says so. Another bit marks the chunks into which the broker has cut a message,
except the last. Clients acknowledge the chunks of an incomplete message, which must have no effect.
"""

from collections.abc import Sequence
from typing import Any, Final

from broker.api.requests import WHOLE_ENTRY, MessagePosition, Receipt
from broker.api.single_ids import EARLY_CHUNK, INDEX_SHIFT, stored_place
from broker.protocols.pulsar.commands_pb2 import MessageId
from magnetar.errors import InvalidArgument

UNSIGNED: Final = (1 << 64) - 1
LATEST: Final = (1 << 63) - 1
_DELAYED: Final = 1 << 62


def id_fields(ledger_id: int, entry_id: int, **more: int) -> dict[str, Any]:
    """Return the fields of a `MessageId`, in which negative numbers are unsigned."""
    return {"ledger_id": ledger_id & UNSIGNED, "entry_id": entry_id & UNSIGNED, **more}


def receipt_id(receipt: Receipt) -> tuple[int, int]:
    """Return a receipt's unsigned ledger id and entry id, marked if the message is delayed."""
    if receipt.entry_id < 0:
        return UNSIGNED, receipt.entry_id & UNSIGNED
    return receipt.ledger_id, receipt.entry_id | _DELAYED * receipt.scheduled


def acknowledged_position(message_id: MessageId) -> MessagePosition | None:
    """Return the messages that an acknowledged id selects, or None if it selects none."""
    ledger_id, entry_id = message_id.ledger_id, message_id.entry_id
    if ledger_id >= LATEST or entry_id >= LATEST or entry_id & EARLY_CHUNK:
        return None
    if entry_id >> INDEX_SHIFT:
        return MessagePosition(ledger_id, *stored_place(entry_id, WHOLE_ENTRY))
    if not message_id.pending:
        return MessagePosition(ledger_id, entry_id)
    return MessagePosition(ledger_id, entry_id, batch_mask=~_bits(message_id.pending))


def start_position(message_id: MessageId) -> MessagePosition:
    """Return where a reader or a seek begins. The client itself drops what it does not want.

    Raises InvalidArgument for the receipt of a delayed message.
    """
    if message_id.ledger_id > LATEST:
        return MessagePosition(-1, -1, or_next=True)
    entry_id, index = message_id.entry_id, WHOLE_ENTRY
    if entry_id > LATEST:
        entry_id = -1
    elif entry_id >> INDEX_SHIFT == _DELAYED >> INDEX_SHIFT:
        raise InvalidArgument(
            "the id from a delayed message's receipt is no position in the topic; use the id of the"
            " received message, or seek to a time"
        )
    elif entry_id < LATEST:
        entry_id, index = stored_place(entry_id, WHOLE_ENTRY)
    if pending := _bits(message_id.pending):
        index = (pending & -pending).bit_length() - 1
    return MessagePosition(message_id.ledger_id, entry_id, index, or_next=True)


def words_of(bits: int) -> list[int]:
    """Return a bitmap as signed 64-bit words, lowest first."""
    encoded = bits.to_bytes((bits.bit_length() + 63) // 64 * 8, "little")
    return [
        int.from_bytes(encoded[at : at + 8], "little", signed=True)
        for at in range(0, len(encoded), 8)
    ]


def _bits(words: Sequence[int]) -> int:
    encoded = b"".join([word.to_bytes(8, "little", signed=True) for word in words])
    return int.from_bytes(encoded, "little")
