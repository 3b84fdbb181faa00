"""Moves a subscription, and describes what that did to its backlog."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from magnetar.cli.printing import counted
from magnetar.errors import MagnetarError

if TYPE_CHECKING:
    from magnetar.admin.sync import Admin
    from magnetar.admin.topic_values import Where

_RETENTION: Final = "the policy retention_minutes keeps consumed ones for a replay"


def seek_and_describe(
    admin: Admin, topic: str, subscription: str, place: Where, *, member: str
) -> list[str]:
    """Seek, and return sentences about the effect. Only a failure of the seek itself is raised."""
    before = None
    with suppress(MagnetarError):
        before = admin.subscriptions.stats(topic, subscription, member=member)
    admin.subscriptions.seek(topic, subscription, place, member=member)
    sentences: list[str] = []
    if before is None:
        return sentences
    with suppress(MagnetarError):
        after = admin.subscriptions.stats(topic, subscription, member=member)
        change = after.backlog_messages - before.backlog_messages
        backlog = (
            f"its backlog went from {before.backlog_messages} to"
            f" {counted(after.backlog_messages, 'message')}"
        )
        if after.consumers:
            sentences.append(f"{backlog}, not counting what its consumers have acknowledged since")
        elif change > 0:
            sentences.append(f"{backlog}, so {change} will be delivered again")
        elif change < 0:
            sentences.append(f"{backlog}, so it skips {-change}")
        else:
            sentences.append(f"its backlog stays at {counted(after.backlog_messages, 'message')}")
        stored = admin.topics.stats(topic).messages
        if not stored:
            sentences.append(f"the topic stores no messages; {_RETENTION}")
        elif stored == after.backlog_messages:
            sentences.append("these are all messages that the topic still stores")
    return sentences
