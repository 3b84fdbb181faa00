"""A topic's log: a chain of ledgers with one owner at a time.

The topic's metadata, called the *topic record*, lists the ledgers and names the owner. Every change
to it is a compare-and-set.

To open the log, a broker records itself as the owner, recovers the ledgers that the previous owner
left open, and records their sizes. Only then does the log serve (M1). Reads never go past the last
confirmed entry. As soon as the broker notices another owner, it permanently stops writing to the
topic (M2).
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import ClassVar, Final, override

from ledger.append import Append, OnAppended
from ledger.chain import EndedLedger, LedgerChain, Rollover
from ledger.compacted_store import CompactedStore
from ledger.doomed_ledgers import delete_doomed, with_doomed
from ledger.driver import LedgerStore, ReadHandle
from ledger.invariant import invariant
from ledger.log_entry import LogEntry as LogEntry
from ledger.log_positions import UNKNOWN_ENTRIES, LogPositions
from ledger.moved_ledgers import MovedLedgers, longer_object, with_moved
from ledger.offload.failures import OFFLOADED_LEDGER
from ledger.offload.reader import OffloadedReader
from ledger.offload.waiting import StoreUnavailable
from ledger.offloaded_ledgers import OffloadedLedgers, Offloading
from ledger.position import BEFORE_FIRST, Position
from ledger.quorum import Quorums
from ledger.retained_store import RetainedStore
from ledger.schedule_log import ScheduleLog
from ledger.state_log import StateLog
from ledger.state_tail import StateTail
from ledger.topic_record import MayTake, OwnedTopic, allow_any_owner
from ledger.warm_start import WarmStart
from ledger.wire import LedgerEntry
from magnetar.concurrency.together import all_done
from magnetar.errors import (
    EntryDamaged,
    EntryNotFound,
    EntryUnknown,
    LedgerError,
    LedgerFenced,
    LedgerNotFound,
)
from magnetar.ids import BrokerId, EntryId, LedgerId
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName
from metadata.activity import NO_ACTIVITY, Activity, HandedOver
from metadata.brokers import BrokerRegistration
from metadata.restorations import Restoration
from metadata.topics import LedgerInfo, Owner, TopicRecord, TopicRepository
from serverlib.runtime.cycles import free_when_unused

SAMPLED_LEDGERS: Final = 2
"""A new owner fits its first stripes to the entries of this many ledgers."""
MAX_OPEN_READERS: Final = 64
TRIM_BATCH_SIZE: Final = 1_000
"""The maximum number of ledgers that one metadata write trims from a topic."""


@dataclass(frozen=True, slots=True)
class LogPolicy:
    """The quorums of new ledgers, and the limits that trigger a rollover."""

    quorums: Quorums = field(default_factory=Quorums)
    max_ledger_bytes: int = 1 << 30
    max_ledger_entries: int = 1_000_000
    max_ledger_age_ms: int = 4 * 3_600_000
    """The age at which a ledger is rolled over. It is checked at every append."""

    @property
    def rollover(self) -> Rollover:
        return Rollover(
            entries=self.max_ledger_entries,
            size_bytes=self.max_ledger_bytes,
            age_s=self.max_ledger_age_ms / 1000,
        )


class ManagedLog(LogPositions):
    """The message log of a topic, like Pulsar's managed ledger. Create it with `open`."""

    persistent: ClassVar[bool] = True

    def __init__(
        self,
        owned: OwnedTopic,
        ledgers: LedgerStore,
        clock: Clock,
        policy: LogPolicy,
        state_records: StateTail,
        schedule_readers: Sequence[ReadHandle],
        on_fenced: Callable[[LedgerError], None],
        offloading: Offloading | None = None,
    ) -> None:
        self._owned = owned
        self._offloading = offloading
        self._moved: MovedLedgers | None = None
        self._ledgers = ledgers
        self._clock = clock
        self._policy = policy
        self._on_fenced = on_fenced
        self._fenced = False
        self._handing_over = False
        self._restored_below: LedgerId | None = None
        self._unrecorded: list[EndedLedger] = []
        self._readers: OrderedDict[LedgerId, ReadHandle] = OrderedDict()
        self._chain = LedgerChain(
            owned.record.name,
            ledgers,
            lambda: self._policy.quorums,
            self,
            policy.rollover,
            self._fence,
        )
        self._chain.on_confirmed = self._confirmed
        self.submit = self._chain.submit
        """Like `append`, but entries that are stored together may share one call of `on_done`."""
        for info in owned.record.ledgers[-SAMPLED_LEDGERS:]:
            if info.entries > 0 and info.size_bytes:
                self._chain.stripes.record(entries=info.entries, size_bytes=info.size_bytes)
        self.last_confirmed = _last_of(owned.record)
        """The position of the last stored entry, or BEFORE_FIRST if there is none."""
        self.last_append_ms = 0
        """The wall-clock time of the last append, or 0 if unknown. The code that appends sets
        it.
        """
        self._learned_bytes: dict[LedgerId, int] = {}
        self._recovered: tuple[LedgerId, ...] = ()
        self._recovered_append_ms = 0
        self._first_ordinals: dict[LedgerId, int] = {}
        self.state = StateLog(
            owned, ledgers, lambda: self._policy.quorums, state_records, self._fence
        )
        self.schedule = ScheduleLog(
            owned, ledgers, lambda: self._policy.quorums, schedule_readers, self._fence
        )

    @classmethod
    async def open(
        cls,
        topic: str,
        broker_id: BrokerId,
        incarnation: str,
        *,
        topics: TopicRepository,
        ledgers: LedgerStore,
        clock: Clock,
        policy: LogPolicy,
        on_fenced: Callable[[LedgerError], None],
        may_take: MayTake = allow_any_owner,
        warm: WarmStart | None = None,
        offloading: Offloading | None = None,
        expects_appends: bool = False,
    ) -> ManagedLog:
        """Take ownership of an existing topic, given by its full name, and open its log.

        If another owner is detected later, the log stops serving and calls `on_fenced` once.
        With `expects_appends`, the id of the next ledger is allocated meanwhile.

        Raises LedgerFenced if the `may_take` callback forbids the takeover, or if another broker
        takes the topic first. Raises RecoveryAborted if too few bookies respond. Also raises
        NotFound, ConnectionLoss and SessionExpired.
        """
        warm = warm or WarmStart()
        reserves = expects_appends and warm.ledger_id is None
        async with warm.reserving_id(ledgers, policy.quorums) if reserves else nullcontext():
            owned = await OwnedTopic.claim(
                topics=topics,
                topic=topic,
                broker_id=broker_id,
                incarnation=incarnation,
                clock=clock,
                limits=ledgers.limits,
                may_take=may_take,
                grant=warm.grant,
            )
            readers, state_records, schedule_readers = await asyncio.gather(
                _recover(owned, ledgers),
                StateLog.recover(
                    owned.record.state_ledgers, ledgers, warm.state, owned.check_owner
                ),
                ScheduleLog.recover(owned.record.schedule_ledgers, ledgers, owned.check_owner),
            )
        recovered = {
            one.ledger_id: (one.last_entry + 1, one.metadata.length_bytes) for one in readers
        }
        for ledger_id, (entries, _) in [*recovered.items()]:
            if (moved := await longer_object(ledgers, offloading, ledger_id, entries)) is not None:
                await owned.update(partial(with_moved, moved))
                await delete_doomed(owned, ledgers)
                del recovered[ledger_id]
        if recovered:
            now_ms = clock.wall_ms()
            await owned.update(lambda record: _with_ended(record, recovered, now_ms, now_ms))
        log = cls(
            owned=owned,
            ledgers=ledgers,
            clock=clock,
            policy=policy,
            state_records=state_records,
            schedule_readers=schedule_readers,
            on_fenced=on_fenced,
            offloading=offloading,
        )
        log._recovered = tuple(recovered)
        log._readers.update(
            {
                one.ledger_id: one
                for one in readers
                if one.ledger_id in recovered and one.last_entry >= 0
            }
        )
        # The old owner may have rolled since the id was reserved.
        if warm.ledger_id is not None and warm.ledger_id.ledger_id > owned.record.last_ledger_id:
            log._chain.reserved_ids.append(warm.ledger_id)
            if not (owned.record.ledgers or owned.record.state_ledgers):
                log.state.share_reserved_ids(log._chain)  # a subscription may come first
        if warm.being_written and not (owned.record.terminated or owned.record.deleting):
            log._chain.open_ahead()  # while the producers reconnect
        return log

    # -- properties ----------------------------------------------------------------------------

    @property
    def owner(self) -> Owner:
        """The topic's owner: this broker, and the epoch in which it took the topic."""
        return self._owned.owner

    @property
    @override
    def record(self) -> TopicRecord:
        """The topic's record as it was last written."""
        return self._owned.record

    @property
    def activity_before(self) -> Activity:
        """What the previous owner stored, if it unloaded the topic or handed it over."""
        return self._owned.activity_before

    def record_version(self) -> int:
        """Return the version of the metadata node that holds `record`."""
        return self._owned.node_version

    @property
    def doomed_ledgers(self) -> tuple[LedgerId, ...]:
        """The ledgers that are marked for deletion but may still exist."""
        gone = self._owned.deleted
        return tuple(one for one in self.record.doomed_ledgers if one not in gone)

    @property
    def policy(self) -> LogPolicy:
        """The quorums and rollover limits for future ledgers. It may be set at any time."""
        return self._policy

    @policy.setter
    def policy(self, policy: LogPolicy) -> None:
        self._policy = policy
        self._chain.rollover = policy.rollover

    @property
    def pending_bytes(self) -> int:
        """The number of bytes that are appended but not stored yet."""
        return self._chain.pending_bytes

    @property
    def blocked_reason(self) -> str | None:
        """A message for operators that says why appends are blocked, or None."""
        return (
            self._chain.blocked_reason or self.state.blocked_reason or self.schedule.blocked_reason
        )

    async def last_restoration(self) -> Restoration | None:
        """Return the latest restore from a backup, if there was one.

        If an even later one is noticed, the log opens no more ledgers and is fenced, so that the
        topic is loaded again. Raises ConnectionLoss or SessionExpired.
        """
        found = await self._ledgers.fresh_ids.restorations()
        self._restored_below = found.end
        return found.restorations[-1] if found.restorations else None

    async def ledgers_without_record(self, below: int) -> list[LedgerId]:
        """Return the ledgers below this id that should be on the bookies, but have no record."""
        return [
            info.ledger_id
            for info in self.record.ledgers
            if info.ledger_id < below
            and info.entries > 0
            and info.offload is None
            and not await self._ledgers.exists(info.ledger_id)
        ]

    def compacted_store(self) -> CompactedStore:
        """Return access to the ledgers of the topic's compacted messages."""
        return CompactedStore(
            self._owned, self._ledgers, lambda: self._policy.quorums, self.update_record
        )

    def retained_store(self) -> RetainedStore:
        """Return access to the ledgers of the topic's retained MQTT messages."""
        return RetainedStore(
            self._owned, self._ledgers, lambda: self._policy.quorums, self.update_record
        )

    def offloaded_ledgers(self, offloading: Offloading) -> OffloadedLedgers:
        """Return the steps that move the topic's ledgers to the object store."""
        return OffloadedLedgers(self._owned, self._ledgers, offloading, self.update_record)

    @property
    def moved(self) -> MovedLedgers:
        """The search for ledgers that were offloaded, although the record does not say so."""
        if self._moved is None:
            self._moved = MovedLedgers(
                self._owned, self._ledgers, self._offloading, self.update_record
            )
        return self._moved

    def offloaded_reader(self, info: LedgerInfo) -> OffloadedReader:
        """Return a reader of the ledger's object. Raises StoreUnavailable without a store."""
        assert info.offload is not None
        if self._offloading is None:
            raise StoreUnavailable(
                f"cannot read the {OFFLOADED_LEDGER} {info.ledger_id}: this broker has"
                " no object store; start all brokers with --object-store"
            )
        tenant = TopicName.parse(self.record.name).tenant
        return OffloadedReader(self._offloading.store, info, info.offload, tenant)

    @override
    def bytes_of(self, info: LedgerInfo) -> int:
        """Return the total size of a ledger's entries, or 0 if it is unknown.

        The size of a recovered ledger may be unknown until `set_ledger_size` is called.
        """
        writer = self._chain.writer
        if writer is not None and writer.ledger_id == info.ledger_id:
            return writer.length_bytes
        if (ended := self._chain.last_ended) is not None and ended.ledger_id == info.ledger_id:
            return ended.size_bytes
        return info.size_bytes or self._learned_bytes.get(info.ledger_id, 0)

    def note_first_ordinal(self, ledger_id: LedgerId, ordinal: int) -> None:
        """Remember the ordinal (like Kafka's offset) of the ledger's first message.

        It is written to the topic record once the ledger is closed.
        """
        self._first_ordinals[ledger_id] = ordinal

    def set_ledger_size(self, ledger_id: LedgerId, size_bytes: int) -> None:
        """Supply the size of a closed ledger whose size is missing from the topic record.

        The next call of `maintain` writes the size to the record.
        """
        for info in self.record.ledgers:
            if info.ledger_id == ledger_id and info.entries > 0 and not info.size_bytes:
                self._learned_bytes[ledger_id] = size_bytes

    def set_recovered_append_time(self, time_ms: int) -> None:
        """Supply the time of the last append to the ledgers that the previous owner left open.

        Without it, their age counts from their recovery. `maintain` writes it to the record.
        """
        self._recovered_append_ms = time_ms

    def _with_learned(self, record: TopicRecord) -> TopicRecord:
        return replace(record, ledgers=tuple(map(self._learned, record.ledgers)))

    def _learned(self, info: LedgerInfo) -> LedgerInfo:
        """Return the ledger's info, completed with values that the topic record does not have yet.

        The values come from `set_ledger_size`, `set_recovered_append_time` and
        `note_first_ordinal`. Only the info of a closed ledger is completed.
        """
        if info.entries == UNKNOWN_ENTRIES:
            return info
        if (
            0 < self._recovered_append_ms < info.last_append_ms
            and info.ledger_id in self._recovered
        ):
            info = replace(info, last_append_ms=self._recovered_append_ms)
        size_bytes = info.size_bytes or self._learned_bytes.get(info.ledger_id, 0)
        ordinal = info.first_ordinal or self._first_ordinals.get(info.ledger_id, 0)
        if (size_bytes, ordinal) == (info.size_bytes, info.first_ordinal):
            return info
        return replace(info, size_bytes=size_bytes, first_ordinal=ordinal)

    # -- writing -------------------------------------------------------------------------------

    def append(self, body: bytes, on_done: OnAppended) -> None:
        """Append an entry after all earlier ones.

        `on_done` receives the entry's position, LedgerFenced if the outcome is unknown, or
        LedgerClosed if the entry is certainly not stored. Without enough bookies the append waits,
        and `blocked_reason` says why.
        """
        self._chain.append(body, on_done)

    def pending(self) -> list[Append]:
        """Return the appends that have no outcome yet, oldest first."""
        return self._chain.pending()

    def _confirmed(self, last: Position) -> None:
        self.last_confirmed = last

    async def roll(self) -> None:
        """Close the open ledger once its pending entries are stored.

        The next append opens a new ledger. Raises LedgerFenced.
        """
        await self._chain.roll()

    async def close(
        self, successor: BrokerRegistration | None = None, activity: Activity = NO_ACTIVITY
    ) -> None:
        """Store the pending entries, close the ledgers, and reject further appends (M10).

        If `successor` is given, that broker is recorded as the new owner (M16), and gets
        `activity`. Otherwise this broker stays the recorded owner until another broker takes the
        topic. Raises LedgerFenced.
        """
        if self._moved is not None:
            self._moved.close()
        await self.schedule.close()
        self._handing_over = successor is not None
        await all_done([self._chain.close(), self.state.close()])
        if successor is not None:
            owner = Owner(successor.broker_id, successor.incarnation, self.owner.epoch + 1)
            handed = None if activity == NO_ACTIVITY else HandedOver(owner.epoch, activity)
            await self._record_ends(None, owner, handed)
        else:
            await self._owned.drop_deleted()
        self._owned.fence("it was closed by its owner")

    def abandon(self, reason: str) -> None:
        """Stop immediately, without writing metadata.

        The outcome of pending appends is unknown. The next owner closes the ledgers.
        """
        self._fence(LedgerFenced(f"this broker no longer serves {self.record.name}: {reason}"))

    async def trim(self, keep_from: Position) -> int:
        """Delete the closed ledgers that end before `keep_from`, and return how many were deleted.

        Each ledger is first removed from the topic's list, and then deleted (M6). In the opposite
        order, a crash could leave a deleted ledger on the list, which would look like data loss.
        """
        count = 0
        while True:
            gone = await self._trim_some(keep_from)
            count += len(gone)
            if not await delete_doomed(self._owned, self._ledgers) or len(gone) < TRIM_BATCH_SIZE:
                return count

    async def _trim_some(self, keep_from: Position) -> list[LedgerId]:
        """Remove one batch of the oldest ledgers from the topic's list, and return their ids.

        The topic's metadata keeps these ids until the ledgers are deleted. Working in batches keeps
        it small.
        """
        gone: list[LedgerInfo] = []

        def without_consumed(record: TopicRecord) -> TopicRecord:
            gone.clear()
            for info in record.ledgers[:TRIM_BATCH_SIZE]:
                if not _is_before(info, keep_from):
                    break
                gone.append(info)
            if not gone:
                return record
            return with_doomed(
                replace(
                    self._with_learned(record),
                    ledgers=record.ledgers[len(gone) :],
                    trimmed_ledgers=record.trimmed_ledgers + len(gone),
                ),
                (info.ledger_id for info in gone if info.on_bookies),
            )

        await self.update_record(without_consumed)
        if self._offloading is not None:
            self._offloading.cleaner.removed(info.ledger_id for info in gone if info.offload)
        ledger_ids = [info.ledger_id for info in gone]
        for ledger_id in ledger_ids:
            self._readers.pop(ledger_id, None)
            self._learned_bytes.pop(ledger_id, None)
            self._first_ordinals.pop(ledger_id, None)
        return ledger_ids

    async def maintain(self) -> None:
        """Record newly known ledger sizes, and retry failed deletions. Raises LedgerFenced."""
        if self._with_learned(self.record) != self.record:
            await self.update_record(self._with_learned)
        await delete_doomed(self._owned, self._ledgers)

    async def terminate(self) -> None:
        """Record that the topic will never get another message.

        The caller must wait for pending entries first. Raises LedgerFenced.
        """
        await self.update_record(lambda record: replace(record, terminated=True))

    async def mark_deleting(self, *, keeps_limits: bool = False) -> None:
        """Record that the topic is being deleted, so that it no longer counts as existing.

        Raises LedgerFenced.
        """
        await self.update_record(
            lambda record: replace(record, deleting=True, keeps_limits=keeps_limits)
        )

    async def update_record(self, change: Callable[[TopicRecord], TopicRecord]) -> TopicRecord:
        """Apply a pure function to the topic record and store the result. Raises LedgerFenced."""
        try:
            return await self._owned.update(change)
        except LedgerFenced as error:
            self._fence(error)
            raise

    def _fence(self, error: LedgerError) -> None:
        """Permanently stop all writes of the topic's messages, state and delayed messages (M2)."""
        if self._fenced:
            return
        self._fenced = True
        self._owned.fence(str(error))
        if self._moved is not None:
            self._moved.close()
        self._chain.fence(error)
        self.state.fence(error)
        self.schedule.fence(error)
        self._on_fenced(error)
        free_when_unused(self, self.state, self.schedule)

    # -- ChainRecorder -------------------------------------------------------------------------

    async def record_chain(self, ended: Sequence[EndedLedger], opened: LedgerId | None) -> None:
        """Store in the topic record which ledgers were closed and which ledger was opened.

        During a hand-off to another broker, closing the last ledger causes no write here. Instead,
        `close` records the closed ledger and the new owner in a single write.
        """
        self._unrecorded += ended
        if opened is not None:
            self._refuse_after_restore()
            # The ledger's id may be some seconds old, and so may the list of restores (M19).
            await all_done(
                [self._record_ends(opened, self.owner), self._ledgers.fresh_ids.refresh()]
            )
            self._refuse_after_restore()
        elif not self._handing_over:
            await self._record_ends(None, self.owner)

    def _refuse_after_restore(self) -> None:
        known = self._restored_below
        if known is not None and known < self._ledgers.fresh_ids.restored_below:
            raise LedgerFenced(f"a restore was noticed after {self.record.name} was loaded")

    async def _record_ends(
        self, opened: LedgerId | None, owner: Owner, handed: HandedOver | None = None
    ) -> None:
        ended, self._unrecorded = self._unrecorded, []
        now_ms = self._clock.wall_ms()
        # Waiting appends may be newer than the last entry of this ledger, never older.
        last_append_ms = min(self.last_append_ms or now_ms, now_ms)
        sizes = {one.ledger_id: (one.entries, one.size_bytes) for one in ended}

        def changed(record: TopicRecord) -> TopicRecord:
            record = self._with_learned(_with_ended(record, sizes, now_ms, last_append_ms))
            if (owner, handed) != (record.owner, record.handed_over):
                record = replace(record, owner=owner, handed_over=handed)
            return record if opened is None else _with_opened(record, opened)

        await self._owned.update(changed)
        if owner == self.owner and any(one.entries == 0 for one in ended):
            await delete_doomed(self._owned, self._ledgers)

    async def may_reference(self, ledger_id: LedgerId) -> bool:
        return await self._owned.may_reference(ledger_id)

    async def record_snapshot(self, opened: LedgerId | None) -> None:
        raise NotImplementedError("a topic's message log does not support snapshots")

    # -- reading -------------------------------------------------------------------------------

    async def read(self, start: Position, max_entries: int, max_bytes: int) -> list[LogEntry]:
        """Return confirmed entries from the position `start` on, or [] at the end of the log.

        The result may span ledgers. It respects `max_entries` and `max_bytes`, but the first entry
        is returned even if it is too large. The start position may be in a trimmed ledger or past
        the end of its ledger.

        Raises EntryUnknown if the read should be retried later, and EntryNotFound or LedgerNotFound
        if data of a listed ledger is lost.
        """
        found: list[LogEntry] = []
        size_bytes = 0
        position = self.resolve(start)
        while position <= self.last_confirmed and len(found) < max_entries:
            # The entries that were found must not wait for the store.
            if found and (size_bytes >= max_bytes or self._only_offloaded(position.ledger_id)):
                break
            try:
                bodies = await self._read_ledger(
                    position, max_entries - len(found), max_bytes - size_bytes
                )
            except LedgerError as error:
                if found:
                    break  # return the intact entries first; the next read raises the error
                if self.record.ledger(position.ledger_id) is not None or not isinstance(
                    error, LedgerNotFound | EntryNotFound | EntryUnknown
                ):
                    raise
                # The ledger was trimmed during the read, so continue with the next one.
                if (following := self.resolve(position)) == position:
                    break
                position = following
                continue
            for entry_id, body in enumerate(bodies, position.entry_id):
                found.append(LogEntry(Position(position.ledger_id, EntryId(entry_id)), body))
                size_bytes += len(body)
            following = self.position_after(found[-1].position)
            if following.ledger_id == position.ledger_id:
                break
            position = following
        return found

    async def _read_ledger(
        self, position: Position, max_entries: int, max_bytes: int
    ) -> list[bytes]:
        """Read from the bookies while they have the ledger, and otherwise from its object."""
        info = self.record.ledger(position.ledger_id)
        if info is None or info.on_bookies:
            try:
                entries = await self._read_bookies(position, max_entries, max_bytes)
                return [entry.body for entry in entries]
            except (EntryNotFound, EntryUnknown, LedgerNotFound) as error:
                info = self.record.ledger(position.ledger_id)  # it may have moved meanwhile
                if info is not None and info.offload is not None and info.on_bookies:
                    with suppress(LedgerNotFound):  # a lost object says nothing about the bookies
                        return await self._read_object(info, position, max_entries, max_bytes)
                if info is None or (info.on_bookies and not await self._has_moved(info, error)):
                    raise
                if (info := self.record.ledger(position.ledger_id)) is None:
                    raise
        self._readers.pop(position.ledger_id, None)
        return await self._read_object(info, position, max_entries, max_bytes)

    async def _has_moved(self, info: LedgerInfo, error: LedgerError) -> bool:
        """Search the store before reporting a loss, or any failure after a restore (O7)."""
        is_lost = isinstance(error, EntryNotFound | EntryDamaged | LedgerNotFound)
        if not is_lost and (info.offload or info.ledger_id >= (self._restored_below or 0)):
            return False
        return await self.moved.find(info.ledger_id, is_lost=is_lost)

    async def _read_object(
        self, info: LedgerInfo, position: Position, max_entries: int, max_bytes: int
    ) -> list[bytes]:
        def following() -> OffloadedReader | None:
            start = self.resolve(Position(info.ledger_id, EntryId(info.entries)))
            later = self._only_offloaded(start.ledger_id) if start.entry_id == 0 else None
            return None if later is None else self.offloaded_reader(later)

        reader = self.offloaded_reader(info)
        return await reader.read(position.entry_id, max_entries, max_bytes, following)

    def _only_offloaded(self, ledger_id: LedgerId) -> LedgerInfo | None:
        info = self.record.ledger(ledger_id)
        return None if info is None or info.on_bookies else info

    async def _read_bookies(
        self, position: Position, max_entries: int, max_bytes: int
    ) -> list[LedgerEntry]:
        ledger_id, first = position.ledger_id, position.entry_id
        writer = self._chain.writer
        if writer is not None and writer.ledger_id == ledger_id:
            return await writer.read(first, max_entries, max_bytes)
        reader = self._readers.get(ledger_id)
        if reader is None or reader.last_entry < first:
            reader = await self._ledgers.open(ledger_id)
            self._readers[ledger_id] = reader
            while len(self._readers) > MAX_OPEN_READERS:
                self._readers.popitem(last=False)
        self._readers.move_to_end(ledger_id)
        return await reader.read(first, max_entries, max_bytes)


