"""Manages unclaimed ledgers, which exist on bookies or as objects, but not in restored metadata.

An operator lists these ledgers, and either turns them into a new topic or deletes them (R19, O8).
They include the objects of a restored cluster's original that have more than the backup (O10).
"""

import asyncio
import logging
from collections.abc import AsyncIterable, Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import batched

from broker.cluster.catalog.topic_catalog import TopicCatalog
from broker.service.administration.backups.original_ledgers import copy_ledgers
from broker.service.administration.operation import changes, reads
from broker.topic.compaction.adoption import first_of_block, run_in
from broker.topic.retention.offloader import NO_STORE
from ledger.driver import LedgerStore, ReadHandle
from ledger.moved_ledgers import require_no_store
from ledger.offload.generations import is_generation
from ledger.offload.layout import ObjectDamaged
from ledger.offload.original import survey_original
from ledger.offload.search import FoundObject, best_of
from ledger.offload.store import OffloadStore, Upload
from ledger.offload.survey import survey
from ledger.offload.transfer import entries_of
from ledger.quorum import Quorums
from magnetar.admin.values import UnclaimedLedger
from magnetar.entry import Flag, parse_header, parse_prefix
from magnetar.errors import (
    BadVersion,
    ConnectionLoss,
    InvalidArgument,
    InvalidFrame,
    MagnetarError,
    NotFound,
    NotSupported,
    ResourceExists,
    ResourceNotFound,
    TopicNotFound,
)
from magnetar.ids import EntryId, LedgerId
from magnetar.topic import TopicName
from metadata.compaction import CompactedRun, Compaction
from metadata.ledgers import LedgerRepository
from metadata.offloads import ObjectStoreRecord, ObjectStoreRepository
from metadata.original import OriginalRepository
from metadata.store import MetadataStore
from metadata.topics import LedgerInfo, TopicRepository
from metadata.unclaimed_ledgers import UnclaimedLedgers
from tenants.kafka_replicas import effective_ack_quorum
from tenants.resolver import PolicyResolver

MESSAGES = "messages"
COMPACTED = "compacted messages"
OTHER = "topic state, not messages"
DESCRIBED_AT_ONCE = 32

_Ledgers = Mapping[LedgerId, Sequence[Upload]]
_log = logging.getLogger(__name__)


