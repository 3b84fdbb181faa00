"""Finds the open transactions that hold consumers back, so that these are not blamed."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from broker.api.half_messages import Undecided
from broker.api.internal_topics import QUEUE_SUBSCRIPTION
from broker.api.transactions import TransactionInfo, id_in, id_text
from broker.features.groups.feature import GROUP
from broker.features.mqtt.feature import MQTT_SESSION
from broker.service.doctor.findings import (
    LAGGING_S,
    NOTE,
    WARNING,
    FindingCode,
    counted,
    magnetar,
    short_name,
)
from broker.topic.retention.holds import SUBSCRIPTION, TRANSACTION
from magnetar.admin.inspection_values import Finding, Subject
from magnetar.admin.topic_values import HoldStats, TopicStats
from magnetar.quantity import duration
from magnetar.topic import TopicName

KIND: Final = "transactions"
NOTED_S: Final = 5
"""The age from which a transaction that holds somebody back is a note."""
SHOWN_CONSUMERS: Final = 3
_REMEDY: Final = "make its producer commit it, or wait for its timeout; or abort it"
_NOUNS: Final = {one.code: one.noun for one in (SUBSCRIPTION, GROUP, MQTT_SESSION)}
_BLAME: Final = (FindingCode.CONSUMERS_SLOW, FindingCode.NOT_ACKNOWLEDGING, FindingCode.GROUP_LAGS)

_Key = tuple[str, str]
"""The kind and the name of a subscription, group or session."""


class OpenTransactions:
    """The open transactions that have published to a topic, and who waits for them."""

    def __init__(self, stats: TopicStats, now_ms: int) -> None:
        self._stats = stats
        self._now_ms = now_ms
        self._waiting: dict[str, list[_Key]] = {}
        self._explained: set[_Key] = set()
        """Those that lag only where they wait for an old transaction."""
        if not any(one.kind == TRANSACTION.code for one in stats.holds):
            return
        lagging: set[_Key] = set()
        for part in stats.partitions or (stats,):
            open_ones = (one for one in part.holds if one.kind == TRANSACTION.code)
            first = max(open_ones, key=lambda one: one.backlog_messages, default=None)
            for one in _consumers(part):
                if first is not None and _waits_for(one, first):
                    self._waiting.setdefault(first.name, []).append((one.kind, one.name))
                    if self._age_s(first) >= NOTED_S:
                        self._explained.add((one.kind, one.name))
                elif self._age_s(one) >= LAGGING_S:
                    lagging.add((one.kind, one.name))
        self._explained -= lagging

    def _age_s(self, hold: HoldStats) -> float:
        return (self._now_ms - (hold.oldest_backlog_ms or self._now_ms)) / 1000

    def findings(self) -> Iterator[Finding]:
        """Yield a warning for each old transaction, and a note for a newer one that is awaited."""
        for hold in (one for one in self._stats.holds if one.kind == TRANSACTION.code):
            age_s, waiting = self._age_s(hold), [*dict.fromkeys(self._waiting.get(hold.name, ()))]
            if age_s < (NOTED_S if waiting else LAGGING_S):
                continue
            own_id = hold.name.removeprefix("transaction ")
            name = hold.name if id_in(own_id) is None else own_id
            messages = counted(hold.backlog_messages, "message")
            found = _finding(
                self._stats.topic,
                name,
                f"has been open in {short_name(self._stats.topic)} for {duration(age_s)}",
                f"it holds back {messages} from {_listed(waiting) or 'all consumers'}",
                WARNING if age_s >= LAGGING_S else NOTE,
            )
            subscriptions = (name for kind, name in waiting if kind == SUBSCRIPTION.code)
            yield replace(found, subscription=next(subscriptions, ""))

    def unexplained(self) -> TopicStats:
        """Return the statistics without the groups and sessions that only wait."""
        if not self._explained:
            return self._stats
        holds = (one for one in self._stats.holds if (one.kind, one.name) not in self._explained)
        return replace(self._stats, holds=tuple(holds))

    def explains(self, finding: Finding) -> bool:
        """Return whether a finding about a subscription is only the effect of a transaction."""
        if (SUBSCRIPTION.code, finding.subscription) not in self._explained:
            return False
        if finding.code == FindingCode.NO_CONSUMERS:  # a warning must not give way to a note
            return any(one.severity == WARNING for one in self.findings())
        return finding.code in _BLAME


def _consumers(part: TopicStats) -> Iterator[HoldStats]:
    for one in part.subscriptions:
        if one.backlog_messages:
            yield HoldStats(
                SUBSCRIPTION.code, one.name, one.backlog_messages, one.oldest_backlog_ms
            )
    yield from (one for one in part.holds if one.kind in (GROUP.code, MQTT_SESSION.code))


def _waits_for(consumer: HoldStats, transaction: HoldStats) -> bool:
    if consumer.kind == GROUP.code:  # one with read_uncommitted gets further
        return consumer.backlog_messages == transaction.backlog_messages
    if consumer.kind == MQTT_SESSION.code:  # it gets the later messages of other producers
        return consumer.oldest_backlog_ms == transaction.oldest_backlog_ms
    is_earlier = 0 < consumer.oldest_backlog_ms < transaction.oldest_backlog_ms
    return consumer.backlog_messages <= transaction.backlog_messages and not is_earlier


def _listed(consumers: Sequence[_Key]) -> str:
    names = [
        "its queue" if key == (SUBSCRIPTION.code, QUEUE_SUBSCRIPTION) else _named(*key)
        for key in consumers[:SHOWN_CONSUMERS]
    ]
    more = len(consumers) - len(names)
    return ", ".join(names) + f" and {more:,} more" * bool(more)


def _named(kind: str, name: str) -> str:
    return f"{_NOUNS[kind]} {name!r}"


def _finding(topic: str, name: str, problem: str, effect: str, severity: str = WARNING) -> Finding:
    parsed = TopicName.parse(topic)
    namespace = f"{parsed.tenant}/{parsed.namespace}"
    return Finding(
        severity=severity,
        code=FindingCode.TRANSACTION_OPEN,
        problem=f"transaction {name!r} {problem}",
        effect=effect,
        remedy=_REMEDY,
        command=magnetar("admin transactions abort", name, namespace=namespace),
        topic=parsed.base.full,
        subject=Subject(KIND, namespace, name),
    )


def of_pending(info: TransactionInfo, topic: str, consumer: _Key, now_ms: int) -> Finding:
    """Return the finding for an old transaction's acknowledgements or offsets in a topic.

    Its `subscription` has the name of the subscription or group.
    """
    kind, name = consumer
    what = "offsets" if kind == GROUP.code else "acknowledgements"
    found = _finding(
        topic,
        info.transactional_id or id_text(info.transaction_id),
        f"has been open for {duration((now_ms - info.begun_ms) / 1000)}, with {what} of"
        f" {_named(*consumer)} of {short_name(TopicName.parse(topic).base.full)}",
        "its members cannot take over those partitions, and its lag does not fall"
        if kind == GROUP.code
        else "those messages stay in the backlog, and are not delivered again",
    )
    return replace(found, subscription=name)


def of_half_message(topic: str, oldest: Undecided, now_ms: int) -> Finding:
    """Return the finding for the half message whose decision is overdue for the longest time."""
    name = TopicName.parse(topic).base
    namespace = f"{name.tenant}/{name.namespace}"
    return Finding(
        severity=WARNING,
        code=FindingCode.TRANSACTION_OPEN,
        problem=f"half message {oldest.message_id!r} of {short_name(name.full)} has been undecided"
        f" for {duration((now_ms - oldest.publish_time_ms) / 1000)}",
        effect="no consumer gets it, and it has no timeout",
        remedy="connect a producer of the topic whose transaction checker decides it;"
        " or roll it back",
        command=magnetar(
            "admin transactions abort", f"{name.local}@{oldest.scheduled_id}", namespace=namespace
        ),
        topic=name.full,
        subject=Subject(KIND, namespace, f"{name.local}@"),
    )


def without_effects(findings: Sequence[Finding], of_features: Iterable[Finding]) -> list[Finding]:
    """Drop the repeats from other partitions, and the findings that a transaction explains.

    `of_features` are those of `findings` that do not follow from the statistics of topics.
    """
    causes = {
        (one.subject, one.topic, one.subscription, one.effect): one
        for one in findings
        if one.code == FindingCode.TRANSACTION_OPEN
    }
    pending = {
        (one.topic, one.subscription)
        for one in of_features
        if one.code == FindingCode.TRANSACTION_OPEN and one.subscription
    }
    others = (
        one
        for one in findings
        if one.code != FindingCode.TRANSACTION_OPEN
        and not (one.code in _BLAME and (one.topic, _consumer_of(one)) in pending)
        and not any(_is_named_by(cause, one) for cause in causes.values())
    )
    return [*causes.values(), *others]


def _consumer_of(finding: Finding) -> str:
    return finding.subscription or (finding.subject.name if finding.subject else "")


def _is_named_by(cause: Finding, finding: Finding) -> bool:
    """Return whether a finding calls a device slow that a transaction holds back."""
    if finding.code != FindingCode.CONSUMERS_SLOW or finding.subject is None:
        return False
    named = _named(MQTT_SESSION.code, finding.subject.name)
    return cause.topic == finding.topic and named in cause.effect
