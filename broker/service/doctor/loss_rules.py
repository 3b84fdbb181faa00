"""Finds messages that were confirmed to their producers, but that a consumer will not get."""

from collections.abc import Iterator
from typing import Final

from broker.selector.tags import parse_tags
from broker.service.doctor.findings import (
    WARNING,
    FindingCode,
    counted,
    magnetar,
    short_name,
)
from magnetar.abridge import quoted
from magnetar.admin.inspection_values import Finding
from magnetar.admin.topic_values import SkippedTag, TopicStats

SKIPPED_MS: Final = 3_600_000
"""The age up to which a skipped message is reported."""


def is_suspicious(skipped: SkippedTag, now_ms: int) -> bool:
    """Return whether a tag resembles a wanted one, and a recent message had it."""
    return bool(skipped.resembles) and now_ms - skipped.last_time_ms <= SKIPPED_MS


def of_skipped_tags(stats: TopicStats, now_ms: int) -> Iterator[Finding]:
    """Yield a warning for each subscription that skips another spelling of one of its tags.

    A spelling counts as intended if another subscription asks for it instead of that tag.
    """
    name = short_name(stats.topic)
    for subscription in stats.subscriptions:
        if not (found := [x for x in subscription.skipped_tags if is_suspicious(x, now_ms)]):
            continue
        others = [parse_tags(one.tags) or frozenset() for one in stats.subscriptions]
        found = [x for x in found if not any(x.tag in y and x.resembles not in y for y in others)]
        if not found:
            continue
        worst = max(found, key=lambda one: one.messages)
        yield Finding(
            WARNING,
            FindingCode.FILTERED,
            f"subscription {subscription.name!r} of {name} skips messages with the tag"
            f" {quoted(worst.tag)}, because its filter asks for {quoted(worst.resembles)}",
            f"{counted(worst.messages, 'message')} counted as acknowledged without a delivery",
            "tags must match exactly, so correct the producer's tag or add it to the consumers'"
            " filter; then reset the subscription, if it needs the skipped messages",
            magnetar("admin subscriptions stats", name, subscription.name),
            subscription=subscription.name,
        )
