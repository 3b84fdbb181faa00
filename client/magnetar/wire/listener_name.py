"""The listener name, with which a client selects one of a broker's addresses."""

import re
from typing import Final

from magnetar.errors import InvalidArgument

LISTENER_HEADER: Final = "magnetar-listener"
LISTENER_VARIABLE: Final = "MAGNETAR_LISTENER_NAME"


def parse_listener_name(text: str) -> str:
    """Validate a listener name, and return it in lower case. Raises InvalidArgument."""
    name = text.strip().lower()
    if not re.fullmatch(r"[a-z0-9_.-]{1,64}", name):
        raise InvalidArgument(
            f"invalid listener name {text!r}; use 1 to 64 letters, digits, '-', '_' or '.'"
        )
    return name
