"""The error for ending a topic that still has delayed messages."""

from __future__ import annotations

from magnetar.errors import ResourceInUse


def delayed_messages_error(topic: str, messages: int, alternative: str) -> ResourceInUse:
    """`alternative` tells the user the alternative to cancelling the messages."""
    return ResourceInUse(
        f"{topic} still has delayed messages ({messages}); `magnetar admin schedule list"
        f" {topic}` shows them: cancel them, or {alternative}"
    )
