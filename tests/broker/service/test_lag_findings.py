"""Doctor tells slow consumers from stuck ones, from failing messages, and from none."""

from dataclasses import replace

import pytest

from broker.service.administration.topics.merging import sum_of_topics
from broker.service.doctor.subscription_rules import with_dead_letter_policies
from broker.service.doctor.topic_rules import of_topic
from magnetar import ConsumerType
from magnetar.admin.topic_values import (
    Blocked,
    ConsumerStats,
    GroupMemberStats,
    GroupStats,
    HoldStats,
    Lag,
    QuotaStats,
    SubscriptionStats,
    TopicStats,
)

TOPIC = "persistent://public/default/orders"
NOW_MS = 10**9
OLD_MS = NOW_MS - 300_000
FULL = Blocked("no_permits", "consumers have not asked for more")
LIMIT = Blocked("consumer_bound", "a consumer has reached its limit")
DELAYED = Blocked("delayed", "1 message waits for its redelivery delay")


def billing(*blocked, rates=(5, 3, 0), silent_s=0, since_ms=OLD_MS, worker="w", **changes):
    stats = SubscriptionStats(
        "billing",
        ConsumerType.Shared,
        backlog_messages=900,
        unacknowledged_messages=3,
        oldest_backlog_ms=OLD_MS,
        last_acknowledged_ms=0 if silent_s is None else NOW_MS - silent_s * 1000,
        consumers=(ConsumerStats(worker, 1, 0, 0, 0),),
        blocked=blocked,
        lag=rates and Lag(900, OLD_MS, *rates, None, since_ms),
    )
    return replace(stats, **changes)


def finding(stats):
    topic = stats if isinstance(stats, TopicStats) else TopicStats(TOPIC, subscriptions=(stats,))
    [found] = of_topic(topic, NOW_MS, False)
    return found


FEW = {"backlog_messages": 3}
CASES = {
    "without permits": (billing(FULL), "consumers_slow"),
    "with the whole backlog prefetched": (billing(unacknowledged_messages=900), "consumers_slow"),
    "at a limit": (billing(LIMIT), "consumers_slow"),
    "with long jobs": (billing(FULL, rates=(1, 0.03, 0), silent_s=40), "consumers_slow"),
    "with a rare failure": (
        billing(FULL, DELAYED, rates=(5, 3, 0.1), delayed_messages=1),
        "consumers_slow",
    ),
    "just moved": (
        billing(FULL, rates=(0, 0, 0), silent_s=None, since_ms=NOW_MS - 2_000),
        "consumers_slow",
    ),
    "slow at an older broker": (billing(FULL, rates=None), "consumers_slow"),
    "stopped": (billing(FULL, silent_s=20), "not_acknowledging"),
    "never began": (billing(FULL, rates=(5, 0, 0), silent_s=None), "not_acknowledging"),
    "stopped receiving": (
        billing(FULL, silent_s=90, unacknowledged_messages=0),
        "not_acknowledging",
    ),
    "stuck at an older broker": (billing(FULL, rates=None, silent_s=90), "not_acknowledging"),
    "forgot a few": (billing(rates=(5, 5, 0), **FEW), "not_acknowledging"),
    "rejects all": (billing(FULL, rates=(5, 0, 9), silent_s=None), "messages_failing"),
    "rejects a few again and again": (billing(rates=(5, 5, 0.5), **FEW), "messages_failing"),
    "gone": (billing(Blocked("no_consumers", ""), consumers=()), "no_consumers"),
}


@pytest.mark.parametrize("case", CASES)
def test_the_cause_of_a_backlog(case):
    stats, code = CASES[case]

    assert finding(stats).code == code


def test_a_slow_consumer_has_both_rates_and_the_time_that_it_needs():
    assert finding(billing(FULL)).effect.endswith(
        "5.0 messages are published and 3.0 acknowledged, so the backlog does not shrink"
    )
    catching_up = billing(FULL, lag=Lag(900, OLD_MS, 0, 3, 0, 300, OLD_MS))
    assert finding(catching_up).effect.endswith("gone in about 5 minutes")


def test_a_group_has_both_rates():
    members = (GroupMemberStats("m", partitions=(0,)),)
    group = GroupStats("g", 9, "stable", members, NOW_MS, lag=Lag(9, OLD_MS, 5, 3))
    stats = TopicStats(TOPIC, groups=(group,), holds=(HoldStats("group", "g", 9, OLD_MS),))

    assert "5.0 messages are published and 3.0 committed" in finding(stats).effect


@pytest.mark.parametrize(("worker", "code"), [("w", "consumers_slow"), ("x", "not_acknowledging")])
def test_a_partition_is_stuck_only_if_its_consumer_acknowledges_nowhere(worker, code):
    parts = [billing(FULL), billing(FULL, silent_s=90, worker=worker)]
    topics = [
        TopicStats(f"{TOPIC}-partition-{at}", subscriptions=(one,)) for at, one in enumerate(parts)
    ]

    assert finding(sum_of_topics(TOPIC, topics)).code == code


def test_a_dead_letter_policy_is_suggested_only_if_none_is_set():
    failing, _ = CASES["rejects all"]
    found = finding(failing)
    assert found.command.endswith("policies set dead_letter_policies=billing:5 --topic orders")

    limited = finding(replace(failing, max_deliveries=4, dead_letter_topic=f"{TOPIC}-dead"))
    for one in (limited, with_dead_letter_policies(found, "bill*:0")):
        assert "policy" not in one.remedy
        assert one.command == "magnetar admin subscriptions peek orders billing"


@pytest.mark.parametrize(("policy", "verb"), [("evict_oldest", "set"), ("producer_hold", "stats")])
def test_a_quota_policy_is_suggested_only_if_it_is_not_set(policy, verb):
    quota = QuotaStats(0, 9, 0, -1, policy, "", "", 1)

    assert finding(TopicStats(TOPIC, dropped_messages=1, quota=quota)).command.split()[3] == verb


def test_the_advice_for_a_stuck_consumer_names_a_cure_and_shows_the_message():
    remedy = finding(CASES["stopped"][0]).remedy

    assert "restart them" in remedy
    assert "`magnetar admin subscriptions peek orders billing`" in remedy
