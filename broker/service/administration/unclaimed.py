"""Manages unclaimed ledgers, which exist on bookies but not in metadata restored from a backup.

An operator lists these ledgers, and either turns them into a new topic or deletes them (R19).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from broker.cluster.catalog.topic_catalog import TopicCatalog
from broker.topic.compaction.adoption import first_of_block, run_in
from ledger.driver import LedgerStore, ReadHandle
from ledger.quorum import Quorums
from magnetar.admin.values import UnclaimedLedger
from magnetar.entry import Flag, parse_header, parse_prefix
from magnetar.errors import (
    BadVersion,
    InvalidArgument,
    InvalidFrame,
    NotFound,
    ResourceExists,
    ResourceNotFound,
    TopicNotFound,
)
from magnetar.ids import EntryId, LedgerId
from magnetar.topic import TopicName
from metadata.compaction import CompactedRun, Compaction
from metadata.store import MetadataStore
from metadata.topics import LedgerInfo, TopicRepository
from metadata.unclaimed_ledgers import UnclaimedLedgers
from tenants.kafka_replicas import effective_ack_quorum
from tenants.resolver import PolicyResolver

MESSAGES = "messages"
COMPACTED = "compacted messages"
OTHER = "topic state, not messages"
READ_ENTRIES = 1_000
READ_BYTES = 4 << 20


class UnclaimedAdministration:
    """The operations on unclaimed ledgers, which exist on bookies but not in the restored metadata.

    Any broker can run these operations.
    """

    def __init__(
        self,
        store: MetadataStore,
        ledgers: LedgerStore,
        catalog: TopicCatalog,
        resolver: PolicyResolver,
    ) -> None:
        self._unclaimed = UnclaimedLedgers(store)
        self._topics = TopicRepository(store)
        self._ledgers = ledgers
        self._catalog = catalog
        self._resolver = resolver

    async def list(self) -> Sequence[UnclaimedLedger]:
        """Describe each unclaimed ledger.

        A ledger is unclaimed if it exists on bookies but not in metadata restored from a backup.
        """
        return [
            _described(ledger_id, *await self._ledgers.inspect(ledger_id))
            for ledger_id in await self._unclaimed.list()
        ]

    async def drop(self, ledger_ids: Sequence[int]) -> int:
        """Delete the given unclaimed ledgers, and return how many were deleted.

        Raises InvalidArgument or ResourceNotFound.
        """
        wanted = await self._checked_ids(ledger_ids)
        for ledger_id in wanted:
            await self._unclaimed.drop(ledger_id)
            await self._ledgers.undo_adoption(ledger_id)
        return len(wanted)

    async def adopt(
        self, topic: str, wanted: Sequence[int], *, skip_transactional: bool = False
    ) -> int:
        """Create a topic from unclaimed ledgers, and return the topic's number of messages.

        `wanted` holds the ledger ids. The topic must not exist yet, because the messages in the
        ledgers are already numbered and would clash with an existing topic's numbering. Raises
        InvalidArgument, ResourceNotFound or ResourceExists.
        """
        ledger_ids = await self._checked_ids(wanted)
        name = TopicName.parse(topic)
        try:
            await self._catalog.partitions_of(name)
        except TopicNotFound:
            pass
        else:
            raise ResourceExists(f"{name.full} already exists; choose a new topic name")
        policies = await self._resolver.resolve(name)
        quorums = Quorums(
            policies.ensemble_size, policies.write_quorum, effective_ack_quorum(policies)
        )
        infos: list[LedgerInfo] = []
        runs: list[CompactedRun] = []
        end = -1
        for ledger_id in ledger_ids:
            found = await self._ledgers.adopt(ledger_id, quorums)
            if (compacted := await run_in(found)) is not None:
                runs.append(compacted)
            else:
                info, end = await _measured(found, end)
                infos.append(info)
                if not skip_transactional:
                    await _refuse_transactional(found)
        if not runs:
            await self._create_topic(name, infos, end, None)
            return end - infos[0].first_ordinal
        run = _only_run(runs, infos, end)
        await self._create_topic(name, infos, max(end, run.horizon), run)
        return run.messages + max(end - run.horizon, 0)

    async def _create_topic(
        self, name: TopicName, infos: Sequence[LedgerInfo], end: int, run: CompactedRun | None
    ) -> None:
        """Create the topic with these ledgers.

        The ledgers are first removed from the unclaimed list, so that no concurrent call can use
        them.
        """
        taken: list[LedgerId] = []
        may_have_them = False
        try:
            for ledger_id in (*(info.ledger_id for info in infos), *Compaction(run).ledgers):
                await self._unclaimed.drop(ledger_id)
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

    async def _checked_ids(self, wanted: Sequence[int]) -> Sequence[LedgerId]:
        """Validate the ledger ids, and return them sorted and without duplicates.

        Raises InvalidArgument if `wanted` is empty, or ResourceNotFound if an id is not in the list
        of unclaimed ledgers.
        """
        if not wanted:
            raise InvalidArgument("no ledger ids were given; name at least one ledger")
        unclaimed = set(await self._unclaimed.list())
        for number in wanted:
            if number not in unclaimed:
                raise ResourceNotFound(
                    f"ledger {number} is not an unclaimed ledger; list those with"
                    " `magnetar admin ledgers unclaimed`"
                )
        return sorted({LedgerId(number) for number in wanted})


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
    if follows not in (-1, first_ordinal):
        raise InvalidArgument(
            f"the ledgers are not consecutive: ledger {ledger_id} begins with message"
            f" {first_ordinal} instead of message {follows}; adopt the ledgers into separate topics"
        )
    info = LedgerInfo(
        ledger_id,
        last + 1,
        found.metadata.length_bytes,
        first_ordinal,
        append_time_ms,
        append_time_ms,
    )
    return info, ordinal + count


async def _refuse_transactional(found: ReadHandle) -> None:
    """Raise InvalidArgument if the ledger has messages that its topic would not deliver (X5)."""
    count = following = 0
    while following <= found.last_entry:
        entries = await found.read(EntryId(following), READ_ENTRIES, READ_BYTES)
        headers = (parse_header(parse_prefix(one.body)[1]) for one in entries)
        count += sum(one.count for one in headers if one.flags & Flag.TRANSACTION)
        following += len(entries)
    if count:
        raise InvalidArgument(
            f"ledger {found.ledger_id} has {count:,} messages of transactions whose outcomes are"
            " lost, so not even the committed ones can be delivered; to adopt the other messages,"
            " repeat the call with --skip-transactional"
        )


async def _numbers(found: ReadHandle, entry_id: EntryId) -> tuple[int, int, int]:
    """Read an entry, and return (offset of its first message, message count, append time in ms)."""
    entry = (await found.read(entry_id, 1, 1))[0]
    prefix, batch = parse_prefix(entry.body)
    return prefix.first_ordinal, parse_header(batch).count, prefix.append_time_ms
