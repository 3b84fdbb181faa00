"""The warning of clients and brokers that a first subscription has skipped unread messages."""

from __future__ import annotations

from datetime import UTC, datetime
from shlex import join
from typing import Final, NamedTuple

from magnetar.topic import TopicName


class UnreadMessages(NamedTuple):
    """The messages that a topic had kept for its first subscription, which starts after them."""

    messages: int
    kept_until_ms: int

    def warning(self, topic: str, subscription: str, member: str = "") -> str:
        """Return a text that says how many there are, and how to get them."""
        until = datetime.fromtimestamp(self.kept_until_ms / 1000, UTC)
        base = TopicName.parse(topic).base.full
        command = ["magnetar", "admin", "subscriptions", "seek", base, subscription, "earliest"]
        if member:
            command += ["--member", member]
        return (
            f"{topic}: the first subscription, {subscription!r}, skips {self.messages:,} unread"
            f" message(s), which are kept until {until:%Y-%m-%d %H:%M} UTC; to get them, run"
            f" `{join(command)}`, and create subscriptions with the initial position Earliest"
        )


NO_UNREAD: Final = UnreadMessages(0, 0)
