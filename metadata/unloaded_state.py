"""The size and backlogs that a topic writes to its record when it is unloaded.

They are only shown to operators. Older releases keep the field without updating it, so it is valid
only for the epoch that it names.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

from metadata.records import Json, RecordReader


class Backlog(NamedTuple):
    subscription: str
    messages: int
    oldest_ms: int
    """When the oldest message was stored. It may be a later time, or 0, if that was not known."""


@dataclass(frozen=True, slots=True)
class UnloadedState:
    """`backlogs` lists the largest backlogs, and `backlog_messages` is the sum of all."""

    epoch: int
    size_bytes: int = 0
    subscriptions: int = 0
    backlog_messages: int = 0
    backlog_bytes: int = 0
    backlogs: tuple[Backlog, ...] = ()


def encode_unloaded(state: UnloadedState) -> Json:
    return {
        "epoch": state.epoch,
        "size_bytes": state.size_bytes,
        "subscriptions": state.subscriptions,
        "backlog_messages": state.backlog_messages,
        "backlog_bytes": state.backlog_bytes,
        "backlogs": [[one.subscription, one.messages, one.oldest_ms] for one in state.backlogs],
    }


def decode_unloaded(fields: Any) -> UnloadedState | None:
    """Decode the field of a topic's record. Raises InvalidFrame."""
    if fields is None:
        return None
    reader = RecordReader.nested("state of an unloaded topic", fields)

    def backlog(part: Any) -> Backlog:
        match part:
            case [str(name), int(messages), int(oldest_ms), *_]:
                return Backlog(name, messages, oldest_ms)
        raise reader.malformed("backlogs")

    return UnloadedState(
        reader.number("epoch"),
        reader.number("size_bytes"),
        reader.number("subscriptions"),
        reader.number("backlog_messages"),
        reader.number("backlog_bytes"),
        tuple(map(backlog, reader.items("backlogs"))),
    )
