"""Parses positions in a topic."""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING

from magnetar.cli.parsing.times import point_ms
from magnetar.quantity import span_or_none_ms

if TYPE_CHECKING:
    from magnetar.admin.topic_values import Where
    from magnetar.message_id import MessageId

WHERE = (
    "earliest, latest, a message id (LEDGER:ENTRY:PARTITION:INDEX), a time"
    " (2026-01-31T09:30, or milliseconds since 1970), or an age (90s, 30m, 2h, 7d)"
)


def message_id(text: str) -> MessageId:
    """Parse LEDGER:ENTRY:PARTITION:INDEX or LEDGER:ENTRY. Raises InvalidArgument."""
    from magnetar.message_id import MessageId

    return MessageId.parse(text)


def where(text: str) -> Where:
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
    return point_ms(text, WHERE)
