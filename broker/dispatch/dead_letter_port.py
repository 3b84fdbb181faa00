"""The interface through which a subscription dead-letters messages."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from broker.log.stored_entry import StoredEntry
from magnetar.errors import MagnetarError


class DeadLetters(Protocol):
    """Puts messages into the dead-letter topic of their subscription, and acknowledges them."""

    def forward(
        self,
        subscription: str,
        entry: StoredEntry,
        mask: int,
        attempts: int,
        reason: str,
        done: Callable[[MagnetarError | None], None],
    ) -> None:
        """Dead-letter the messages `mask` of an entry, each delivered `attempts` times.

        They are acknowledged only after they are durable in the dead-letter topic; `done` is called
        once that acknowledgement is durable too. Failures are retried as long as this broker serves
        the topic.
        """
