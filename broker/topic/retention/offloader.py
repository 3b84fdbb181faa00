"""Offloads one topic's closed ledgers, by its policies or on request, in the background."""

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, Protocol

from broker.topic.log.holes import LOST
from broker.topic.log.stored_entry import summary_of
from broker.topic.log.topic_log import TopicLog
from ledger.managed_log import ManagedLog
from ledger.offload.failures import Failure
from ledger.offloaded_ledgers import OffloadedLedgers, Offloading
from ledger.position import Position
from magnetar.errors import EntryUnknown, LedgerFenced, MagnetarError, NotSupported
from magnetar.ids import EntryId, LedgerId
from magnetar.links.backoff import Backoff
from magnetar.runtime.clock import Clock
from metadata.topics import LedgerInfo, TopicRecord
from tenants.policies import UNLIMITED, TopicPolicies

RETRY_MIN_S: Final = 1.0
MIN_IDLE_MS: Final = 1_000
"""A topic with more recent messages keeps its open ledger, however low its threshold is."""
NO_STORE: Final = "this broker has no object store; start all brokers with --object-store"

_log = logging.getLogger(__name__)


def to_upload(
    record: TopicRecord,
    policies: TopicPolicies,
    now_ms: int,
    bytes_of: Callable[[LedgerInfo], int] = lambda info: info.size_bytes,
) -> list[LedgerInfo]:
    """Return the closed ledgers that are due and have no object, oldest first.

    As in Pulsar, a ledger is due if it and the later ones together exceed the size threshold.
    """
    if not (policies.offloads or record.offload_below):
        return []
    found, size_bytes = [], 0
    for info in reversed(record.ledgers):
        size_bytes += bytes_of(info)
        age_ms = now_ms - (info.last_append_ms or info.closed_ms)
        is_due = (
            info.ledger_id < record.offload_below
            or UNLIMITED < policies.offload_threshold_bytes < max(size_bytes, 1)
            or UNLIMITED < policies.offload_threshold_ms <= max(age_ms, 0)
        )
        if is_due and info.entries > 0 and info.offload is None:
            found.append(info)
    return found[::-1]


def to_free(record: TopicRecord, policies: TopicPolicies, now_ms: int) -> list[LedgerInfo]:
    """Return the offloaded ledgers whose copies on the bookies are due for deletion."""
    return [info for info in record.ledgers if _is_to_be_freed(info, policies, now_ms)]


def _is_to_be_freed(info: LedgerInfo, policies: TopicPolicies, now_ms: int) -> bool:
    if info.offload is None or not info.on_bookies:
        return False
    return (
        UNLIMITED < policies.offload_deletion_lag_ms <= max(now_ms - info.offload.offloaded_ms, 0)
    )


class Checkpointed(Protocol):
    """The member of `TopicState` that `Offloader` uses."""

    checkpoint_position: Position


class OffloaderHost(Protocol):
    """The members of `Topic` that `Offloader` uses."""

    policies: TopicPolicies
    log: TopicLog

    @property
    def name(self) -> str: ...

    @property
    def state(self) -> Checkpointed: ...

    def refuse_if_closing(self) -> None: ...

    def maintain_features(self) -> None: ...

    async def write_checkpoint(self) -> None:
        """Write a checkpoint, and wait until it is durable."""


@dataclass(frozen=True, slots=True)
class OffloadContext:
    """What the offloaders of one broker share."""

    offloading: Offloading | None
    clock: Clock


