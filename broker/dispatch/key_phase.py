"""The state machine that decides which consumer may get the messages of one key."""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum, auto


class Phase(IntEnum):
    IDLE = auto()
    """No message of the key is in flight. The next one goes to the owner of the key's slot."""
    FLOWING = auto()
    """The slot's owner has messages of the key in flight, and gets the next ones too."""
    DRAINING = auto()
    """A consumer other than the slot's owner has messages of the key in flight.

    The next ones wait until those are settled.
    """


class Step(IntEnum):
    """An event that changes a key's phase."""

    SENT_TO_OWNER = auto()
    SENT_TO_ANOTHER = auto()
    """A message was sent to another consumer, because an idle owner stalled the subscription."""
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
"""The next phase for each phase and event. Any other combination is a bug, and raises KeyError."""
