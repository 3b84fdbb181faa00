"""Doctor tells misspelled tags from other tags."""

from collections import Counter

import pytest

from broker.service.doctor.loss_rules import SKIPPED_MS
from broker.service.doctor.topic_rules import of_topic
from broker.topic.log.skipped_tags import MAX_TAGS, SkippedTags
from magnetar import ConsumerType
from magnetar.admin.topic_values import SubscriptionStats, TopicStats

NOW_MS = 10**9
TOPIC = "persistent://public/default/orders"


def severities(now_ms: int = NOW_MS, **stats) -> list[str]:
    return [one.severity for one in of_topic(TopicStats(TOPIC, **stats), now_ms, False)]


def skipping(wanted: str, *tags: str | None) -> SubscriptionStats:
    skipped = SkippedTags()
    for tag in tags:
        skipped.add(Counter([tag]), NOW_MS, frozenset([wanted]))
    found = skipped.stats(frozenset([wanted]))
    return SubscriptionStats(wanted, ConsumerType.Shared, tags=wanted, skipped_tags=found)


@pytest.mark.parametrize(
    ("wanted", "tag", "is_reported"),
    [
        ("PAID", "Paid", True),
        ("PAID", "PAID ", True),
        ("order_paid", "orderPaid", True),
        ("PAID", "UNPAID", False),
        ("PAID", "PAID", False),  # the expression has rejected it
        ("-", None, False),
        ("zone-1", "zone-2", False),
        ("v1.10", "v11.0", False),
    ],
)
def test_only_another_spelling_of_a_wanted_tag_is_reported(wanted, tag, is_reported) -> None:
    assert severities(subscriptions=(skipping(wanted, tag),)) == ["warning"] * is_reported


def test_a_spelling_is_not_reported_if_it_is_old_or_has_its_own_subscription() -> None:
    assert severities(NOW_MS + SKIPPED_MS + 1, subscriptions=(skipping("A", "a"),)) == []
    assert severities(subscriptions=(skipping("A", "a"), skipping("a", "A"))) == []


def test_many_other_tags_are_bounded_and_hide_no_spelling() -> None:
    stats = skipping("PAID", *map(str, range(100)), "Paid")
    assert len(stats.skipped_tags) == MAX_TAGS + 1
    assert severities(subscriptions=(stats,)) == ["warning"]