class Ledgers:
    """The operations on unclaimed ledgers, which exist on bookies but not in the restored metadata.

    Any broker can run these operations.
    """

    def __init__(
        self,
        store: MetadataStore,
        ledgers: LedgerStore,
        catalog: TopicCatalog,
        resolver: PolicyResolver,
        objects: OffloadStore | None,
        spawn: Callable[[Coroutine[object, object, None], str], None],
    ) -> None:
        self._spawn = spawn
        self._original = OriginalRepository(store)
        self._adoptions: dict[tuple[str, frozenset[int]], asyncio.Future[int | MagnetarError]] = {}
        """The running adoptions of the original's ledgers."""
        self._store = store
        self._objects = objects
        self._unclaimed = UnclaimedLedgers(store)
        self._topics = TopicRepository(store)
        self._ledgers = ledgers
        self._catalog = catalog
        self._resolver = resolver

    @reads("ledgers.list")
    async def list(self) -> Sequence[UnclaimedLedger]:
        """Describe each unclaimed ledger.

        A ledger is unclaimed if it exists on bookies but not in metadata restored from a backup.
        """
        own, of_original = await self._all()
        found = sorted({**own, **of_original}.items())
        described: list[UnclaimedLedger] = []
        for some in batched(found, DESCRIBED_AT_ONCE, strict=False):
            described += await asyncio.gather(
                *(self._describe(number, uploads, is_own=number in own) for number, uploads in some)
            )
        return described

    async def _all(self) -> tuple[_Ledgers, _Ledgers]:
        """Return this cluster's unclaimed ledgers and the original's, each with its objects.

        If both have the same id, the original's ledger appears once the other is decided.
        """
        own: dict[LedgerId, Sequence[Upload]] = dict.fromkeys(await self._unclaimed.list(), ())
        if self._objects is None:
            return own, {}
        own.update((await survey(self._objects, self._store)).unclaimed)
        others = (await survey_original(self._objects, self._store)).unclaimed
        return own, {number: uploads for number, uploads in others.items() if number not in own}

    async def _describe(
        self, ledger_id: LedgerId, uploads: Sequence[Upload], *, is_own: bool
    ) -> UnclaimedLedger:
        if is_own:
            described = _described(ledger_id, *await self._ledgers.inspect(ledger_id))
        else:
            described = UnclaimedLedger(ledger_id, 0, "unknown: its object is of another ledger")
        try:
            if (found := await self._object(uploads)) is None:
                return described
        except ObjectDamaged as error:
            return described if described.entries else UnclaimedLedger(ledger_id, 0, str(error))
        index = found.contents
        first_ms = index.blocks[0].first.append_time_ms
        entries = max(index.end_entry, described.entries)
        return UnclaimedLedger(
            ledger_id, entries, MESSAGES, described.producer, first_ms, index.topic
        )

    async def _object(self, uploads: Sequence[Upload], verify: bool = False) -> FoundObject | None:
        return await best_of(self._objects, uploads, verify=verify) if self._objects else None

    @changes("ledgers.take_over")
    async def take_over(self, generations: Sequence[str] = ()) -> int:
        """Let this cluster delete the objects of other generations, and return their number (O6).

        By default these are the generations that its metadata comes from. Raises NotSupported
        without a store, and ResourceNotFound if a generation has no objects of another cluster.
        """
        if self._objects is None:
            raise NotSupported(NO_STORE)
        found = await survey(self._objects, self._store)
        original = await survey_original(self._objects, self._store)
        others = {*filter(is_generation, found.objects), *original.objects} - {
            found.generations.own
        }
        if unknown := [generation for generation in generations if generation not in others]:
            raise ResourceNotFound(
                f"the store has no objects of another generation {unknown[0]!r}; it has those of:"
                f" {', '.join(sorted(others)) or 'none'}"
            )
        wanted = (
            {*generations} - {*original.objects} if generations else found.generations.ancestors
        )
        if count := sum(found.objects[one] for one in wanted):
            await self._objects.ensure_marker()
            taken = partial(_with_taken, found.generations.own, sorted(wanted))
            await ObjectStoreRepository(self._store).update(taken)
        if of_original := sorted(original.objects.keys() & (generations or original.ancestors)):
            await self._objects.ensure_marker()
            await self._original.take_over(of_original, found.generations.own)
        return count + sum(original.objects[generation] for generation in of_original)

    @changes("ledgers.drop")
    async def drop(self, ledger_ids: Sequence[int]) -> int:
        """Delete the given unclaimed ledgers, and return how many were deleted.

        Raises InvalidArgument or ResourceNotFound.
        """
        wanted, of_original = await self._checked_ids(ledger_ids)
        for ledger_id in of_original:
            await self._original.decide(ledger_id)
        for ledger_id in wanted:
            await self._unclaimed.report(ledger_id)  # no bookie reports an object
            await self._unclaimed.drop(ledger_id)
            await self._ledgers.undo_adoption(ledger_id)
        return len(wanted) + len(of_original)

    @changes("ledgers.adopt")
    async def adopt(
        self, topic: str, wanted: Sequence[int], *, skip_transactional: bool = False
    ) -> int:
        """Create a topic from unclaimed ledgers, and return the topic's number of messages.

        `wanted` holds the ledger ids. The topic must not exist yet, because the messages in the
        ledgers are already numbered and would clash with an existing topic's numbering. Raises
        InvalidArgument, ResourceNotFound or ResourceExists.
        """
        name = TopicName.parse(topic)
        if running := self._adoptions.get((name.full, frozenset(wanted))):
            return await _result_of(running)
        ledger_ids, of_original = await self._checked_ids(wanted)
        if ledger_ids and of_original:
            raise InvalidArgument(
                f"ledger {min(of_original)} is of the cluster that this one was restored from, and"
                f" {min(ledger_ids)} is not; adopt them into separate topics"
            )
        try:
            await self._catalog.partitions_of(name)
        except TopicNotFound:
            pass
        else:
            raise ResourceExists(f"{name.full} already exists; choose a new topic name")
        policies = await self._resolver.resolve(name)
        if of_original:
            return await _result_of(self._start_adoption(name, of_original, skip_transactional))
        quorums = Quorums(
            policies.ensemble_size, policies.write_quorum, effective_ack_quorum(policies)
        )
        infos: list[LedgerInfo] = []
        runs: list[CompactedRun] = []
        end = -1
        if self._objects is None:
            await require_no_store(self._ledgers)
        reported = {*await self._unclaimed.list()}
        for ledger_id, uploads in ledger_ids.items():
            found = await self._source(ledger_id, uploads, quorums, ledger_id in reported)
            if isinstance(found, FoundObject):
                info, entries = found.info(self._ledgers.clock.wall_ms()), found.entries()
                _require_next(ledger_id, info.first_ordinal, end)
                end = found.contents.last.first_ordinal + found.contents.last.messages
            elif (compacted := await run_in(found)) is not None:
                runs.append(compacted)
                continue
            else:
                info, end = await _measured(found, end)
                entries = entries_of(found, EntryId(0), info.entries)
            infos.append(info)
            if not skip_transactional:
                await _refuse_transactional(ledger_id, entries)
        if not runs:
            await self._create_topic(name, infos, end, None)
            return end - infos[0].first_ordinal
        run = _only_run(runs, infos, end)
        await self._create_topic(name, infos, max(end, run.horizon), run)
        return run.messages + max(end - run.horizon, 0)

    def _start_adoption(
        self, name: TopicName, ledgers: _Ledgers, skip_transactional: bool
    ) -> asyncio.Future[int | MagnetarError]:
        """Adopt the original's ledgers in a task, because copying them can outlast the call."""
        key = name.full, frozenset[int](ledgers)

        async def run() -> None:
            result: int | MagnetarError = ConnectionLoss("the adoption was interrupted; repeat it")
            try:
                result = await self._adopt_copies(name, ledgers, skip_transactional)
            except MagnetarError as error:
                _log.warning("%s: the adoption has failed: %s", name.full, error)
                result = error
            finally:
                self._adoptions.pop(key).set_result(result)

        if key not in self._adoptions:
            self._adoptions[key] = asyncio.get_running_loop().create_future()
            self._spawn(run(), "adoption")
        return self._adoptions[key]

    async def _adopt_copies(
        self, name: TopicName, ledgers: _Ledgers, skip_transactional: bool
    ) -> int:
        assert self._objects is not None
        sources = []
        end = -1
        for ledger_id, uploads in ledgers.items():
            if (found := await self._object(uploads)) is None:
                raise InvalidArgument(
                    f"the object of ledger {ledger_id} is of another ledger; repeat the call"
                    " without it"
                )
            _require_next(ledger_id, found.contents.blocks[0].first.first_ordinal, end)
            end = found.contents.last.first_ordinal + found.contents.last.messages
            if not skip_transactional:
                await _refuse_transactional(ledger_id, found.entries())
            sources.append(found)
        infos = await copy_ledgers(
            sources, name.full, self._objects, self._store, self._ledgers.clock
        )
        await self._create_topic(name, infos, end, None)
        for ledger_id in ledgers:
            await self._original.decide(ledger_id)
        return end - infos[0].first_ordinal

    async def _source(
        self, ledger_id: LedgerId, uploads: Sequence[Upload], quorums: Quorums, is_reported: bool
    ) -> ReadHandle | FoundObject:
        """Return the ledger on the bookies, or its object if that has more.

        The object is verified if bookies may have a part of the ledger, which they will delete.
        """
        found = await self._object(uploads)
        if found is None or (await self._ledgers.inspect(ledger_id))[0]:
            ledger = await self._ledgers.adopt(ledger_id, quorums)
            if found is None or ledger.last_entry + 1 >= found.contents.end_entry:
                return ledger
            is_reported = True
        found = await self._object(uploads, verify=is_reported)
        assert found is not None
        await self._ledgers.undo_adoption(ledger_id)
        return found

    async def _create_topic(
        self, name: TopicName, infos: Sequence[LedgerInfo], end: int, run: CompactedRun | None
    ) -> None:
        """Create the topic with these ledgers.

        The ledgers are first removed from the unclaimed list, so that no concurrent call can use
        them.
        """
        taken: list[LedgerId] = []
        may_have_them = False
        if self._objects is not None and any(info.offload for info in infos):
            await self._objects.ensure_marker()
            # The ledgers of an original that continued may have higher ids than this cluster's.
            await LedgerRepository(self._store).skip_to(LedgerId(infos[-1].ledger_id + 1))
        try:
            for ledger_id in (*(info.ledger_id for info in infos), *Compaction(run).ledgers):
                await self._unclaimed.report(ledger_id)
                await self._unclaimed.begin_adoption(ledger_id, self._ledgers.clock.wall_ms())
                taken.append(ledger_id)
            await self._catalog.create_topic(name)
            record, version = await self._topics.get(name.full)
            may_have_them = True
            await self._topics.update(
                replace(
                    record,
                    ledgers=tuple(infos),
                    last_ledger_id=LedgerId(run.last_entry[0])
                    if run and not infos
                    else infos[-1].ledger_id,
                    compaction=Compaction(run),
                    next_ordinal=end,
                ),
                version,
            )
        except BaseException as error:
            if not may_have_them or isinstance(error, (BadVersion, NotFound)):
                for ledger_id in taken:
                    await self._unclaimed.undo_drop(ledger_id)
            raise
        for ledger_id in taken:
            await self._unclaimed.end_adoption(ledger_id)

    async def _checked_ids(self, wanted: Sequence[int]) -> tuple[_Ledgers, _Ledgers]:
        """Validate the ledger ids, and return them sorted, and divided as by `_all`.

        Raises InvalidArgument if `wanted` is empty, or ResourceNotFound if an id is not in the list
        of unclaimed ledgers.
        """
        if not wanted:
            raise InvalidArgument("no ledger ids were given; name at least one ledger")
        own, of_original = await self._all()
        for number in wanted:
            if number not in own and number not in of_original:
                raise ResourceNotFound(
                    f"ledger {number} is not an unclaimed ledger; list those with"
                    " `magnetar admin ledgers unclaimed`"
                )
        ledger_ids = sorted(map(LedgerId, wanted))
        return (
            {number: own[number] for number in ledger_ids if number in own},
            {number: of_original[number] for number in ledger_ids if number in of_original},
        )


