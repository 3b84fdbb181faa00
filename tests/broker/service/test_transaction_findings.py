"""Doctor names an open transaction, and blames nobody who only waits for it."""

import pytest

from broker.service.administration.topics.merging import sum_of_topics
from broker.service.administration.topics.stats import unloaded_stats
from broker.service.doctor.topic_rules import of_topic
from magnetar.admin.inspection_values import Subject
from magnetar.admin.topic_values import Blocked, HoldStats, SubscriptionStats, TopicStats
from magnetar.enums import ConsumerType
from metadata.unloaded_state import Backlog, UnloadedState

TOPIC = "persistent://shop/sales/ledger"
NOW_MS, BEGUN_MS, EARLIER_MS = 1_000_000, 700_000, 500_000
NIGHTLY = HoldStats("transaction", "nightly", 200_000, BEGUN_MS)
FULL = (Blocked("no_permits", "consumers have no permits"),)


def subscription(name="books", backlog=200_000, oldest_ms=BEGUN_MS, blocked=()):
    return SubscriptionStats(
        name,
        ConsumerType.Shared,
        backlog_messages=backlog,
        oldest_backlog_ms=oldest_ms,
        blocked=blocked,
    )


def findings(stats, now_ms=NOW_MS):
    return [*of_topic(stats, now_ms, False)]


def codes(stats, now_ms=NOW_MS):
    return sorted(one.code for one in findings(stats, now_ms))


@pytest.mark.parametrize(
    "subscriptions, holds, named",
    [
        ((subscription(),), (), "subscription 'books'"),
        ((subscription("queue", blocked=FULL),), (), "its queue"),
        ((), (HoldStats("group", "g", 200_000, BEGUN_MS),), "consumer group 'g'"),
        ((), (HoldStats("mqtt_session", "lamp", 150_000, BEGUN_MS),), "MQTT session 'lamp'"),
    ],
)
def test_the_only_finding_is_the_transaction(subscriptions, holds, named):
    (one,) = findings(TopicStats(TOPIC, subscriptions=subscriptions, holds=(NIGHTLY, *holds)))

    assert one.problem == "transaction 'nightly' has been open in shop/sales/ledger for 5 minutes"
    assert one.effect == f"it holds back 200,000 messages from {named}"
    assert one.command == "magnetar admin transactions abort nightly --namespace shop/sales"
    assert one.subject == Subject("transactions", "shop/sales", "nightly")


def test_an_unloaded_topic_has_the_same_finding():
    hold = HoldStats("transaction", "transaction 00000000000000ff", 9, BEGUN_MS)
    state = UnloadedState(1, backlogs=(Backlog("books", 9, BEGUN_MS),), holds=(hold,))

    (one,) = findings(unloaded_stats(TOPIC, state))

    assert "abort 00000000000000ff " in one.command and "'books'" in one.effect


@pytest.mark.parametrize("oldest_ms, more", [(NOW_MS, []), (EARLIER_MS, ["consumers_slow"])])
def test_consumers_are_blamed_only_for_another_partition_that_lags(oldest_ms, more):
    held = TopicStats(f"{TOPIC}-partition-0", subscriptions=(subscription(),), holds=(NIGHTLY,))
    busy = (subscription(backlog=5, oldest_ms=oldest_ms, blocked=FULL),)
    other = TopicStats(f"{TOPIC}-partition-1", subscriptions=busy)

    assert codes(sum_of_topics(TOPIC, [held, other])) == [*more, "transaction_open"]


def test_a_subscription_that_has_not_reached_the_transaction_keeps_its_finding():
    slow = subscription(backlog=300_000, oldest_ms=EARLIER_MS, blocked=FULL)
    stats = TopicStats(TOPIC, subscriptions=(slow,), holds=(NIGHTLY,))

    assert codes(stats) == ["consumers_slow", "transaction_open"]


def test_a_new_transaction_is_no_problem():
    stats = TopicStats(TOPIC, subscriptions=(subscription(),), holds=(NIGHTLY,))

    assert findings(stats, BEGUN_MS + 1_000) == []
    assert [one.severity for one in findings(stats, BEGUN_MS + 10_000)] == ["note"]
