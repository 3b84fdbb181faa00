"""The one list of who still needs a topic's messages.

Retention, the backlog quota, deletion, the space report, the statistics and the summary of an
unloaded topic all read it. A `HoldKind` says how they treat each kind.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from broker.api.transactions import shown
from broker.features.mqtt.stats import slowest_session
from tenants.policies import BacklogQuotaPolicy

if TYPE_CHECKING:
    from broker.topic.topic import Topic


@dataclass(frozen=True, slots=True, eq=False)
class HoldKind:
    """A kind of client or feature that needs messages."""

    code: str
    """The name for programs, in statistics and in the record of an unloaded topic."""
    noun: str
    reason: str
    """The code with which the space report explains a ledger that this kind keeps."""
    is_backlog: bool
    """Whether the backlog quota counts the messages that this kind keeps."""
    before_deletion: str = ""
    """What to do before the topic can be deleted, or "" if this kind does not prevent that."""


SUBSCRIPTION: Final = HoldKind("subscription", "subscription", "unconsumed", True, "delete them")
FIRST_SUBSCRIPTION: Final = HoldKind(
    "first_subscription", "the first subscription", "no_subscription", True
)
GROUP: Final = HoldKind("group", "consumer group", "unconsumed", True, "delete them")
MQTT_SESSION: Final = HoldKind("mqtt_session", "MQTT session", "unconsumed", True, "end them")
PEER: Final = HoldKind("peer", "cluster", "unreplicated", True, "wait until they are replicated")
# The next two end only if producers can go on, so a quota that counted them might never be met.
TRANSACTION: Final = HoldKind(
    "transaction", "open transaction", "open_transaction", False, "commit or abort them"
)
COMPACTION: Final = HoldKind("compaction", "compaction", "uncompacted", False)


class Hold(NamedTuple):
    """One client or feature, and the first message that it needs."""

    kind: HoldKind
    name: str
    ordinal: int
    keeps: bool = True
    """Whether retention waits for it. If not, it gets what retention has left."""

    def __str__(self) -> str:
        return f"{self.kind.noun} {self.name!r}" if self.name else self.kind.noun


class Holds:
    """Lists the holds of one loaded topic."""

    __slots__ = ("_slowest_session", "_topic")

    def __init__(self, topic: Topic) -> None:
        self._topic = topic
        self._slowest_session: tuple[int, str] | None = None

    def __iter__(self) -> Iterator[Hold]:
        topic, log = self._topic, self._topic.log
        policies, start = topic.policies, log.offsets.start
        dropped_below = max(start, topic.quota.evicted_below)
        is_subscribed = False
        for one in topic.state.subscriptions.values():
            is_subscribed |= one.durable
            yield Hold(SUBSCRIPTION, one.name, one.durable_floor, one.durable)
        if not (is_subscribed or policies.expires_unsubscribed or topic.compactor.has_policy):
            yield Hold(FIRST_SUBSCRIPTION, "", dropped_below)
        evicts = policies.backlog_quota_policy is BacklogQuotaPolicy.EVICT_OLDEST
        groups_keep = not (policies.retention_ms or evicts)  # K6
        for name, group in log.offsets.groups.items():
            yield Hold(GROUP, name, max(group.offset, start), groups_keep)
        if topic.state.mqtt is not None:
            floor, name = self._slowest_session or self.refresh()
            yield Hold(MQTT_SESSION, name, max(floor, dropped_below))
        for transaction_id, transaction in log.transactions.open.items():
            first = transaction.ranges.first if transaction.ranges else log.end_ordinal
            yield Hold(
                TRANSACTION, transaction.info.transactional_id or shown(transaction_id), first
            )
        for transaction_id in topic.state.transactions.unfinished:  # as their coordinator
            yield Hold(TRANSACTION, shown(transaction_id), log.end_ordinal)
        for peer, floor in topic.replication.floors().items():
            yield Hold(PEER, peer, floor)
        if (uncompacted := topic.compactor.needed_from) is not None:
            yield Hold(COMPACTION, "", uncompacted, not topic.compactor.follows_retention)

    def refresh(self) -> tuple[int, str]:
        """Find the slowest MQTT session, which stands for all of them until the next call.

        That takes a pass over all their queues. An old result only keeps more.
        """
        if (store := self._topic.state.mqtt) is None:
            return 0, ""
        floor, name = slowest_session(store)
        first = next((one.share or one.opened.client_id for one in store.sessions.values()), "")
        self._slowest_session = min(floor, store.durable_ordinal), name or first
        return self._slowest_session

    def of_kind(self, kind: HoldKind) -> list[Hold]:
        return [one for one in self if one.kind is kind]

    def kept_from(self, *ignored: HoldKind) -> int:
        """Return the first ordinal that must not be deleted, or the end of the log."""
        kept = (one.ordinal for one in self if one.keeps and one.kind not in ignored)
        log = self._topic.log
        return log.gaps.skip(min([log.end_ordinal, *kept]))

    def backlog_start(self, hold: Hold) -> int:
        """Return where a hold's backlog starts, counting acknowledgements that are not durable."""
        if hold.kind is SUBSCRIPTION:
            return self._topic.state.subscriptions[hold.name].cursor.floor
        return hold.ordinal

    def backlog_messages(self, hold: Hold) -> int:
        """Return the number of messages that a hold still has to get."""
        topic = self._topic
        if hold.kind is SUBSCRIPTION:
            subscription = topic.state.subscriptions[hold.name]
            return 0 if subscription.deleted else subscription.backlog_messages
        if hold.kind is PEER:  # it does not get what came from there
            peers = topic.replication.peers()
            return sum(one.backlog_messages for one in peers if one.cluster == hold.name)
        return topic.log.messages_between(hold.ordinal, topic.log.end_ordinal)

    def preventing_deletion(self) -> list[Hold]:
        """Return the holds that only a forced deletion of the topic may ignore."""
        self.refresh()
        return [
            one
            for one in self
            if one.kind.before_deletion
            and one.name
            and (one.kind is not PEER or self.backlog_messages(one))
        ]