async def _result_of(adoption: asyncio.Future[int | MagnetarError]) -> int:
    result = await asyncio.shield(adoption)
    if isinstance(result, MagnetarError):
        raise result
    return result


def _with_taken(own: str, wanted: Sequence[str], record: ObjectStoreRecord) -> ObjectStoreRecord:
    before = record.taken if record.taken_by == own else ()
    return replace(record, taken=tuple(sorted({*before, *wanted})), taken_by=own)


def _only_run(runs: Sequence[CompactedRun], infos: Sequence[LedgerInfo], end: int) -> CompactedRun:
    """Return the one run. Raises InvalidArgument unless the other ledgers continue it."""
    run = runs[0]
    if len(runs) > 1:
        raise InvalidArgument(
            f"cannot adopt the ledgers: both {run.ledger_id} and {runs[1].ledger_id} hold compacted"
            " messages; adopt them into separate topics"
        )
    continues = any(info.ledger_id >= run.last_entry[0] for info in infos)
    if infos and not (continues and infos[0].first_ordinal <= run.horizon <= end):
        raise InvalidArgument(
            f"the ledgers are not consecutive: the compacted messages of ledger {run.ledger_id} end"
            f" before message {run.horizon}, and the others are messages {infos[0].first_ordinal}"
            f" to {end - 1}; adopt the ledgers into separate topics"
        )
    return run


