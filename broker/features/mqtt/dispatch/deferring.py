"""Keeps the messages of open transactions out of the sessions' queues until they commit (T12)."""

from collections.abc import Iterable
from functools import cache

from broker.features.mqtt.dispatch.delivery import Delivery
from broker.features.mqtt.state.journal import Journal
from broker.features.mqtt.state.records import Decided, Deferred, Queued
from broker.features.mqtt.state.session import MqttSession
from broker.features.mqtt.state.store import MqttStore
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.transaction_state import TransactionState


class Deferring:
    """Lets routing continue past an open transaction. Its callers must commit the journal."""

    def __init__(
        self, transactions: TransactionState, store: MqttStore, journal: Journal, delivery: Delivery
    ) -> None:
        self._transactions = transactions
        self._store = store
        self._journal = journal
        self._delivery = delivery
        self._awaited: set[int] | None = None
        """The open transactions that sessions may be waiting for. None until the first check."""
        self._stalled: dict[MqttSession, None] = {}

    def _is_open(self, ordinal: int) -> bool:
        state = self._transactions
        return ordinal >= state.open_from and any(ordinal in x.ranges for x in state.open.values())

    def open_entries(self, entries: Iterable[StoredEntry]) -> set[int]:
        """Return the first ordinals of the entries whose transactions are open.

        The deferred messages of committed transactions are queued first, because they must precede
        these entries.
        """
        self._release()
        found = {one.first_ordinal for one in entries if self._is_open(one.first_ordinal)}
        if found:
            self._awaited = {*self._transactions.open}
        return found

    def defer(self, session: MqttSession, queued: Queued) -> None:
        fields = queued.ordinal, queued.qos, queued.retain, queued.identifiers
        self._journal.change(Deferred(session.id, *fields), session.is_durable)

    def stall(self, session: MqttSession) -> None:
        """Pause a lagging session until a transaction ends, as it can defer no more messages."""
        session.is_stalled, self._stalled[session] = True, None

    def _release(self) -> None:
        transactions, store = self._transactions, self._store
        if self._awaited is not None and self._awaited <= transactions.open.keys():
            return
        is_open = cache(self._is_open)
        for session in [*store.deferring]:
            for one in [x for x in session.deferred.values() if not is_open(x.ordinal)]:
                self._journal.change(Decided(session.id, one.ordinal), session.is_durable)
                if one.ordinal not in transactions.aborted:
                    self._delivery.queue(session, Queued(*one))
        for session in self._stalled:
            session.is_stalled = False
            self._delivery.wake(session)
        self._stalled.clear()
        self._awaited = {*transactions.open} if store.deferring else set()
