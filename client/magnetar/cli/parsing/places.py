"""Parses positions in a topic."""

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from magnetar.cli.parsing.times import point_ms
from magnetar.errors import InvalidArgument
from magnetar.quantity import span_or_none_ms

if TYPE_CHECKING:
    from magnetar.admin.sync import Admin
    from magnetar.admin.topic_values import Where
    from magnetar.message_id import MessageId


MESSAGE = "a message id (LEDGER:ENTRY:PARTITION:INDEX), or an offset (offset:40)"
WHERE = (
    "earliest, latest, a message id (LEDGER:ENTRY:PARTITION:INDEX), an offset (offset:40), a time"
    " (2026-01-31T09:30, or milliseconds since 1970), or an age (90s, 30m, 2h, 7d)"
)


@dataclass(frozen=True, slots=True)
class MessageOffset:
    """An offset that was given in place of a message id."""

    offset: int


def offset_or_none(text: str) -> MessageOffset | None:
    """Parse `offset:40`, or return None for other text. Raises InvalidArgument."""
    from magnetar.message_id import parse_offset

    offset = parse_offset(text)
    return None if offset is None else MessageOffset(offset)


def resolved[Place](admin: Admin, topic: str, place: Place | MessageOffset) -> Place | MessageId:
    """Replace an offset with the id of its message. Raises MessageNotFound."""
    return admin.messages.id_at(topic, place.offset) if isinstance(place, MessageOffset) else place


def message_id(text: str) -> MessageId | MessageOffset:
    """Parse a message id or an offset. Raises InvalidArgument."""
    from magnetar.message_id import MessageId

    with _suggesting_offset(text):
        return offset_or_none(text) or MessageId.parse(text)


@contextmanager
def _suggesting_offset(text: str) -> Iterator[None]:
    try:
        yield
    except InvalidArgument as error:
        if not text.isdigit():
            raise
        raise InvalidArgument(f"{error}; for an offset, write offset:{text}") from None


def where(text: str) -> Where | MessageOffset:
    """Parse a position in a topic. Raises InvalidArgument.

    The constant `WHERE` lists the accepted formats.
    """
    from magnetar.enums import InitialPosition

    text = text.strip()
    if text.lower() in ("earliest", "latest"):
        return InitialPosition(text.lower())
    ago_ms = span_or_none_ms(text)
    if ago_ms is not None:
        return time.time_ns() // 1_000_000 - ago_ms
    if re.fullmatch(r"-?\d+(:-?\d+)+", text):
        return message_id(text)
    with _suggesting_offset(text):
        return offset_or_none(text) or point_ms(text, WHERE)
