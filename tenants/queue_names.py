"""Converts the names of queues and exchanges, which may have any character, to those of topics."""

import re
from hashlib import sha256
from typing import Final
from urllib.parse import unquote

from magnetar.topic import MAX_NAME_BYTES

EXCHANGE_PREFIX: Final = "__exchange-"
SHORTENED: Final = "%%"
"""It follows the first `KEPT_BYTES` of a name that was too long for a topic."""
KEPT_BYTES: Final = 200

_RESERVED: Final = re.compile(r"^_(?=_)|^\.(?=\.?$)|-(?=partition-\d+$)|[%/\s]")


def escaped(name: str) -> str:
    """Write the characters that a topic cannot have in their place as %XX."""
    name = _RESERVED.sub(lambda found: _percent(found[0]), name)
    return (
        name if name.isprintable() else "".join(x if x.isprintable() else _percent(x) for x in name)
    )


def unescaped(local: str) -> str:
    """Reverse `escaped`. A text that it cannot have returned stays as it is."""
    if "%" not in local:
        return local
    name = unquote(local)
    return name if escaped(name) == local else local


def fitted(local: str) -> str:
    """Replace the end of a name that is too long for a topic by a hash."""
    encoded = local.encode()
    if len(encoded) <= MAX_NAME_BYTES:
        return local
    return kept_start(local) + sha256(encoded).hexdigest()[:32]


def kept_start(local: str) -> str:
    """Return what precedes the hash if `fitted` shortens a name."""
    return local.encode()[:KEPT_BYTES].decode(errors="ignore") + SHORTENED


def topic_spelling(name: str) -> str:
    """Return the local name of the topic of a queue or of `__exchange-NAME`, escaped or not."""
    own = name.removeprefix(EXCHANGE_PREFIX)
    if unescaped(own) != own or re.search(f"{SHORTENED}[0-9a-f]{{32}}$", own):
        return fitted(name)
    return fitted(name.removesuffix(own) + escaped(own))


def _percent(character: str) -> str:
    return "".join(f"%{byte:02X}" for byte in character.encode())
