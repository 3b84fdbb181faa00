"""Chooses how a consumer gets a part of a batch, and limits its acknowledgements to that part (P4).

docs/adr/pulsar.md describes the behaviour of the clients on which this relies.
"""

from collections.abc import Sequence
from typing import Final

from broker.api.requests import WHOLE_ENTRY, Delivery, EntryKey, MessagePosition
from broker.protocols.pulsar.client import PulsarClient
from broker.protocols.pulsar.index_support import Guesses, IndexSupport
from broker.protocols.pulsar.outbound import Outbound, PartForm
from broker.topic.dispatch.consumer_session import ConsumerSession
from magnetar.entry import parse_prefix
from serverlib.runtime.cycles import free_when_unused

JAVA_ACKNOWLEDGES_BY_INDEX: Final = (4, 1, 0)
"""From this version on, Java's client does so by default."""
JAVA_COMPLETES_PARTS: Final = (4, 2, 4)
"""This version acknowledges an entry once the messages in the delivery's bitmap are done."""
SPARE_ENTRIES: Final = 1_000


class BatchParts:
    """The parts of batches that one consumer got under their entries' ids."""

    def __init__(self, client: PulsarClient, session: ConsumerSession, guesses: Guesses) -> None:
        self._client = client
        self._session = session
        self._support = IndexSupport(
            guesses,
            (session.topic, session.subscription_name, client.version),
            clock=client.broker.clock,
            on_timeout=self._take_back_unconfirmed,
        )
        self._unconfirmed: dict[EntryKey, None] = {}
        self._with_gaps: set[EntryKey] = set()
        self._prune_at = SPARE_ENTRIES

    @property
    def is_empty(self) -> bool:
        """Whether no part of a batch is remembered."""
        return not (self._with_gaps or self._unconfirmed)

    def form_of(self, delivery: Delivery) -> PartForm:
        """Return the form for a delivery of a shared subscription, and remember it."""
        key = delivery.ledger_id, delivery.entry_id
        if not delivery.skip:
            self._with_gaps.discard(key)
            return PartForm.BITMAP
        skipped = int.from_bytes(delivery.skip, "little")
        first_ordinal = parse_prefix(delivery.entry)[0].first_ordinal
        is_rest = self._session.are_acknowledged(first_ordinal, skipped)
        by_default = self._client.java_version >= JAVA_ACKNOWLEDGES_BY_INDEX
        if is_rest:
            self._with_gaps.discard(key)
            if self._client.is_cpp_client and delivery.redelivery_count:
                return PartForm.SINGLES  # it would make dead letters of the skipped messages too
            completes = self._completes_rest(key, default=by_default)
            return PartForm.BITMAP if completes else PartForm.SINGLES
        # Java can make dead letters of a redelivery, and then acknowledges its whole entry.
        if not self._client.java_version or delivery.redelivery_count:
            return PartForm.SINGLES
        if not self._relies_on_indexes(key, default=by_default):
            return PartForm.SINGLES
        self._with_gaps.add(key)
        return PartForm.GAPS

    def without_acknowledged(self, delivery: Delivery, whole: Outbound) -> Outbound:
        """Add a bitmap to an encrypted batch, unless the client could then not acknowledge it."""
        ordinal = parse_prefix(delivery.entry)[0].first_ordinal
        left = self._session.partly_acknowledged.get(ordinal, 0) & ((1 << whole.messages) - 1)
        key = delivery.ledger_id, delivery.entry_id
        if left and whole.messages > 1 and self._completes_rest(key, default=True):
            return whole._replace(pending=left)
        return whole

    def _completes_rest(self, key: EntryKey, *, default: bool) -> bool:
        """Return whether the client is expected to acknowledge a batch that has a bitmap."""
        if self._client.java_version >= JAVA_COMPLETES_PARTS:
            return True
        return self._relies_on_indexes(key, default=default)

    def _relies_on_indexes(self, key: EntryKey, *, default: bool) -> bool:
        if not self._support.assume(default=default):
            return False
        if len(self._with_gaps) + len(self._unconfirmed) > self._prune_at:
            self._prune()
        if not self._support.is_confirmed:
            self._unconfirmed[key] = None
        return True

    def _prune(self) -> None:
        is_tracked = self._session.is_tracked
        self._with_gaps = set(filter(is_tracked, self._with_gaps))
        self._unconfirmed = dict.fromkeys(filter(is_tracked, self._unconfirmed))
        self._prune_at = 2 * (len(self._with_gaps) + len(self._unconfirmed)) + SPARE_ENTRIES

    def _take_back_unconfirmed(self) -> None:
        positions = [MessagePosition(*key) for key in self._unconfirmed]
        self._unconfirmed.clear()
        self._session.give_back(positions)

    def expect_no_indexes(self, key: EntryKey) -> None:
        """Note that an entry was acknowledged as a whole, or sent as single messages after all."""
        if key in self._unconfirmed:
            del self._unconfirmed[key]
            if not self._unconfirmed:
                self._support.stop_waiting()

    def allows_all(self, positions: Sequence[MessagePosition]) -> bool:
        """Return True if `may_acknowledge` would allow each position, and learn nothing from it."""
        if not self.is_empty or self._session.has_divided:
            return False
        if self._support.is_confirmed or not positions:
            return True
        return not any([one.batch_mask for one in positions])

    def may_acknowledge(self, position: MessagePosition) -> bool:
        """Return False for a whole entry of which the consumer has only a part."""
        if position.batch_mask and not self._support.is_confirmed:
            self._support.confirm()
            self._unconfirmed.clear()
        if position.batch_mask or position.batch_index != WHOLE_ENTRY:
            return True
        key = position.ledger_id, position.entry_id
        self.expect_no_indexes(key)
        if key in self._with_gaps:
            if self._session.has_entry(key):
                self._session.give_back([position])
            return False
        return not (self._client.java_version and self._session.is_divided(key))

    def close(self) -> None:
        self._support.cancel_timer()
        free_when_unused(self)
