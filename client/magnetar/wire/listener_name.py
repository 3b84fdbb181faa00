"""The name by which a client chooses among the addresses of a broker."""

from __future__ import annotations

import re
from typing import Final

from magnetar.errors import InvalidArgument

LISTENER_HEADER: Final = "magnetar-listener"
LISTENER_VARIABLE: Final = "MAGNETAR_LISTENER_NAME"


def parse_listener_name(text: str) -> str:
    """The name in lower case. Raises InvalidArgument."""
    name = text.strip().lower()
    if not re.fullmatch(r"[a-z0-9_.-]{1,64}", name):
        raise InvalidArgument(
            f"invalid listener name {text!r}; use 1 to 64 letters, digits, '-', '_' or '.'"
        )
    return name
