"""The state machine that decides which consumer may get the messages of one key."""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum, auto


class Phase(IntEnum):
    IDLE = auto()
    """No message is in flight; the next goes to the owner of the key's slot."""
    FLOWING = auto()
    """The owner has messages in flight, and gets the next ones too."""
    DRAINING = auto()
    """Another consumer has messages in flight; the next ones wait until those are settled."""


class Step(IntEnum):
    """What happens to a key."""

    SENT_TO_OWNER = auto()
    SENT_TO_ANOTHER = auto()
    """Sent to another consumer, because an idle owner has stalled the subscription."""
    LAST_SETTLED = auto()
    """The last message in flight was acknowledged or taken back."""
    MOVED_AWAY = auto()
    """The consumer with messages in flight lost the key's slot."""
    MOVED_BACK = auto()
    """The consumer with messages in flight regained the key's slot."""


TRANSITIONS: Mapping[tuple[Phase, Step], Phase] = {
    (Phase.IDLE, Step.SENT_TO_OWNER): Phase.FLOWING,
    (Phase.IDLE, Step.SENT_TO_ANOTHER): Phase.DRAINING,
    (Phase.FLOWING, Step.SENT_TO_OWNER): Phase.FLOWING,
    (Phase.FLOWING, Step.LAST_SETTLED): Phase.IDLE,
    (Phase.FLOWING, Step.MOVED_AWAY): Phase.DRAINING,
    (Phase.DRAINING, Step.LAST_SETTLED): Phase.IDLE,
    (Phase.DRAINING, Step.MOVED_BACK): Phase.FLOWING,
}
"""Other transitions are bugs, and raise KeyError."""
