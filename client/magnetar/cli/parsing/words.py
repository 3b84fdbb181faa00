"""Accepts other spellings of options, commands and choices, such as `KeyShared` or `key_shared`."""

import re

_WORD_BOUNDARY = re.compile(r"(?<=[a-z0-9])(?=[A-Z])")


def canonical_spelling(word: str) -> str:
    """Convert a word to lower case with hyphens.

    A single letter is unchanged, because `-n` and `-N` may differ.
    """
    if len(word) == 1:
        return word
    return _WORD_BOUNDARY.sub("-", word).lower().replace("_", "-")


def noun_forms(word: str) -> tuple[str, ...]:
    """Return the word and its possible singular and plural forms."""
    singular = word.removesuffix("s")
    return (word, f"{word}s", singular, f"{singular.removesuffix('y')}ies")
