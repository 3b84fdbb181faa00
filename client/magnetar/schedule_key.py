"""The name of a delayed message, which travels as a reserved property."""

from __future__ import annotations

from typing import Final

from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument

SCHEDULE_KEY_PROPERTY: Final = "magnetar.schedule_key"
SCHEDULED_AS_PROPERTY: Final = "magnetar.scheduled_as"
"""Has the key once the message is due, so that a delayed copy of it replaces no other message."""
MAX_SCHEDULE_KEY_BYTES: Final = 1_024


def checked_schedule_key(key: object) -> str:
    """Return the key if it can name a delayed message, or raise InvalidArgument."""
    try:
        if isinstance(key, str) and 0 < len(key.encode()) <= MAX_SCHEDULE_KEY_BYTES:
            return key
    except UnicodeEncodeError:
        pass
    raise InvalidArgument(
        f"{quoted(key)} is not a schedule key: give a text of 1 to {MAX_SCHEDULE_KEY_BYTES} bytes"
        " in UTF-8"
    )
