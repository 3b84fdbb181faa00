"""Ids that correlate the log records of one request in the SDK, brokers and bookies.

A call carries its id in the header `x-request-id`. A batch of messages carries no id. Instead, each
process computes the same id from the batch's checksum and first sequence id.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from random import Random
from typing import Final

from magnetar.entry import parse_header, parse_prefix
from magnetar.errors import InvalidArgument, InvalidFrame
from magnetar.runtime.network import Buffer

HEADER: Final = "x-request-id"
_VALID: Final = re.compile(r"[!-~]{1,128}")


@dataclass(slots=True)
class _Scope:
    """Holds the current request id.

    Tasks started during a request share this object. Clearing the id when the request ends
    therefore also clears it for tasks that are still running.
    """

    request_id: str


_scope: ContextVar[_Scope | None] = ContextVar("request_id", default=None)


@contextmanager
def using(request_id: str) -> Iterator[None]:
    """Attach this id to all calls made inside the block. Raises InvalidArgument if it is
    invalid."""
    if not _VALID.fullmatch(request_id):
        raise InvalidArgument(
            f"invalid request id {request_id!r}; use 1 to 128 ASCII characters without spaces"
        )
    scope = _Scope(request_id)
    token = _scope.set(scope)
    try:
        yield
    finally:
        scope.request_id = ""
        _scope.reset(token)


def end() -> None:
    """Clear the current request id early, before the enclosing `using` block ends.

    For example, a long-lived stream needs the id only until the stream is open.
    """
    if (scope := _scope.get()) is not None:
        scope.request_id = ""


def current() -> str:
    """Return the id of the request in progress, or an empty string if there is none."""
    scope = _scope.get()
    return "" if scope is None else scope.request_id


def given_or_new(given: str, random: Random) -> str:
    """Return the given request id if it is safe to log. Otherwise generate a new id."""
    return given if _VALID.fullmatch(given) else f"{random.getrandbits(64):016x}"


def of_batch(batch: Buffer) -> str:
    """Return a batch's request id, made of its checksum and first sequence id.

    Raises InvalidFrame if the batch header is invalid.
    """
    return f"{batch[:4].hex()}-{parse_header(batch).first_sequence_id}"


def of_entry(body: Buffer) -> str:
    """Return the request id of a stored entry's batch, or "" if the entry holds no batch."""
    try:
        return of_batch(parse_prefix(body)[1])
    except InvalidFrame:
        return ""
