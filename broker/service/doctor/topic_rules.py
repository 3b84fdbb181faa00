"""Finds out why a topic's producers wait, and why its space is not freed."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from broker.service.doctor import hold_rules, loss_rules, offload_rules, subscription_rules
from broker.service.doctor.findings import (
    CRITICAL,
    NOTE,
    WARNING,
    FindingCode,
    counted,
    lifting,
    magnetar,
    short_name,
)
from broker.service.doctor.transaction_rules import OpenTransactions
from broker.topic.retention.backlog_quota import WITHOUT_SUBSCRIPTION
from broker.topic.retention.holds import FIRST_SUBSCRIPTION, PEER, SUBSCRIPTION, TRANSACTION
from magnetar.admin.inspection_values import Finding
from magnetar.admin.topic_values import Blocked, HoldStats, QuotaStats, SpaceReport, TopicStats
from magnetar.quantity import duration
from magnetar.topic import TopicName

UNLOADABLE: Final = "unloadable"
MQTT_KEPT_BYTES: Final = 1 << 20
"""The size from which an MQTT topic without a retention is reported."""
_RATES: Final = ("publish_rate", "dispatch_rate", "subscribe_rate")
MANY_NAMES: Final = 1_000
"""The number of idle producer names from which a topic gets a note."""
TOO_MANY_NAMES: Final = 5_000
"""The number from which it gets a warning."""


def of_topic(stats: TopicStats, now_ms: int, is_partial: bool) -> Iterator[Finding]:
    """Yield the findings of a topic and its subscriptions, one per cause for all partitions.

    `is_partial` means that some partitions may be missing from the statistics.
    """
    reasons: dict[str, tuple[Blocked, TopicStats]] = {}
    for part in stats.partitions or (stats,):
        for blocked in part.blocked:
            reasons.setdefault(blocked.reason, (blocked, part))
    found = [_of_blocked(stats, *reason) for reason in reasons.values()]
    found += _of_state(stats, now_ms)
    found += _of_mqtt(stats)
    found += _of_producer_names(stats)
    found += offload_rules.of_topic(stats)
    found += loss_rules.of_skipped_tags(stats, now_ms)
    transactions = OpenTransactions(stats, now_ms)
    found += transactions.findings()
    found += hold_rules.of_holds(transactions.unexplained(), now_ms)
    for subscription in stats.subscriptions:
        found += subscription_rules.of_subscription(stats, subscription, now_ms, is_partial)
    found = [replace(one, topic=stats.topic) for one in found if not transactions.explains(one)]
    return iter(offload_rules.without_effects(found))


def _of_producer_names(stats: TopicStats) -> Iterator[Finding]:
    name, count = short_name(stats.topic), stats.idle_producer_names
    if count >= MANY_NAMES:
        yield Finding(
            WARNING if count >= TOO_MANY_NAMES else NOTE,
            FindingCode.PRODUCER_NAMES,
            f"{name} remembers many producer names that are not in use, and each makes its loads"
            " and moves slower",
            f"{counted(count, 'producer name')} without a connected producer",
            "let a restarted process use its earlier name, or none; then remove the names that"
            " will not return",
            magnetar("admin topics forget-producers", name, "7d"),
        )


def _of_blocked(stats: TopicStats, blocked: Blocked, part: TopicStats) -> Finding:
    name, text = short_name(stats.topic), blocked.text
    if blocked.reason == UNLOADABLE:
        return unavailable(stats.topic, text)
    if blocked.reason == "backlog_quota" and part.quota is not None:
        return _of_quota(stats, part.quota, part.holds)
    if blocked.reason in _RATES:
        return Finding(
            WARNING,
            FindingCode.RATE_LIMITED,
            f"{name}: {text}",
            "clients wait",
            "raise or remove the limit, or add partitions",
            lifting(text, stats.topic),
        )
    if blocked.reason == "dead_letters":
        return Finding(
            WARNING,
            FindingCode.DEAD_LETTERS_BLOCKED,
            f"dead letters of {name} cannot be moved: {text}",
            "they stay in the backlog",
            "make the dead-letter topic accept messages, or choose another one",
            magnetar("admin topics stats", name),
        )
    if blocked.reason == "exchange":
        return Finding(
            WARNING,
            FindingCode.MESSAGES_HELD,
            f"{name}: {text}",
            "the topic keeps them, and the other queues may have to wait too",
            "make that queue accept them, or delete it",
            magnetar("admin topics stats", name),
        )
    if blocked.reason == "congested":
        return Finding(
            NOTE,
            FindingCode.PRODUCERS_CONGESTED,
            f"{name}: {text}",
            "producers send faster than the bookies store",
            "add bookies, or use faster disks",
            magnetar("admin bookies list"),
        )
    return Finding(
        CRITICAL,
        FindingCode.STORAGE_BLOCKED,
        f"{name} cannot store messages: {text}",
        "producers wait",
        "start or add bookies; or lower the topic's ensemble_size, write_quorum and ack_quorum,"
        " and Kafka's min.insync.replicas if it is set, and unload it",
        magnetar("admin policies effective", topic=name),
    )


def _of_quota(stats: TopicStats, quota: QuotaStats, holds: tuple[HoldStats, ...]) -> Finding:
    name = short_name(stats.topic)
    slowest = next(
        (one for one in stats.subscriptions if one.name == quota.slowest_subscription), None
    )
    keeping = (x for x in holds if x.keeps_messages and x.name and x.kind != TRANSACTION.code)
    largest = next(keeping, None)
    remedy = "consume the backlog"
    if any(one.kind == FIRST_SUBSCRIPTION.code for one in holds):
        cause, remedy = "it has no subscription", WITHOUT_SUBSCRIPTION
    elif largest is not None and largest.kind == PEER.code:
        cause = f"replication to {largest.name} lags"
    elif largest is not None and largest.kind != SUBSCRIPTION.code:
        cause = f"{hold_rules.described(largest)} is behind"
    elif slowest is not None and slowest.backlog_messages:
        state = "is too slow" if slowest.consumers else "has no consumer"
        cause = f"subscription {slowest.name!r} {state}"
    else:
        cause = "it has no subscription" if not stats.subscriptions else "of its backlog"
    limit = "bytes" if 0 <= quota.limit_bytes < quota.backlog_bytes else "age_ms"
    effects = {"producer_hold": "producers wait", "producer_reject": "new messages are refused"}
    return Finding(
        CRITICAL,
        FindingCode.BACKLOG_QUOTA,
        f"{name} exceeds its backlog quota, because {cause}",
        effects.get(quota.policy, "the oldest messages are dropped"),
        f"{remedy}, or raise or remove the policy backlog_quota_{limit}",
        magnetar("admin policies set", f"backlog_quota_{limit}=-1", topic=name),
        subscription="" if slowest is None else slowest.name,
    )


def _of_mqtt(stats: TopicStats) -> Iterator[Finding]:
    name, state = short_name(stats.topic), stats.mqtt
    if state is not None and state.problem:
        yield Finding(
            CRITICAL,
            FindingCode.MESSAGES_UNREADABLE,
            f"{name}: {state.problem}",
            "they get no messages until it can be read",
            "start the bookies that are down",
            magnetar("admin bookies list"),
        )
    keeps_all = any(one.kind == FIRST_SUBSCRIPTION.code for one in stats.holds)
    if state is not None and keeps_all and stats.storage_bytes >= MQTT_KEPT_BYTES:
        yield Finding(
            WARNING,
            FindingCode.SPACE_KEPT,
            f"the MQTT topic {name} has no retention, and has {stats.storage_bytes:,} bytes",
            "it keeps every message, even those that all sessions have received",
            "set a retention above 0; sessions still get what they are owed, and retained messages"
            " stay",
            magnetar("admin policies set", "retention_minutes=60", topic=name),
        )


def _of_state(stats: TopicStats, now_ms: int) -> Iterator[Finding]:
    name = short_name(stats.topic)
    show = magnetar("admin topics stats", name)
    if stats.dropped_messages and stats.topic.startswith("persistent:"):
        quotas = (part.quota for part in stats.partitions or (stats,))
        evicts = any(quota is None or quota.policy == "evict_oldest" for quota in quotas)
        hold = magnetar("admin policies set", "backlog_quota_policy=producer_hold", topic=name)
        yield Finding(
            WARNING,
            FindingCode.MESSAGES_DROPPED,
            f"the backlog quota of {name} has dropped"
            f" {counted(stats.dropped_messages, 'unconsumed message')}",
            "consumers do not get them",
            "raise the quota, or make producers wait instead"
            if evicts
            else "publish them again if they are needed; the quota now drops no more",
            hold if evicts else show,
        )
    if stats.compaction is not None and stats.compaction.last_error:
        yield Finding(
            WARNING,
            FindingCode.COMPACTION_FAILING,
            f"{name} cannot be compacted: {stats.compaction.last_error}",
            "its new messages are not deleted, so it keeps growing",
            "remove that cause; the broker tries again by itself",
            show,
        )
    if draining := [one for one in stats.partitions or (stats,) if one.draining]:
        yield Finding(
            NOTE,
            FindingCode.PARTITIONS_DRAINING,
            f"a resize has removed {short_name(draining[-1].topic)}, but {draining[-1].draining}",
            "the partition stays readable, and is deleted when nothing needs it",
            "wait, or remove that reason",
            show,
        )
    if stats.terminated:
        yield Finding(
            NOTE,
            FindingCode.TERMINATED,
            f"{name} is terminated",
            "it refuses producers permanently, and consumers end at its last message",
            "publish to another topic",
            show,
        )
    if stats.standby:
        yield Finding(
            NOTE,
            FindingCode.STANDBY,
            f"{name} refuses producers: {stats.standby}",
            "it gets messages only by replication",
            "publish to the active cluster, or fail over",
            magnetar("admin clusters list"),
        )
    if stats.waiting_producers:
        holder = repr(stats.producers[0].name) if stats.producers else "another producer"
        yield Finding(
            NOTE,
            FindingCode.PRODUCERS_WAITING,
            f"{name} is held by {holder}, and exclusive access is awaited by"
            f" {counted(stats.waiting_producers, 'producer')}",
            "they cannot publish",
            f"close {holder}",
            show,
        )
    is_idle = any(one.consumers and not one.backlog_messages for one in stats.subscriptions)
    if stats.scheduled_messages and is_idle and not stats.outgoing.messages_per_second:
        yield Finding(
            NOTE,
            FindingCode.DELAYED_MESSAGES,
            f"{name} has only delayed messages: {stats.scheduled_messages:,}",
            f"the next is due in {duration((stats.next_due_ms - now_ms) / 1000)}"
            if stats.next_due_ms
            else "they are half messages, which wait for a producer to commit or roll them back",
            "wait, or move them to an earlier time",
            magnetar("admin schedule list", name),
        )


def of_space(report: SpaceReport) -> Iterator[Finding]:
    """Yield a note if something other than a backlog keeps the topic's closed ledgers."""
    name = short_name(report.topic)
    ledgers = [
        one for part in report.partitions or (report,) for one in part.ledgers if not one.store_only
    ]
    holders = [
        (ledger, held)
        for ledger in ledgers
        if all(one.reason != "open" for one in ledger.held_by)
        for held in ledger.held_by
        if held.reason in ("no_subscription", "retention_time", "retention_for_ever")
    ]
    if holders:
        size_bytes, first = sum(ledger.size_bytes for ledger, _ in holders), holders[0][1]
        is_retained = first.reason != "no_subscription"
        yield Finding(
            severity=NOTE,
            code=FindingCode.SPACE_KEPT,
            problem=f"the space of {name} is not freed: {first.text}",
            effect=f"{size_bytes:,} bytes stay on the bookies",
            remedy="offload the older messages to an object store; or "
            + ("shorten the retention" if is_retained else "subscribe, or set a retention time")
            + ", which deletes them",
            command=magnetar("admin policies set", "retention_minutes=60", topic=name)
            if first.reason != "retention_time"
            else magnetar("admin topics why-space", name),
            topic=report.topic,
        )


