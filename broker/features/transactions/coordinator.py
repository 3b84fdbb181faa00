"""Runs the transactions of one internal topic, and stores them in its state ledger."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence, Set
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final, Protocol

from broker.api.internal_topics import TRANSACTION_TOPICS
from broker.api.transactions import Status, TransactionInfo, shown
from broker.features.transactions.api import Action, StepResult, StillEnding, TransactionStep, Use
from broker.features.transactions.context import TransactionContext
from broker.features.transactions.records import (
    CoordinatorRecord,
    TransactionBegun,
    TransactionDecided,
    TransactionFinished,
    UseAdded,
)
from broker.features.transactions.store import TransactionStore, Unfinished, added
from broker.topic.log.topic_log import TopicLog
from broker.topic.on_done import OnDone, Outcome, started, succeeded
from broker.topic.state.state_records import StateRecord
from magnetar.errors import (
    InvalidArgument,
    MagnetarError,
    NotSupported,
    ProducerFenced,
    ResourceNotFound,
    TopicNotFound,
    TransactionAborted,
    TransactionConflict,
    TransactionError,
    TransactionNotFound,
)
from magnetar.links.backoff import Backoff
from magnetar.topic import TopicName
from serverlib.runtime.cycles import free_when_unused

WAIT_S: Final = 3.0
"""How long a request waits for participants whose owners do not respond."""
FINISHED_DELAY_S: Final = 0.1
"""How long the record of a finished transaction waits for another one, to share its sync."""
FIRST_RETRY_S: Final = 0.02
MAX_RETRY_S: Final = 1.0
NO_SUCH_TOPIC: Final = (TopicNotFound, ResourceNotFound, InvalidArgument, NotSupported)
"""The errors of a topic that was deleted, and perhaps created again in another shape."""

_REFUSALS: Final = (TransactionError, ProducerFenced, InvalidArgument, StillEnding)
_log = logging.getLogger(__name__)


class CoordinatorHost(Protocol):
    """The members of `Topic` that `TransactionCoordinator` uses."""

    log: TopicLog

    @property
    def name(self) -> str: ...

    def refuse_if_closing(self) -> None: ...

    def touch(self) -> None: ...

    async def write_checkpoint(self) -> None: ...


class TransactionCoordinator:
    """The coordinator of the transactions that one internal topic stores.

    Its asynchronous methods return once their result is durable, and raise NotOwner if the topic is
    closing.
    """

    def __init__(
        self,
        host: CoordinatorHost,
        store: TransactionStore,
        write: Callable[[StateRecord, OnDone], None],
        context: TransactionContext,
    ) -> None:
        self._host = host
        self.restored_ms = host.log.gaps.restored_ms
        self.store = store
        self.context = context
        self._write_record = write
        self._timers: dict[int, asyncio.TimerHandle] = {}
        self._finishing: dict[int, asyncio.Task[None]] = {}
        self._unwritten: list[TransactionFinished] = []
        self._write_timer: asyncio.TimerHandle | None = None
        store.forget_outcomes(context.limits.max_outcomes)
        for transaction in store.unfinished.values():
            if transaction.status is not Status.OPEN:
                self._start_finishing(transaction)
            elif transaction.info.begun_ms < self.restored_ms:
                self._abort_restored(transaction)
            else:
                self._start_timer(transaction)

    def _abort_restored(self, transaction: Unfinished) -> None:
        """Abort a transaction of which the restore may have lost a part (X10)."""
        name = shown(transaction.info.transaction_id)
        _log.warning("%s: %s is aborted, because it began before a restore", self._host.name, name)
        self._fence_and_abort(transaction)

    def now_ms(self) -> int:
        """Return the time for a new record: never before the restore, even on a slow clock."""
        return max(self.context.clock.wall_ms(), self.restored_ms)

    @asynccontextmanager
    async def request(self) -> AsyncIterator[None]:
        """Wrap a request. Delay a refusal until a write proves this broker the owner (X3)."""
        self._host.refuse_if_closing()
        self._host.touch()
        try:
            yield
        except _REFUSALS:
            await self.confirm()
            raise

    async def confirm(self) -> None:
        """Wait until all records so far are durable. This fails if the topic has a new owner."""
        self.write_finished()
        await self._host.write_checkpoint()

    def write(self, records: Sequence[CoordinatorRecord], on_done: OnDone = lambda _: None) -> None:
        """Apply records now, and append them. `on_done` gets the result of the last write."""
        self.write_finished()  # a transactional id's next transaction must follow its last (X7)
        for record in records:  # all at once, because a snapshot replaces the earlier records
            self.store.apply(record)
            self._write_record(record, on_done if record is records[-1] else lambda _error: None)

    def _note_finished(self, record: TransactionFinished) -> None:
        """Apply the record now, and write it soon. If it is lost, the decision is sent again."""
        self.store.apply(record)
        self.store.forget_outcomes(self.context.limits.max_outcomes)
        self._unwritten.append(record)
        if self._write_timer is None:
            loop = asyncio.get_running_loop()
            self._write_timer = loop.call_later(FINISHED_DELAY_S, self.write_finished)

    def write_finished(self) -> None:
        """Append the records of finished transactions that wait for another write."""
        if self._write_timer is not None:
            self._write_timer.cancel()
            records, self._unwritten, self._write_timer = self._unwritten, [], None
            for record in records:
                self._write_record(record, lambda _error: None)

    # --- transactions without a transactional id

    async def begin(self, role: str, timeout_ms: int, topics: Sequence[str] = ()) -> StepResult:
        """Open a transaction that only `role` may use, and try to add participants to it.

        A participant's error is left for `add` to report, because a repeat of this request would
        begin another transaction, and the client needs the id to abort this one.
        """
        async with self.request():
            self.check_timeout(timeout_ms)
            begun = self.start(TransactionInfo(role=role, timeout_ms=timeout_ms))
            if topics:
                with suppress(MagnetarError, TimeoutError):
                    async with asyncio.timeout(WAIT_S):
                        await self.join(begun, topics)
                    return StepResult(begun.info.transaction_id, added=True)
            await self.confirm()
            return StepResult(begun.info.transaction_id)

    async def add(
        self, transaction_id: int, role: str, topics: Sequence[str], uses: Sequence[Use] = ()
    ) -> None:
        """Add participants to a role's open transaction, and open it in each of them (X1)."""
        async with self.request():
            await self.join(self._find(transaction_id, role), topics, uses)

    async def describe(self, transaction_id: int) -> StepResult:
        """Return the state of an unfinished transaction. Raises TransactionNotFound."""
        async with self.request():
            if (found := self.store.unfinished.get(transaction_id)) is None:
                raise TransactionNotFound(f"{shown(transaction_id)} has ended, or is unknown")
            info = found.info
            result = StepResult(
                transaction_id, found.status, info.begun_ms, info.timeout_ms, [*found.uses]
            )
            await self.confirm()
            return result

    async def end(self, transaction_id: int, role: str, status: Status) -> None:
        """Commit or abort. Raises TransactionAborted or InvalidArgument if it ended otherwise."""
        async with self.request():
            await self.decide_and_wait(self._find(transaction_id, role), status)

    def _find(self, transaction_id: int, role: str) -> Unfinished:
        found = self.store.unfinished.get(transaction_id)
        if found is not None and found.info.role == role and not found.info.transactional_id:
            return found
        if (status := self.store.outcomes.get(transaction_id)) is not None:
            return Unfinished(TransactionInfo(transaction_id), status=status)
        raise TransactionNotFound(
            f"{shown(transaction_id)} is unknown: another role or cluster began it, or it ended too"
            " long ago (setting transactions.max_outcomes)"
        )

    # --- all transactions

    def check_timeout(self, timeout_ms: int) -> None:
        """Raise InvalidArgument unless the timeout is from 1 to `transactions.max_timeout_ms`."""
        check_timeout(timeout_ms, self.context.limits.max_timeout_ms)

    def start(self, info: TransactionInfo) -> Unfinished:
        """Open a transaction. Its id is random, so a restored backup cannot repeat it."""
        store, context = self.store, self.context
        if len(store.unfinished) >= context.limits.max_open:
            raise InvalidArgument(
                f"limit of open transactions reached ({context.limits.max_open:,} per coordinator;"
                " setting transactions.max_open)"
            )
        now_ms, count = self.now_ms(), len(TRANSACTION_TOPICS)
        number = (context.random.getrandbits(58) ^ now_ms) + 1
        index = TRANSACTION_TOPICS.index(TopicName.parse(self._host.name).base.local)
        info = info._replace(
            transaction_id=number * count + index,
            coordinator=self._host.name,
            begun_ms=max(now_ms, store.time_ms + 1) if info.transactional_id else now_ms,
        )
        self.write([TransactionBegun(info)])
        self._start_timer(begun := store.unfinished[info.transaction_id])
        return begun

    def check_size(self, topics: int) -> None:
        """Raise InvalidArgument if `topics` exceeds `transactions.max_partitions`."""
        if topics > (limit := self.context.limits.max_partitions):
            raise InvalidArgument(
                f"a transaction cannot have {topics:,} topics and partitions; the limit is"
                f" {limit:,} (setting transactions.max_partitions)"
            )

    async def join(
        self, transaction: Unfinished, topics: Sequence[str], uses: Sequence[Use] = ()
    ) -> None:
        """Store participants, and meanwhile open the transaction at each of them (X1)."""
        _check_status(transaction, Status.OPEN)
        new = [one for one in dict.fromkeys(topics) if one not in transaction.participants]
        self.check_size(len(transaction.participants) + len(new))
        number = transaction.info.transaction_id
        noted = [
            UseAdded(number, one) for one in dict.fromkeys(uses) if one not in transaction.uses
        ]
        self.check_size(len(transaction.uses) + len(noted))
        records: list[CoordinatorRecord] = [*added(number, new), *noted]
        write = started(partial(self.write, records)) if records else None
        # A Kafka producer's batches name no id, so they could enter a transaction that was lost.
        if write is None or (transaction.info.transactional_id and not transaction.is_durable):
            await self._stored(write)
        results = await self.context.route(TransactionStep(Action.JOIN, transaction.info), topics)
        if write is not None:
            await succeeded(write)
        transaction.is_durable = True
        _check_status(transaction, Status.OPEN)
        for result in results.values():
            if isinstance(result, MagnetarError):
                raise result

    async def _stored(self, write: Outcome | None) -> None:
        """Wait for a write. Without one, confirm the earlier records."""
        await (self.confirm() if write is None else succeeded(write))

    async def decide_and_wait(self, transaction: Unfinished, status: Status) -> None:
        """Decide an open transaction, and wait up to `WAIT_S` for its participants.

        The decision is durable on return. Raises TransactionAborted or InvalidArgument if the
        transaction was decided the other way.
        """
        if transaction.status is Status.OPEN:
            self.decide(transaction, status)
        _check_status(transaction, status)
        if not await self.finished(transaction):
            await self.confirm()

    def decide(self, transaction: Unfinished, status: Status) -> None:
        """Write an open transaction's decision, and start to send it to the participants."""
        transaction_id, counters = transaction.info.transaction_id, self.context.counters
        if (timer := self._timers.pop(transaction_id, None)) is not None:
            timer.cancel()
        write = started(partial(self.write, [TransactionDecided(transaction_id, status)]))
        counters.committed += status is Status.COMMITTED
        counters.aborted += status is Status.ABORTED
        self._start_finishing(transaction, write)

    async def finished(self, transaction: Unfinished) -> bool:
        """Wait up to `WAIT_S`, and return whether all participants have stored the decision."""
        if (task := self._finishing.get(transaction.info.transaction_id)) is not None:
            await asyncio.wait([task], timeout=WAIT_S)
        self._host.refuse_if_closing()
        return transaction.info.transaction_id not in self.store.unfinished

    async def force_abort(self, transaction_id: int, tenants: Set[str]) -> Status:
        """Abort a transaction as its timeout would, if it is open. Return its earlier status.

        Raises TransactionNotFound, also if it uses none of `tenants`, and TransactionConflict if it
        uses others too. An empty set allows all.
        """
        async with self.request():
            found = self.store.unfinished.get(transaction_id)
            if found is None:
                status, used = self.store.outcome_of(transaction_id)
                if tenants and tenants.isdisjoint({*used, TopicName.parse(self._host.name).tenant}):
                    status = None
            else:
                status = found.status
                if tenants:
                    _check_tenants(found, tenants)
            if status is None:
                raise TransactionNotFound(f"{shown(transaction_id)} has ended, or is unknown")
            if found is not None and status is Status.OPEN:
                self._fence_and_abort(found)
                await self.finished(found)
            await self.confirm()
            return status

    async def status_of(self, transaction_id: int) -> Status:
        """Return the status for a participant. An unknown transaction counts as aborted (X3)."""
        self._host.refuse_if_closing()
        found = self.store.unfinished.get(transaction_id)
        status = found.status if found else self.store.outcomes.get(transaction_id, Status.ABORTED)
        if status is not Status.OPEN:
            await self.confirm()
        return status

    def _start_timer(self, transaction: Unfinished) -> None:
        info = transaction.info
        age_ms = min(max(self.context.clock.wall_ms() - info.begun_ms, 0), info.timeout_ms)
        self._timers[info.transaction_id] = asyncio.get_running_loop().call_later(
            (info.timeout_ms - age_ms) / 1000, self._time_out, transaction
        )

    def _time_out(self, transaction: Unfinished) -> None:
        info = transaction.info
        _log.info("%s: %s has timed out", self._host.name, shown(info.transaction_id))
        self.context.counters.timed_out += 1
        self._fence_and_abort(transaction)

    def _fence_and_abort(self, transaction: Unfinished) -> None:
        # Without the fence, the producer's next request would begin a new transaction (X7).
        if fenced := self.store.fenced(transaction.info):
            self.write([fenced])
        self.decide(transaction, Status.ABORTED)

    def _start_finishing(self, transaction: Unfinished, decision: Outcome | None = None) -> None:
        self._finishing[transaction.info.transaction_id] = asyncio.get_running_loop().create_task(
            self._finish(transaction, decision), name="finish a transaction"
        )

    async def _finish(self, transaction: Unfinished, decision: Outcome | None) -> None:
        transaction_id = transaction.info.transaction_id
        try:
            with suppress(MagnetarError):  # the topic is closing, and its next owner continues
                await self._stored(decision)  # participants learn only a durable decision (X3)
                await self._tell_participants(transaction)
                self._note_finished(TransactionFinished(transaction_id, transaction.status))
        finally:
            del self._finishing[transaction_id]

    async def _tell_participants(self, transaction: Unfinished) -> None:
        action = Action.APPLY if transaction.status is Status.COMMITTED else Action.DISCARD
        left, missing = [*transaction.participants], set[str]()
        backoff = Backoff(None, FIRST_RETRY_S, MAX_RETRY_S)
        while True:
            results = await self.context.route(TransactionStep(action, transaction.info), left)
            # A topic must be missing twice, because a broker's view of the metadata can lag.
            before, missing = missing, {x for x in left if isinstance(results[x], NO_SUCH_TOPIC)}
            gone = before & missing
            left = [x for x in left if isinstance(results[x], MagnetarError) and x not in gone]
            if not left:
                return
            await self.context.clock.sleep(MAX_RETRY_S if missing else backoff.next_s())
            self._host.refuse_if_closing()

    def close(self) -> None:
        """Cancel all timers and tasks. The topic's next owner continues the transactions."""
        if self._write_timer is not None:
            self._write_timer.cancel()
        for timer in self._timers.values():
            timer.cancel()
        for task in self._finishing.values():
            task.cancel()
        free_when_unused(self)


def check_timeout(timeout_ms: int, limit_ms: int) -> None:
    if not 0 < timeout_ms <= limit_ms:
        raise InvalidArgument(
            f"invalid transaction timeout of {timeout_ms:,} ms; use 1 to {limit_ms:,} (setting"
            " transactions.max_timeout_ms)"
        )


def _check_tenants(transaction: Unfinished, allowed: Set[str]) -> None:
    name, home = shown(transaction.info.transaction_id), transaction.info.coordinator
    used = {TopicName.parse(one).tenant for one in transaction.participants or [home]}
    if allowed.isdisjoint({*used, TopicName.parse(home).tenant}):
        raise TransactionNotFound(f"{name} has ended, or is unknown")
    if not used <= allowed:
        raise TransactionConflict(f"{name} also uses another tenant; ask a superuser to abort it")


def _check_status(transaction: Unfinished, wanted: Status) -> None:
    name = shown(transaction.info.transaction_id)
    if transaction.status is Status.ABORTED is not wanted:
        raise TransactionAborted(f"{name} has timed out or was aborted; begin a new one")
    if transaction.status is Status.COMMITTED is not wanted:
        raise InvalidArgument(f"{name} is already committed; begin a new one")