def _described(ledger_id: LedgerId, entries: int, first: bytes | None) -> UnclaimedLedger:
    if first is None:
        return UnclaimedLedger(
            ledger_id, entries, "unknown: the bookies with its first entry are down"
        )
    if (kept := first_of_block(first)) is not None:
        return UnclaimedLedger(ledger_id, entries, COMPACTED, "", kept.append_time_ms)
    try:
        prefix, batch = parse_prefix(first)
        producer = parse_header(batch).producer_name
    except InvalidFrame:
        return UnclaimedLedger(ledger_id, entries, OTHER)
    return UnclaimedLedger(ledger_id, entries, MESSAGES, producer, prefix.append_time_ms)


async def _measured(found: ReadHandle, follows: int) -> tuple[LedgerInfo, int]:
    """Return the ledger's `LedgerInfo`, and the message offset that follows its last message.

    `follows` is the offset at which the ledger must begin, or -1 for any offset. Raises
    InvalidArgument if the ledger begins elsewhere or holds no messages.
    """
    ledger_id, last = found.ledger_id, found.last_entry
    if last < 0:
        raise InvalidArgument(
            f"cannot adopt the ledgers: ledger {ledger_id} is empty; repeat the call without it"
        )
    try:
        first_ordinal, _, _ = await _numbers(found, EntryId(0))
        ordinal, count, append_time_ms = await _numbers(found, last)
    except InvalidFrame:
        raise InvalidArgument(
            f"cannot adopt the ledgers: ledger {ledger_id} holds topic state, not messages;"
            " repeat the call without it"
        ) from None
    _require_next(ledger_id, first_ordinal, follows)
    info = LedgerInfo(
        ledger_id,
        last + 1,
        found.metadata.length_bytes,
        first_ordinal,
        append_time_ms,
        append_time_ms,
    )
    return info, ordinal + count


