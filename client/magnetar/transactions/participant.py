"""The state of a transaction in one partition or plain topic."""

from collections.abc import Callable
from dataclasses import dataclass, field

from magnetar.errors import MagnetarError


@dataclass(slots=True, eq=False)
class Participant:
    """A transaction's state in one topic. Nothing is sent there until it is open (X1)."""

    topic: str
    transaction_id: int = 0
    """It is 0 until the transaction is open in the topic."""
    error: MagnetarError | None = None
    """Why nothing more may be sent."""
    observers: dict[Callable[[], None], None] = field(default_factory=dict)
    """Called when `transaction_id` or `error` has changed."""

    def changed(self) -> None:
        """Call the observers."""
        for observer in [*self.observers]:
            observer()
