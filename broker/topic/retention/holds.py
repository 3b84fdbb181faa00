"""The one list of who still needs a topic's messages.

Retention, the backlog quota, deletion, the space report, the statistics and the summary of an
unloaded topic all read it. A `HoldKind` says how they treat each kind. A feature adds its own
through `TopicFeature.holds`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from broker.api.transactions import shown
from magnetar.dead_letter import REDRIVE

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
    is_sparse: bool = False
    """Whether it needs only the messages of `TopicFeature.owed`, which can be copied."""
    omits_aborted: bool = False
    """Whether its backlog leaves out aborted and redriven messages, which clients may not pass."""


SUBSCRIPTION: Final = HoldKind("subscription", "subscription", "unconsumed", True, "delete them")
FIRST_SUBSCRIPTION: Final = HoldKind(
    "first_subscription", "the first subscription", "no_subscription", True
)
SKIPPED: Final = HoldKind("skipped", "the skipped messages", "skipped", False)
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
    messages: int | None = None
    """How many messages it needs, if not all from `ordinal` on."""

    def __str__(self) -> str:
        return f"{self.kind.noun} {self.name!r}" if self.name else self.kind.noun


class KindBacklog(NamedTuple):
    """The backlog of all consumers of one kind, such as all groups. Each counts for itself."""

    kind: str
    """The `HoldKind.code`."""
    messages: int
    unattended_messages: int
    """The part that nobody is consuming."""


class Holds:
    """Lists the holds of one loaded topic."""

    __slots__ = ("_topic",)

    def __init__(self, topic: Topic) -> None:
        self._topic = topic

    def __iter__(self) -> Iterator[Hold]:
        topic, log = self._topic, self._topic.log
        policies, start = topic.policies, log.offsets.start
        dropped_below = max(start, topic.quota.evicted_below)
        is_subscribed = False
        for one in topic.state.subscriptions.values():
            is_subscribed |= one.durable
            yield Hold(SUBSCRIPTION, one.name, one.durable_floor, one.durable)
        if not (policies.expires_unsubscribed or topic.compactor.has_policy):
            if not is_subscribed:
                yield Hold(FIRST_SUBSCRIPTION, "", dropped_below)
            elif (skipped := topic.skipped.hold()) is not None:
                yield skipped
        for feature in topic.features:
            for hold in feature.holds():
                lowest = dropped_below if hold.keeps and hold.kind.is_backlog else start
                yield hold if hold.ordinal >= lowest else hold._replace(ordinal=lowest)
        for transaction_id, transaction in log.transactions.open.items():
            first = transaction.ranges.first if transaction.ranges else log.end_ordinal
            yield Hold(
                TRANSACTION, transaction.info.transactional_id or shown(transaction_id), first
            )
        for peer, floor in topic.replication.floors().items():
            yield Hold(PEER, peer, floor)
        if (uncompacted := topic.compactor.needed_from) is not None:
            yield Hold(COMPACTION, "", uncompacted, not topic.compactor.follows_retention)

    def refresh(self) -> None:
        """Make the holds of features exact. Between two calls, they may keep more than needed."""
        for feature in self._topic.features:
            feature.refresh_holds()

    def of_kind(self, kind: HoldKind) -> list[Hold]:
        return [one for one in self if one.kind is kind]

    def kept_from(self, *ignored: HoldKind) -> int:
        """Return the first ordinal that must not be deleted, or the end of the log."""
        kept = (one.ordinal for one in self if one.keeps and one.kind not in ignored)
        log = self._topic.log
        return log.gaps.skip(min([log.end_ordinal, *kept]))

    def in_log(self) -> Iterator[Hold]:
        """Yield the holds, each from the first message that it has to read from the log."""
        below = self._topic.owed.runs.below
        for one in self:
            yield one._replace(ordinal=below) if one.kind.is_sparse and one.ordinal < below else one

    def log_kept_from(self, *, once_copied: bool = False) -> int:
        """Like `kept_from`, but without the messages that were copied, or that can be."""
        log, copies = self._topic.log, once_copied and self._topic.owed.can_copy
        kept = (x.ordinal for x in self.in_log() if x.keeps and not (copies and x.kind.is_sparse))
        return log.gaps.skip(min([log.end_ordinal, *kept]))

    def backlog_start(self, hold: Hold) -> int:
        """Return where a hold's backlog starts, counting acknowledgements that are not durable."""
        if hold.kind is SUBSCRIPTION:
            return self._topic.state.subscriptions[hold.name].cursor.floor
        return hold.ordinal

    def oldest_message(self, hold: Hold) -> int:
        """Return the ordinal of the first message that `backlog_messages` may count."""
        start = self._stored_start(hold)
        return self._topic.log.first_visible(start) if hold.kind.omits_aborted else start

    def _stored_start(self, hold: Hold) -> int:
        """Return the `backlog_start`, or the first stored message if that one was deleted.

        A subscription's cursor is moved instead, and a sparse hold may have copies.
        """
        start = self.backlog_start(hold)
        if hold.kind is SUBSCRIPTION or hold.kind.is_sparse:
            return start
        return max(start, self._topic.log.deleted_below)

    def backlog_messages(self, hold: Hold) -> int:
        """Return the number of messages that a hold still has to get."""
        topic = self._topic
        if hold.kind is SUBSCRIPTION:
            subscription = topic.state.subscriptions[hold.name]
            return 0 if subscription.deleted else subscription.backlog_messages
        if hold.kind is PEER:  # it does not get what came from there
            peers = topic.replication.peers()
            return sum(one.backlog_messages for one in peers if one.cluster == hold.name)
        if hold.messages is not None:
            return hold.messages
        log = topic.log
        count = log.visible_between if hold.kind.omits_aborted else log.messages_between
        return count(self._stored_start(hold), log.end_ordinal)

    def backlogs(self) -> list[KindBacklog]:
        """Return the backlog of the subscriptions, and then those of the features' consumers."""
        messages = unattended = 0
        for one in self._topic.state.subscriptions.values():
            messages += (backlog := one.backlog_messages)
            if not one.consumers and one.name != REDRIVE:
                unattended += backlog
        total = KindBacklog(SUBSCRIPTION.code, messages, unattended)
        return [total, *filter(None, (one.backlog() for one in self._topic.features))]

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
