"""The audit log: one line per administrative change, with the caller and the outcome.

Refused requests are logged by `broker.access.refusals`.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from broker.api.requests import Principal

SHOWN_CHARACTERS: Final = 600

_log = logging.getLogger("audit")


def printable(value: object) -> str:
    """Escape and truncate a value, so that a client cannot forge or flood log lines."""
    text = str(value)[:SHOWN_CHARACTERS]
    return text if text.isprintable() else repr(text)[:SHOWN_CHARACTERS]


@contextmanager
def audited(principal: Principal, action: str, body: str = "") -> Iterator[None]:
    """Log the action and its outcome when the `with` block ends.

    A call that is forwarded between brokers is logged only by the broker that the client called.
    `action` and the request `body` are truncated separately, so a long action cannot hide the body.
    """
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
