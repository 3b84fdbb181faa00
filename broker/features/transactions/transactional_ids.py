"""The transactions of Kafka's producers, which name them by a transactional id (X7).

An id has at most one transaction at a time. It begins with its first participant.
"""

from collections.abc import Sequence
from typing import Final

from broker.api.transactions import NO_PRODUCER, ProducerEpoch, Status, TransactionInfo
from broker.features.transactions.api import (
    StillEnding,
    TransactionalIdDescription,
    UnknownProducer,
)
from broker.features.transactions.coordinator import TransactionCoordinator
from broker.features.transactions.records import ProducerStored
from broker.features.transactions.store import Unfinished
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument, ProducerFenced

MAX_EPOCH: Final = 0x7FFF - 2
"""After this epoch, a producer gets a new id. A timeout can still raise it by one."""
EXPIRY_INTERVAL_S: Final = 600.0


class TransactionalIds:
    """The transactional ids of one coordinator, each with its producer id and epoch."""

    def __init__(self, coordinator: TransactionCoordinator) -> None:
        self._coordinator = coordinator
        self._store = coordinator.store
        self._context = coordinator.context
        self._next_expiry_s = 0.0

    async def init(self, name: str, timeout_ms: int, known: ProducerEpoch) -> ProducerEpoch:
        """Fence all earlier instances, abort their transaction, and return the caller's epoch.

        `known` is the caller's epoch so far, or NO_PRODUCER for a new instance. Raises StillEnding,
        ProducerFenced or InvalidArgument.
        """
        coordinator = self._coordinator
        async with coordinator.request():
            coordinator.check_timeout(timeout_ms)
            stored = self._store.producers.get(name)
            if stored is None:
                self._check_count()
            elif self._predates_restore(stored) and not _was_fenced(known, stored):
                stored = None  # the caller may have an epoch that the restore has lost
            elif known not in (NO_PRODUCER, stored.producer, stored.previous):
                raise _fenced(name)
            is_repeat = stored is not None and NO_PRODUCER != known == stored.previous
            producer = stored.producer if stored and is_repeat else self._following(stored)
            now_ms = coordinator.now_ms()
            coordinator.write([ProducerStored(name, producer, known, timeout_ms, now_ms)])
            if (earlier := self._store.by_transactional_id.get(name)) is not None:
                if earlier.status is Status.OPEN:
                    coordinator.decide(earlier, Status.ABORTED)
                await self._wait_for(earlier)
            await coordinator.confirm()
            return producer

    def _check_count(self) -> None:
        if len(self._store.producers) >= (limit := self._context.limits.max_transactional_ids):
            raise InvalidArgument(
                f"limit of transactional ids reached ({limit:,} per coordinator; setting"
                " transactions.max_transactional_ids)"
            )

    def _predates_restore(self, stored: ProducerStored) -> bool:
        """Return whether the producer may be in a transaction that a restore has lost (X10)."""
        return stored.used_ms < self._coordinator.restored_ms

    def _following(self, stored: ProducerStored | None) -> ProducerEpoch:
        if stored and stored.producer.epoch < MAX_EPOCH:
            return stored.producer._replace(epoch=stored.producer.epoch + 1)
        context = self._context
        return ProducerEpoch((context.random.getrandbits(62) ^ context.clock.wall_ms()) + 1, 0)

    async def _wait_for(self, transaction: Unfinished) -> None:
        if not await self._coordinator.finished(transaction):
            raise StillEnding("the previous transaction is still ending; try again")

    def _current(self, name: str, producer: ProducerEpoch) -> ProducerStored:
        stored = self._store.producers.get(name)
        if stored is None or stored.producer.producer_id != producer.producer_id:
            raise UnknownProducer(
                f"transactional id {quoted(name)} has expired or has another producer id"
            )
        if self._predates_restore(stored):
            raise UnknownProducer(
                f"transactional id {quoted(name)} was last used before a restore; abort the"
                " transaction, or initialize the producer again"
            )
        if stored.producer != producer:
            raise _fenced(name)
        return stored

    async def add(
        self, name: str, producer: ProducerEpoch, topics: Sequence[str], role: str = ""
    ) -> None:
        """Add participants to the id's open transaction, and begin one if there is none.

        Raises UnknownProducer, ProducerFenced, or StillEnding if the previous transaction does not
        finish in time.
        """
        coordinator, transactions = self._coordinator, self._store.by_transactional_id
        async with coordinator.request():
            self._current(name, producer)
            while (found := transactions.get(name)) is not None and not _is_open(found, producer):
                await self._wait_for(found)
            timeout_ms = self._current(name, producer).timeout_ms
            if found is None:
                coordinator.check_size(len(topics))
                found = coordinator.start(
                    TransactionInfo(
                        role=role, timeout_ms=timeout_ms, transactional_id=name, producer=producer
                    )
                )
            await coordinator.join(found, topics)

    async def end(self, name: str, producer: ProducerEpoch, status: Status) -> None:
        """End the open transaction. Without one, the request must repeat the last decision."""
        async with self._coordinator.request():
            stored = self._store.producers.get(name)
            if stored and status is Status.ABORTED and self._predates_restore(stored):
                await self._coordinator.confirm()  # clients abort before they ask for a new epoch
                return
            last = self._current(name, producer).status
            found = self._store.by_transactional_id.get(name)
            if found is not None and found.info.producer == producer:
                await self._coordinator.decide_and_wait(found, status)
            elif last is status or (last, status) == (Status.OPEN, Status.ABORTED):
                await self._coordinator.confirm()
            else:
                raise InvalidArgument(f"transactional id {quoted(name)} has no open transaction")

    def describe(self, name: str) -> TransactionalIdDescription | None:
        """Return the id's producer and its current or last transaction; None for an unknown id."""
        if (stored := self._store.producers.get(name)) is None:
            return None
        found = TransactionalIdDescription(name, stored.producer, stored.timeout_ms, stored.status)
        if (one := self._store.by_transactional_id.get(name)) is None:
            return found
        return found._replace(
            status=one.status, begun_ms=one.info.begun_ms, participants=[*one.participants]
        )

    def describe_all(self) -> list[TransactionalIdDescription]:
        return [*filter(None, map(self.describe, self._store.producers))]

    def maintain(self) -> None:
        """Delete the ids that were not used for the retention time."""
        store, clock = self._store, self._context.clock
        if clock.monotonic_s() >= self._next_expiry_s:
            self._next_expiry_s = clock.monotonic_s() + EXPIRY_INTERVAL_S
            before_ms = clock.wall_ms() - self._context.limits.transactional_id_retention_ms
            unused = [name for name, one in store.producers.items() if one.used_ms <= before_ms]
            self._coordinator.write(
                [ProducerStored(name) for name in unused if name not in store.by_transactional_id]
            )


def _is_open(transaction: Unfinished, producer: ProducerEpoch) -> bool:
    return transaction.status is Status.OPEN and transaction.info.producer == producer


def _was_fenced(known: ProducerEpoch, stored: ProducerStored) -> bool:
    return (
        known.producer_id == stored.producer.producer_id
        and known.epoch < stored.producer.epoch
        and known != stored.previous
    )


def _fenced(name: str) -> ProducerFenced:
    return ProducerFenced(
        f"a newer producer has the transactional id {quoted(name)}, or a transaction timed out"
        " or was aborted by an operator"
    )
