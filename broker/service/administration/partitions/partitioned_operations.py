"""Runs an operation on all partitions of a topic, or on none, as a two-phase commit.

1. Lock: record the operation in the metadata store. Other operations on the same subscription wait.
2. Prepare: each partition's owner validates the operation, and returns the position up to which the
   operation applies. If any owner refuses, the operation is aborted.
3. Decide: add these positions to the record. This commits the operation.
4. Apply: each owner changes its partition.
5. Unlock: delete the record.

A committed operation is always finished. If its coordinator crashes, another broker takes over. The
positions are fixed, so finishing late does not affect messages that were published meanwhile.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from broker.access.context import acting_as
from broker.api.requests import SYSTEM
from broker.service.administration.partitions.operation_values import Prepared, Proposal
from broker.service.administration.routing import Owner, Routing
from broker.service.broker import Broker
from broker.topic.state.subscription_name import SEPARATOR, group_of
from magnetar.errors import AlreadyExists, ConnectionFailed, MagnetarError, SubscriptionNotFound
from magnetar.links.backoff import Backoff
from magnetar.topic import TopicName
from metadata.layouts import Layout
from metadata.operations import UNSUBSCRIBING, Operation, OperationKind, OperationRepository
from metadata.partitioned_topics import PartitionedTopicRecord
from metadata.store import MetadataStore
from metadata.subscriptions import SubscriptionRecord

LOCK_TIMEOUT_S: Final = 20.0
LOCK_POLL_S: Final = 0.02
LOCK_POLL_MAX_S: Final = 1.0
RETRY_S: Final = 0.5
"""The pause before a broker resumes failed or abandoned operations."""

_log = logging.getLogger(__name__)


class PreparedOperation(NamedTuple):
    """The result of the prepare step of an operation on all partitions of a topic.

    `partitions` holds each partition's response. If `record` is set, it is the subscription record
    that the operation will write to the metadata store.
    """

    partitions: Sequence[Prepared]
    record: SubscriptionRecord | None = None
    layout: Layout | None = None
    reason: str = ""


Planner = Callable[[PartitionedTopicRecord, Proposal], Awaitable[PreparedOperation | None]]
"""A function that checks the partitions and returns a plan, or None if there is nothing to do."""
Finisher = Callable[[PartitionedTopicRecord, Operation], Awaitable[None]]
"""A function that does the apply step of a committed operation. It must be safe to repeat."""


class PartitionedOperations:
    """Coordinates operations on all partitions of a topic, and finishes interrupted operations."""

    def __init__(self, broker: Broker, store: MetadataStore, routing: Routing) -> None:
        self._broker = broker
        self._routing = routing
        self._subscriptions = broker.topic_subscriptions
        self._operations = OperationRepository(store)
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._needs_resume = asyncio.Event()
        self.finishers: dict[OperationKind, Finisher] = {}
        """The kinds of operation that do more than call `apply` once at each partition."""

    async def topic(self, topic: str) -> PartitionedTopicRecord | None:
        """Return the metadata record of a partitioned topic, or None if `topic` is not one."""
        name = TopicName.parse(topic)
        if not name.persistent or name.partition >= 0:
            return None
        return await self._subscriptions.base_of(name)

    async def prepare(self, topic: PartitionedTopicRecord, proposal: Proposal) -> list[Prepared]:
        """Send the proposal to every partition, and return the responses.

        If any partitions refuse the proposal, raise the first of their errors.
        """

        async def ask(owner: Owner, name: str) -> Prepared:
            with acting_as(SYSTEM):
                return await owner.operations.prepare(name, proposal)

        return await self._routing.at_partitions(
            topic.name, ask, None if _creates_partitions(proposal.kind) else Prepared
        )

    async def run(
        self, topic: PartitionedTopicRecord, proposal: Proposal, planner: Planner | None = None
    ) -> int:
        """Run an operation on all partitions. Return how many messages it discarded.

        If a partition refuses the operation in the prepare step, that partition's error is raised
        and nothing changes. A failure after the commit raises ConnectionFailed, and the operation
        is finished later.
        """
        assert proposal.kind is not None
        broker = self._broker
        operation = Operation(
            id=f"{broker.random.getrandbits(64):016x}",
            kind=proposal.kind,
            topic=topic.name,
            topic_created_ms=topic.created_ms,
            subscription=proposal.subscription,
            broker_id=broker.settings.broker_id,
            incarnation=broker.incarnation,
        )
        async with self._locks.setdefault(operation.key, asyncio.Lock()):
            try:
                await self._lock(operation)
                return await self._run_locked(topic, operation, proposal, planner or self._plan)
            except BaseException:
                self._needs_resume.set()
                raise

    async def _lock(self, operation: Operation) -> None:
        clock = self._broker.clock
        deadline_s = clock.monotonic_s() + LOCK_TIMEOUT_S
        backoff = Backoff(self._broker.random, LOCK_POLL_S, LOCK_POLL_MAX_S)
        while clock.monotonic_s() < deadline_s:
            with contextlib.suppress(AlreadyExists):
                return await self._operations.create(operation)
            if not await self._resume(operation.key):
                await clock.sleep(backoff.next_s())
        raise ConnectionFailed(
            f"an earlier operation on {operation.topic} is not finished after {LOCK_TIMEOUT_S:g} s;"
            " nothing was changed, try again"
        )

    async def _run_locked(
        self,
        topic: PartitionedTopicRecord,
        operation: Operation,
        proposal: Proposal,
        planner: Planner,
    ) -> int:
        try:
            plan = await planner(topic, proposal)
        except MagnetarError:
            await self._operations.delete(operation)
            raise
        if plan is None:
            await self._operations.delete(operation)
            return 0
        decided = replace(
            operation,
            targets=tuple(one.targets for one in plan.partitions),
            record=plan.record,
            layout=plan.layout,
            reason=plan.reason,
        )
        await self._operations.replace(operation, decided)
        return await self._finish(decided)

    async def _plan(self, topic: PartitionedTopicRecord, proposal: Proposal) -> PreparedOperation:
        partitions = await self.prepare(topic, proposal)
        if proposal.subscription and not any(one.targets for one in partitions):
            name, _, member = proposal.subscription.partition(SEPARATOR)
            of = f" with a member {member!r}" if member else ""
            raise SubscriptionNotFound(f"{topic.name} has no subscription {name!r}{of}")
        if proposal.kind in UNSUBSCRIBING:
            # Every partition deletes all members, and a list for each may not fit into the record.
            return PreparedOperation(
                [Prepared({member: 0 for one in partitions for member in one.targets})]
            )
        return PreparedOperation(partitions)

    async def _finish(self, operation: Operation) -> int:
        try:
            topic = await self._subscriptions.base_of(TopicName.parse(operation.topic))
            discarded = 0
            if topic is not None and topic.created_ms == operation.topic_created_ms:
                if (finisher := self.finishers.get(operation.kind)) is not None:
                    await finisher(topic, operation)
                else:
                    await self._store_subscription(topic, operation)
                    discarded = await self._apply(operation)
            await self._operations.delete(operation)
        except MagnetarError as error:
            raise ConnectionFailed(
                f"the {operation.kind} operation on {operation.topic} has not reached all"
                f" partitions yet: {error}; the operation is recorded and will be finished"
                " automatically"
            ) from error
        return discarded

    async def _store_subscription(
        self, topic: PartitionedTopicRecord, operation: Operation
    ) -> None:
        """Write or delete the metadata record that describes a subscription for all partitions.

        Call this before the apply step reads the number of partitions. A partition that is added
        meanwhile then cannot miss the change: either the apply step includes it, or it reads the
        record when it loads.
        """
        records = self._subscriptions.records
        if operation.record is not None:
            await records.put(topic, operation.record)
        elif operation.kind in UNSUBSCRIBING:
            group = group_of(operation.subscription)
            for member in sorted({key for one in operation.targets or () for key in one}):
                await records.delete(topic, f"{group}{SEPARATOR}{member}" if member else group)

    async def _apply(self, operation: Operation) -> int:
        apply = partial(apply_at, operation)
        return sum(
            await self._routing.at_partitions(
                operation.topic, apply, None if _creates_partitions(operation.kind) else int
            )
        )

    # --- after failures

    async def resume_forever(self) -> None:
        """Finish interrupted operations in a loop, until cancelled.

        An operation is interrupted if it failed on this broker, or if its coordinating broker has
        died.
        """
        broker = self._broker
        cancel = broker.directory.on_change(self._needs_resume.set)
        try:
            while True:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(broker.settings.limits.topic_scan_interval_s):
                        await self._needs_resume.wait()
                await broker.clock.sleep(RETRY_S)
                self._needs_resume.clear()
                if not broker.serving or not await self.resume_all():
                    self._needs_resume.set()
        finally:
            cancel()

    async def resume_all(self) -> bool:
        """Try once to finish each stored operation. Return False if any attempt failed."""
        done = True
        try:
            keys = await self._operations.keys()
        except MagnetarError:
            return False
        for key in keys:
            lock = self._locks.setdefault(key, asyncio.Lock())
            if lock.locked():
                continue
            try:
                async with lock:
                    await self._resume(key)
            except MagnetarError as error:
                _log.info("an unfinished operation was postponed: %s", error)
                done = False
        return done

    async def _resume(self, key: str) -> bool:
        """Finish the stored operation with this key, or delete it if it was never committed.

        Return False if another live broker is coordinating the operation. The caller must hold this
        broker's lock for the key.
        """
        found = await self._operations.find(key)
        if found is None:
            return True
        me = self._broker.settings.broker_id
        runner = next(
            (
                one
                for one in self._broker.directory.all()
                if (one.broker_id, one.incarnation) == (found.broker_id, found.incarnation)
            ),
            None,
        )
        if runner is not None and runner.broker_id != me:
            return False
        if found.targets is None:
            await self._operations.delete(found)
            return True
        mine = replace(found, broker_id=me, incarnation=self._broker.incarnation)
        if mine != found:
            _log.info("finishing the %s operation on %s", found.kind, found.topic)
            await self._operations.replace(found, mine)
        await self._finish(mine)
        return True


async def apply_at(operation: Operation, owner: Owner, partition: str) -> int:
    """Apply a committed operation to one partition."""
    with acting_as(SYSTEM):
        return await owner.operations.apply(partition, operation.key, operation.id)


def _creates_partitions(kind: OperationKind | None) -> bool:
    """Return whether this kind of operation must first create any missing partitions.

    A partition can be missing because it is normally created on first use.
    """
    return kind in (OperationKind.SUBSCRIBE, OperationKind.TERMINATE)
