"""Plugs transactions into a topic, as their participant or as their coordinator.

The log itself knows which ordinals are open or aborted, because all its readers depend on that.
See `broker.topic.state.transaction_state`.
"""

from collections.abc import Iterator
from typing import override

from broker.api.transactions import shown
from broker.features.groups.feature import Groups
from broker.features.transactions import records
from broker.features.transactions.context import TransactionContext
from broker.features.transactions.coordinator import TransactionCoordinator
from broker.features.transactions.participant import Participant
from broker.features.transactions.records import CoordinatorRecord
from broker.features.transactions.store import TransactionStore
from broker.features.transactions.transactional_ids import TransactionalIds
from broker.topic.feature import TopicFeature
from broker.topic.log.topic_log import TopicLog
from broker.topic.retention.holds import TRANSACTION, Hold
from broker.topic.state.replication_state import ReplicationState
from broker.topic.topic import Topic
from magnetar.errors import MagnetarError


class TransactionFeature(TopicFeature):
    """The transactions in which a topic takes part, and those that it coordinates."""

    records = records.FORMAT

    def __init__(self, topic: Topic, context: TransactionContext) -> None:
        self._topic = topic
        self._context = context
        self.store = TransactionStore()
        self._participant: Participant | None = None
        self._coordinator: TransactionCoordinator | None = None
        self._ids: TransactionalIds | None = None

    def open_participant(self) -> Participant:
        if self._participant is None:
            topic = self._topic
            self._participant = Participant(
                topic, lambda: topic.features.open(Groups).open_coordinator(), self._context
            )
        return self._participant

    def open_coordinator(self) -> TransactionCoordinator:
        """Return the coordinator of the transactions that this internal topic stores."""
        if self._coordinator is None:
            topic = self._topic
            self._coordinator = TransactionCoordinator(
                topic, self.store, topic.write_state, self._context
            )
        return self._coordinator

    def open_transactional_ids(self) -> TransactionalIds:
        """Return the transactional ids that this internal topic stores."""
        if self._ids is None:
            self._ids = TransactionalIds(self.open_coordinator())
        return self._ids

    @override
    def restore(self, record: CoordinatorRecord) -> None:
        self.store.apply(record)

    @override
    def snapshot(self) -> Iterator[CoordinatorRecord]:
        return self.store.snapshot()

    @override
    def holds(self) -> Iterator[Hold]:
        for transaction_id in self.store.unfinished:  # they need the topic, but no message
            yield Hold(TRANSACTION, shown(transaction_id), self._topic.log.end_ordinal)

    @property
    @override
    def in_use(self) -> bool:
        return bool(self.store.unfinished)

    @staticmethod
    @override
    def is_needed(log: TopicLog, replication: ReplicationState) -> bool:
        return bool(log.transactions.open)

    @override
    def loaded(self) -> None:
        if self._topic.log.transactions.open:
            self.open_participant()
        if self.store.unfinished or self.store.producers:
            self.open_transactional_ids()

    @override
    def maintain(self) -> None:
        if self._ids is not None:
            self._ids.maintain()

    @override
    def deadlines_ms(self) -> Iterator[int]:
        retention_ms = self._context.limits.transactional_id_retention_ms
        for producer in self.store.producers.values():
            yield producer.used_ms + retention_ms

    @override
    async def hand_off(self) -> None:
        if self._coordinator is not None:
            self._coordinator.write_finished()

    @override
    def close(self, error: MagnetarError) -> None:
        for one in (self._participant, self._coordinator):
            if one is not None:
                one.close()


def count_unfinished(topic: Topic) -> int:
    """Return the number of unfinished transactions that a topic coordinates."""
    found = topic.features.get(TransactionFeature)
    return 0 if found is None else len(found.store.unfinished)