def outdated_configs(topic: str, missing: Mapping[str, object]) -> Finding:
    """Return the finding for a topic whose Kafka configs lack these policies."""
    name = short_name(topic)
    changes = [f"{policy}={str(value).lower()}" for policy, value in missing.items()]
    return Finding(
        severity=WARNING,
        code=FindingCode.CONFIGS_OUTDATED,
        problem=f"an older release stored the Kafka configs of {name}, and ignored a part of them",
        effect="it keeps compacted records that Kafka would delete",
        remedy="set its configs again with Kafka's tools, or set these policies; both delete"
        " such records",
        command=magnetar("admin policies set", *changes, topic=name),
        topic=topic,
    )


def without_figures(first: str, count: int) -> Finding:
    name = short_name(first)
    others = f" and {counted(count - 1, 'other topic')}" if count > 1 else ""
    return Finding(
        severity=NOTE,
        code=FindingCode.NOT_CHECKED,
        problem=f"{name}{others} could not be checked: not loaded since the last owner ended",
        effect="totals are too low, and a backlog or a failure to load is not reported",
        remedy="wait while the brokers load them again, or examine each by its name",
        command=magnetar("doctor", name),
        topic=first,
    )


def damaged(topic: str, reason: str) -> Finding:
    base = short_name(TopicName.parse(topic).base.full)
    return Finding(
        severity=CRITICAL,
        code=FindingCode.TOPIC_UNAVAILABLE,
        problem=f"{short_name(topic)} cannot be loaded: {reason}",
        effect="its producers and consumers wait",
        remedy="a ledger that it needs is lost; if no bookie can bring it back, run"
        " `magnetar backup`, and restore the topic's intact messages under another name",
        command=magnetar("backup restore-topic --skip-damaged", base, **{"as": f"{base}-restored"}),
        topic=topic,
    )


def unavailable(topic: str, reason: str) -> Finding:
    return Finding(
        severity=CRITICAL,
        code=FindingCode.TOPIC_UNAVAILABLE,
        problem=f"{short_name(topic)} cannot be loaded: {reason}",
        effect="its producers and consumers wait",
        remedy="start the servers that are down",
        command=magnetar("admin bookies list"),
        topic=topic,
    )
