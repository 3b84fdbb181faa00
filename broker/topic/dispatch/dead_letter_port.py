"""The interface through which a subscription dead-letters messages."""

from collections.abc import Callable
from typing import Protocol

from broker.topic.log.stored_entry import StoredEntry
from magnetar.errors import MagnetarError


class DeadLetters(Protocol):
    """Moves messages to their subscription's dead-letter topic, and then acknowledges them."""

    def forward(
        self,
        subscription: str,
        entry: StoredEntry,
        mask: int,
        attempts: int,
        reason: str,
        done: Callable[[MagnetarError | None], None],
    ) -> None:
        """Dead-letter the entry's messages that the bitmap `mask` selects.

        `attempts` is the number of times that each message was delivered. The messages are
        acknowledged only after they are durable in the dead-letter topic. `done` is called once
        that acknowledgement is durable too. Failures are retried as long as this broker owns the
        topic.
        """