async def _recover(owned: OwnedTopic, ledgers: LedgerStore) -> list[ReadHandle]:
    """Recover the ledgers that the topic record still lists as open.

    Normally there is only one. There can be more if an owner closed a ledger but failed before
    updating the record.
    """
    return [
        await ledgers.recover(info.ledger_id, owned.check_owner)
        for info in owned.record.ledgers
        if info.entries == UNKNOWN_ENTRIES
    ]


def _with_ended(
    record: TopicRecord, sizes: dict[LedgerId, tuple[int, int]], now_ms: int, last_append_ms: int
) -> TopicRecord:
    """Return the record with the sizes of newly closed ledgers, and without empty ledgers."""
    infos, empty = [], []
    for info in record.ledgers:
        if info.ledger_id in sizes:
            entries, size_bytes = sizes[info.ledger_id]
            info = replace(
                info,
                entries=entries,
                size_bytes=size_bytes,
                closed_ms=now_ms,
                last_append_ms=last_append_ms,
            )
        if info.entries != 0:
            infos.append(info)
        else:
            empty.append(info.ledger_id)
    return with_doomed(replace(record, ledgers=tuple(infos)), empty)


def _with_opened(record: TopicRecord, opened: LedgerId) -> TopicRecord:
    if opened <= record.last_ledger_id:
        raise LedgerFenced(
            f"cannot add ledger {opened} to topic {record.name}: the id must be higher than the"
            f" topic's last ledger id, {record.last_ledger_id}"
        )
    invariant(
        all(info.entries != UNKNOWN_ENTRIES for info in record.ledgers),
        "M3",
        "cannot open a ledger before the previous one is closed",
    )
    ledgers = (*record.ledgers, LedgerInfo(opened))
    return replace(record, ledgers=ledgers, last_ledger_id=opened)


def _last_of(record: TopicRecord) -> Position:
    for info in reversed(record.ledgers):
        if info.entries > 0:
            return Position(info.ledger_id, EntryId(info.entries - 1))
    return BEFORE_FIRST


def _is_before(info: LedgerInfo, keep_from: Position) -> bool:
    if info.entries == UNKNOWN_ENTRIES or info.ledger_id > keep_from.ledger_id:
        return False
    return info.ledger_id < keep_from.ledger_id or info.entries <= keep_from.entry_id
