"""Finds messages that were confirmed to their producers, but that a consumer will not get."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from broker.selector.tags import parse_tags
from broker.service.doctor.findings import (
    NOTE,
    WARNING,
    Code,
    counted,
    duration,
    magnetar,
    short_name,
)
from broker.topic.publishing.duplicates import DIFFERENT, SAME
from magnetar.abridge import quoted
from magnetar.admin.inspection_values import Finding
from magnetar.admin.topic_values import SkippedTag, TopicStats

ONLY_DUPLICATES_MS: Final = 30_000
"""How long a producer may send nothing but duplicates. Resending after a failure is shorter."""
SKIPPED_MS: Final = 3_600_000
"""The age up to which a skipped message is reported."""


def of_duplicates(stats: TopicStats, now_ms: int) -> Iterator[Finding]:
    """Yield a finding for each producer that does more than resend messages after a failure."""
    name = short_name(stats.topic)
    for one in stats.duplicates:
        run_ms = one.last_time_ms - one.since_ms
        if one.payloads == DIFFERENT:
            cause = "it reuses sequence ids for new payloads"
        elif run_ms >= ONLY_DUPLICATES_MS:
            cause = f"it has sent only stored sequence ids for {duration(run_ms / 1000)}"
            cause += ", with the same payloads" if one.payloads == SAME else ""
        else:
            continue
        yield Finding(
            NOTE if one.payloads == SAME else WARNING,
            Code.DUPLICATES_DROPPED,
            f"deduplication drops the messages of producer {quoted(one.producer_name)} on {name}:"
            f" {cause} (it sent {one.sequence_id}, and the highest stored is"
            f" {one.highest_sequence_id})",
            f"{counted(one.messages, 'message')} confirmed but not stored; the last was"
            f" {duration((now_ms - one.last_time_ms) / 1000)} ago",
            "unless it repeats messages on purpose, let its sequence ids keep growing across"
            " restarts, leave out the producer name, or turn the policy deduplication off",
            magnetar("admin policies effective", topic=name),
        )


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
            Code.FILTERED,
            f"subscription {subscription.name!r} of {name} skips messages with the tag"
            f" {quoted(worst.tag)}, because its filter asks for {quoted(worst.resembles)}",
            f"{counted(worst.messages, 'message')} counted as acknowledged without a delivery",
            "tags must match exactly, so correct the producer's tag or add it to the consumers'"
            " filter; then reset the subscription, if it needs the skipped messages",
            magnetar("admin subscriptions stats", name, subscription.name),
            subscription=subscription.name,
        )
