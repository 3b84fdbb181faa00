"""Rejoins the words that bash splits at `:` and `=` for completion, as in a service URL."""

import io
import os
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from typing import Final

_BREAKS: Final = (":", "=")


@contextmanager
def whole_words() -> Iterator[None]:
    """Make bash completion work for words that contain `:` or `=`, such as a service URL.

    bash splits a word into pieces at these characters. Inside this block, the pieces are joined
    again. bash replaces only the last piece, so the earlier pieces are removed from each
    completion.
    """
    if os.environ.get("_MAGNETAR_COMPLETE") != "complete_bash":
        yield
        return
    pieces = os.environ["COMP_WORDS"].split("\n")[: int(os.environ["COMP_CWORD"]) + 1]
    words: list[str] = []
    for before, piece in zip(["", *pieces], pieces, strict=False):
        if words and (piece in _BREAKS or before in _BREAKS):
            words[-1] += piece
        else:
            words.append(piece)
    os.environ.update(COMP_WORDS="\n".join(words), COMP_CWORD=str(len(words) - 1))
    value = words[-1].partition("=")[2] if words[-1].startswith("-") else words[-1]
    kept = value if pieces[-1] in _BREAKS else value.removesuffix(pieces[-1])
    completions = io.StringIO()
    try:
        with redirect_stdout(completions):
            yield
    finally:
        for completion in completions.getvalue().splitlines():
            print(completion.removeprefix(kept))