def _require_next(ledger_id: LedgerId, first_ordinal: int, follows: int) -> None:
    if follows not in (-1, first_ordinal):
        raise InvalidArgument(
            f"the ledgers are not consecutive: ledger {ledger_id} begins with message"
            f" {first_ordinal} instead of message {follows}; adopt the ledgers into separate topics"
        )


async def _refuse_transactional(ledger_id: LedgerId, entries: AsyncIterable[list[bytes]]) -> None:
    """Raise InvalidArgument if the ledger has messages that its topic would not deliver (X5)."""
    count = 0
    async for bodies in entries:
        headers = (parse_header(parse_prefix(body)[1]) for body in bodies)
        count += sum(one.count for one in headers if one.flags & Flag.TRANSACTION)
    if count:
        raise InvalidArgument(
            f"ledger {ledger_id} has {count:,} messages of transactions whose outcomes are"
            " lost, so not even the committed ones can be delivered; to adopt the other messages,"
            " repeat the call with --skip-transactional"
        )


async def _numbers(found: ReadHandle, entry_id: EntryId) -> tuple[int, int, int]:
    """Read an entry, and return (offset of its first message, message count, append time in ms)."""
    entry = (await found.read(entry_id, 1, 1))[0]
    prefix, batch = parse_prefix(entry.body)
    return prefix.first_ordinal, parse_header(batch).count, prefix.append_time_ms
