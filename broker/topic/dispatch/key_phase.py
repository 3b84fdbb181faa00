"""The state machine that decides which consumer may get the messages of one key."""

from collections.abc import Mapping
from enum import IntEnum, auto


class Phase(IntEnum):
    IDLE = auto()
    """No message of the key is in flight.

    The key's next message goes to the consumer that owns the key's hash slot.
    """
    FLOWING = auto()
    """Messages of the key are in flight to the key's owner, which also gets later messages."""
    DRAINING = auto()
    """Messages of the key are in flight to a consumer that is not the key's current owner.

    Later messages of the key wait until that consumer has finished with the earlier messages.
    """


class KeyEvent(IntEnum):
    """An event that changes a key's phase."""

    SENT_TO_OWNER = auto()
    SENT_TO_ANOTHER = auto()
    """The key's owner was accepting no messages, so a message went to another consumer."""
    LAST_SETTLED = auto()
    """The key's last message in flight was acknowledged or queued for redelivery."""
    MOVED_AWAY = auto()
    """The key was reassigned while messages with that key were in flight to the old owner."""
    MOVED_BACK = auto()
    """The key was assigned back to the consumer that still has the key's in-flight messages."""
    MOVED_AT_ONCE = auto()
    """The key was reassigned between two consumers that allow out-of-order delivery."""


TRANSITIONS: Mapping[tuple[Phase, KeyEvent], Phase] = {
    (Phase.IDLE, KeyEvent.SENT_TO_OWNER): Phase.FLOWING,
    (Phase.IDLE, KeyEvent.SENT_TO_ANOTHER): Phase.DRAINING,
    (Phase.FLOWING, KeyEvent.SENT_TO_OWNER): Phase.FLOWING,
    (Phase.FLOWING, KeyEvent.LAST_SETTLED): Phase.IDLE,
    (Phase.FLOWING, KeyEvent.MOVED_AWAY): Phase.DRAINING,
    (Phase.FLOWING, KeyEvent.MOVED_AT_ONCE): Phase.FLOWING,
    (Phase.DRAINING, KeyEvent.MOVED_AT_ONCE): Phase.FLOWING,
    (Phase.DRAINING, KeyEvent.LAST_SETTLED): Phase.IDLE,
    (Phase.DRAINING, KeyEvent.MOVED_BACK): Phase.FLOWING,
}
"""The next phase for each phase and event. Any other combination is a bug, and raises KeyError."""
