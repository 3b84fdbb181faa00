"""A line in the log for each administrative change: who, what, from where, and the result.
Refusals are logged where they are decided."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from broker.api import Principal

SHOWN_CHARACTERS: Final = 600

_log = logging.getLogger("audit")


def printable(value: object) -> str:
    """Clients choose names, which must neither forge a line of the log nor fill it."""
    text = str(value)[:SHOWN_CHARACTERS]
    return text if text.isprintable() else repr(text)[:SHOWN_CHARACTERS]


@contextmanager
def audited(principal: Principal, action: str, body: str = "") -> Iterator[None]:
    """While the change is made. The broker that a client asked logs it, not those that help.
    `body` is cut on its own, so that a long URL cannot push it out of the line."""
    result = "cut off, whether it was done is unknown"
    try:
        yield
        result = "done"
    except Exception as error:
        result = f"failed: {type(error).__name__}: {error}"
        raise
    finally:
        if not principal.via:
            action = printable(action) + (body and f": {printable(body)}")
            _log.info("%s by %s: %s", action, printable(principal), printable(result))
