"""Ids that tie together the log records of one request in the SDK, brokers and bookies.

A call carries its id in the header `x-request-id`. A batch needs no header: its id is made from
its own bytes, which are the same at every hop.
"""

from __future__ import annotations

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
    """Mutable, so that tasks which outlive the request lose its id."""

    request_id: str


_scope: ContextVar[_Scope | None] = ContextVar("request_id", default=None)


@contextmanager
def using(request_id: str) -> Iterator[None]:
    """Calls made inside this block carry this id. Raises InvalidArgument."""
    if not _VALID.fullmatch(request_id):
        raise InvalidArgument(
            f"a request id has 1 to 128 ASCII characters and no spaces, unlike {request_id!r}"
        )
    scope = _Scope(request_id)
    token = _scope.set(scope)
    try:
        yield
    finally:
        scope.request_id = ""
        _scope.reset(token)


def end() -> None:
    """End the current request before its block does, as a stream does once it is open."""
    if (scope := _scope.get()) is not None:
        scope.request_id = ""


def current() -> str:
    """The id of the request in progress; empty if there is none."""
    scope = _scope.get()
    return "" if scope is None else scope.request_id


def given_or_new(given: str, random: Random) -> str:
    """The given id if it is safe to log, otherwise a new one."""
    return given if _VALID.fullmatch(given) else f"{random.getrandbits(64):016x}"


def of_batch(batch: Buffer) -> str:
    """The batch's checksum and first sequence id. Raises InvalidFrame."""
    return f"{batch[:4].hex()}-{parse_header(batch).first_sequence_id}"


def of_entry(body: Buffer) -> str:
    """The id of the batch in a stored entry; empty if the entry holds something else."""
    try:
        return of_batch(parse_prefix(body)[1])
    except InvalidFrame:
        return ""
