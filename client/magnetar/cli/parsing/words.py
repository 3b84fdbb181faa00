"""How options, commands and choices may be spelt: `--max_deliveries`, `KeyShared`, `key_shared`."""

from __future__ import annotations

import re
from typing import Final

_FORMER: Final = {"admin-port": "http-port"}
"""Options by the names they had in released versions."""

_WORD_BOUNDARY = re.compile(r"(?<=[a-z0-9])(?=[A-Z])")


def canonical_spelling(word: str) -> str:
    """As the command line spells it: small letters, joined by `-`. A single letter stays, since
    `-n` and `-N` may differ."""
    if len(word) == 1:
        return word
    spelt = _WORD_BOUNDARY.sub("-", word).lower().replace("_", "-")
    return _FORMER.get(spelt, spelt)


def noun_forms(word: str) -> tuple[str, ...]:
    """The word, its plural and its singular, where one of them is the name of a command group."""
    singular = word.removesuffix("s")
    return (word, f"{word}s", singular, f"{singular.removesuffix('y')}ies")
