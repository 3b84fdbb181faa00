"""Accepts other spellings of options, commands and choices, such as `KeyShared` or `key_shared`."""

from __future__ import annotations

import re
from typing import Final

_FORMER: Final = {"admin-port": "http-port"}
"""Maps the former name of each renamed option to its current name."""

_WORD_BOUNDARY = re.compile(r"(?<=[a-z0-9])(?=[A-Z])")


def canonical_spelling(word: str) -> str:
    """Convert a word to lower case with hyphens.

    A single letter is unchanged, because `-n` and `-N` may differ.
    """
    if len(word) == 1:
        return word
    spelt = _WORD_BOUNDARY.sub("-", word).lower().replace("_", "-")
    return _FORMER.get(spelt, spelt)


def noun_forms(word: str) -> tuple[str, ...]:
    """Return the word and its possible singular and plural forms."""
    singular = word.removesuffix("s")
    return (word, f"{word}s", singular, f"{singular.removesuffix('y')}ies")
