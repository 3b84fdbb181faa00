"""The state machine that decides which consumer may get the messages of one key."""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum, auto


class Phase(IntEnum):
    IDLE = auto()
    """No message of the key is in flight. The next one goes to the owner of its hash slot."""
    FLOWING = auto()
    """The key's owner has messages of the key in flight, and gets the next ones too."""
    DRAINING = auto()
    """Messages of the key are in flight to a consumer that does not own the key.

    Later messages of the key wait until none is in flight.
    """


class Step(IntEnum):
    """An event that changes a key's phase."""

    SENT_TO_OWNER = auto()
    SENT_TO_ANOTHER = auto()
    """The key's owner was accepting no messages, so a message went to another consumer."""
    LAST_SETTLED = auto()
    """The key's last message in flight was acknowledged or queued for redelivery."""
    MOVED_AWAY = auto()
    """The key was reassigned while its owner had messages of it in flight."""
    MOVED_BACK = auto()
    """The key was assigned back to the consumer that has its messages in flight."""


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