class Offloader:
    """The offloading of one loaded topic. The topic's record holds all of its durable state."""

    __slots__ = ("_context", "_host", "_is_stopped", "_pause", "_task", "failure")

    def __init__(self, host: OffloaderHost, context: OffloadContext) -> None:
        self._host = host
        self._context = context
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False
        self._pause: asyncio.Future[None] | None = None
        self.failure: Failure | None = None
        """Why the last attempt failed. The broker retries while work is due."""

    @property
    def last_error(self) -> str:
        """The details of `failure`, or ""."""
        return "" if self.failure is None else self.failure.details

    @property
    def offloading(self) -> Offloading | None:
        """The broker's object store."""
        return self._context.offloading

    @property
    def is_running(self) -> bool:
        """Whether work is in progress, or waits for a retry."""
        return self._task is not None

    @property
    def unavailable(self) -> str:
        """Why this topic cannot be offloaded, or ""."""
        if not self._host.log.managed.persistent:
            return "it is not persistent"
        if self._context.offloading is None:
            return NO_STORE
        return ""

    @property
    def follows_policy(self) -> bool:
        """Whether closed ledgers are offloaded without a request."""
        return self._host.policies.offloads and not self.unavailable

    def is_open_ledger_due(self, now_ms: int) -> bool:
        """Return whether the newest message is old enough to close its ledger for an upload."""
        policies = self._host.policies
        threshold_ms = policies.offload_threshold_ms
        if threshold_ms == 0 and policies.offload_deletion_lag_ms != 0:
            return False  # this asks for a copy of each closed ledger, and sets no deadline
        idle_ms = now_ms - self._host.log.append_time_ms
        return threshold_ms > UNLIMITED and idle_ms >= max(threshold_ms, MIN_IDLE_MS)

    async def request(self, below: LedgerId | None = None, keep_bytes: int = 0) -> None:
        """Durably note that the ledgers with lower ids are to be offloaded, and start the work.

        Without an id, it applies to all but the newest ledgers that fit into `keep_bytes`, and may
        close the open one. Raises NotSupported, NotOwner or LedgerFenced.
        """
        host = self._host
        host.refuse_if_closing()
        if reason := self.unavailable:
            raise NotSupported(f"cannot offload {host.name}: {reason}")
        log = self._managed
        if below is None:
            below = self._first_kept(keep_bytes)
            if log.record.ledgers and log.record.ledgers[-1].ledger_id < below:
                await log.roll()
        closed = [info.ledger_id for info in log.record.ledgers if info.entries > 0]
        end = max((one + 1 for one in closed if one < below), default=0)
        await log.update_record(lambda now: replace(now, offload_below=max(now.offload_below, end)))
        if self._pause is not None:  # the operator may have removed the cause
            self.failure = None
            self._pause.cancel()
        self.maintain()

    def _first_kept(self, keep_bytes: int) -> LedgerId:
        log, size_bytes = self._managed, 0
        for info in reversed(log.record.ledgers):
            size_bytes += log.bytes_of(info)
            if max(size_bytes, 1) > keep_bytes:
                return LedgerId(info.ledger_id + 1)
        return LedgerId(0)

    def maintain(self) -> None:
        """Start the work that is due, unless it is running."""
        if self._task is not None or self._is_stopped or self.unavailable:
            return
        if self.due() or self._managed.record.offload_below:
            self._task = asyncio.get_running_loop().create_task(self._run(), name="offload")

    def close(self) -> None:
        """Stop permanently. The next owner continues."""
        self._is_stopped = True
        if self._task is not None:
            self._task.cancel()

    @property
    def _managed(self) -> ManagedLog:
        assert isinstance(self._host.log.managed, ManagedLog)
        return self._host.log.managed

    def due(self) -> Sequence[LedgerInfo]:
        """Return the ledgers that are to be uploaded, or to be deleted from the bookies."""
        log, policies = self._managed, self._host.policies
        now_ms = self._context.clock.wall_ms()
        return [
            *to_free(log.record, policies, now_ms),
            *to_upload(log.record, policies, now_ms, log.bytes_of),
        ]

    def deadlines_ms(self) -> Iterator[int]:
        """Yield the times at which ledgers are to be uploaded, or to leave the bookies."""
        if self.unavailable:
            return
        record = self._managed.record
        policies = self._host.policies
        if record.offload_below or self.due():
            yield 0
        for info in record.ledgers:
            if info.offload is None:
                if info.entries > 0 and policies.offload_threshold_ms > UNLIMITED:
                    yield (info.last_append_ms or info.closed_ms) + policies.offload_threshold_ms
            elif info.on_bookies and policies.offload_deletion_lag_ms > UNLIMITED:
                yield info.offload.offloaded_ms + policies.offload_deletion_lag_ms

    async def _run(self) -> None:
        offloading = self._context.offloading
        assert offloading is not None
        backoff = Backoff(None, RETRY_MIN_S, offloading.store.limits.retry_max_s)
        try:
            while True:
                try:
                    await self._offload_due(offloading)
                    self.failure = None
                    if not self._managed.record.offload_below:
                        return
                    continue  # a request has arrived meanwhile
                except LedgerFenced:
                    return
                except MagnetarError as error:
                    offloading.store.counters.upload_errors += 1
                    if str(error) != self.last_error:
                        _log.warning("%s: offloading was postponed: %s", self._host.name, error)
                    self.failure = Failure.of(error)
                await self._wait_for_retry(backoff.next_s())
        finally:
            self._task = None

    async def _wait_for_retry(self, delay_s: float) -> None:
        """Sleep, but only until the next request."""
        self._pause = pause = asyncio.ensure_future(self._context.clock.sleep(delay_s))
        try:
            await asyncio.wait([pause])
        finally:
            pause.cancel()
            self._pause = None

    async def _offload_due(self, offloading: Offloading) -> None:
        """Handle each ledger that is due. A ledger with lost entries does not block the others."""
        log, lost = self._managed, None
        steps = log.offloaded_ledgers(offloading)
        while due := self.due():
            policies = self._host.policies
            for info in due:
                try:
                    async with offloading.store.uploads:
                        if self._host.policies is not policies:
                            break
                        await self._offload(steps, info.ledger_id)
                except MagnetarError as error:
                    if log.record.ledger(info.ledger_id) is None:
                        continue  # trimmed meanwhile
                    if not isinstance(error, LOST):
                        raise
                    with suppress(EntryUnknown):
                        if await log.moved.find(info.ledger_id):
                            continue
                    lost = error
                self.failure = None if lost is None else Failure.of(lost)
            if lost is not None:
                raise lost
        await log.update_record(_without_finished_request)

    async def _offload(self, steps: OffloadedLedgers, ledger_id: LedgerId) -> None:
        host, log = self._host, self._managed
        if (info := log.record.ledger(ledger_id)) is None:
            return
        if info.offload is not None:
            await steps.verify(info)
        else:
            # Loading a topic replays what follows the checkpoint, and must not need the store.
            host.maintain_features()
            if Position(ledger_id, EntryId(info.entries - 1)) > host.state.checkpoint_position:
                await host.write_checkpoint()
            size_bytes = log.bytes_of(info) or host.policies.max_ledger_bytes  # 0 means unknown
            await steps.upload(replace(info, size_bytes=size_bytes), summary_of)
        info = log.record.ledger(ledger_id)
        if info and _is_to_be_freed(info, host.policies, self._context.clock.wall_ms()):
            await steps.free_bookies(info)


def _without_finished_request(record: TopicRecord) -> TopicRecord:
    requested = (info for info in record.ledgers if info.ledger_id < record.offload_below)
    if any(info.offload is None and info.entries > 0 for info in requested):
        return record
    return replace(record, offload_below=0)
