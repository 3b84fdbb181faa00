"""Checks that each ledger belongs to exactly one topic, and checks its copies and its object.

The cluster keeps changing during the check, so a problem is reported only if a second check
confirms it.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ledger.offload.store import OffloadStore
from ledger.repair.assembly import RepairParts
from ledger.repair.plan import Copy, copies_of
from ledger.wire import NEGATIVES, Status
from magnetar.errors import (
    BadVersion,
    InvalidArgument,
    InvalidFrame,
    LedgerError,
    LedgerNotFound,
    NotFound,
)
from magnetar.ids import LedgerId
from metadata.backups import DeferredLedgers
from metadata.batching import in_batches
from metadata.ledgers import LedgerState
from metadata.spilled_ledgers import SpilledLedgers
from metadata.store import MetadataStore
from metadata.topic_restores import TopicRestoreRepository
from metadata.topics import LedgerInfo, TopicRecord, TopicRepository, all_topics
from server.tools.objects import NO_STORE, ObjectCheck
from server.tools.orphans import Orphans
from serverlib.runtime.object_store import ObjectStoreError

LATE_COPIES_S: Final = 0.25
"""The time in which a writer's copies beyond the ack quorum reach their bookies."""
_GAPS: Final = {**dict.fromkeys(NEGATIVES, "lacks"), Status.DAMAGED: "has a damaged copy of"}


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem with one ledger. `ledger_id` is None for a topic's record or the object store."""

    ledger_id: LedgerId | None
    problem: str
    topic: str = ""


@dataclass(slots=True)
class Report:
    """The result of checking ledgers. In its counts, a copy is all the entries that one bookie
    stores for one ledger fragment.
    """

    ledgers: int = 0
    copies: int = 0
    intact_copies: int = 0
    repaired_ledgers: int = 0
    deleted_orphans: int = 0
    findings: list[Finding] = field(default_factory=list)
    offloaded_ledgers: int = 0
    intact_objects: int = 0
    notes: list[str] = field(default_factory=list)
    """What was not checked, and what is no problem but takes space."""


async def fsck(
    parts: RepairParts,
    *,
    repair: bool = False,
    discard: bool = False,
    objects: OffloadStore | None = None,
    deep: bool = False,
) -> Report:
    """Check the owner and the copies of every ledger in the cluster.

    If `repair` is true, missing copies are added, and the orphans that are empty or unfinished
    snapshots are deleted. An orphan is a ledger that no topic uses. If `discard` is also true, the
    other orphans are deleted too.
    Of an object, the index and the size are checked, or with `deep` every byte. Raises
    MetadataError.
    """
    orphans = Orphans(parts, repair=repair, discard=discard)
    ledger_ids = [ledger_id async for ledger_id in parts.records.list()]
    await orphans.note_creators()
    owners: dict[LedgerId | None, str] = {}
    findings: list[Finding] = []
    listed = set(ledger_ids)
    damaged: dict[str, InvalidFrame] = {}
    offloaded: list[tuple[str, LedgerInfo]] = []
    async for topic in all_topics(parts.store, damaged):
        offloaded += [
            (topic.name, one) for one in topic.ledgers if one.offload and not topic.deleting
        ]
        for ledger_id in topic.every_ledger:
            if (first := owners.setdefault(ledger_id, topic.name)) != topic.name:
                findings.append(Finding(ledger_id, f"it also belongs to {first}", topic.name))
            if ledger_id not in listed and await _is_missing(parts, topic.name, ledger_id):
                findings.append(Finding(ledger_id, "its record does not exist", topic.name))
    spilled = await SpilledLedgers(parts.store).all()
    restoring = await TopicRestoreRepository(parts.store).ledgers()
    listed -= {one async for one in DeferredLedgers(parts.store).list()}  # they await a backup
    findings += [
        Finding(None, f"its record is damaged: {why}", one) for one, why in damaged.items()
    ]
    unused = [] if damaged else sorted(listed - owners.keys() - spilled - restoring)
    async for ledger_id, why in in_batches(orphans.settle, unused):
        if why:
            findings.append(Finding(ledger_id, f"no topic uses it; {why}"))
    report = await count_copies(parts, ledger_ids, repair=repair)
    report.deleted_orphans = orphans.deleted
    report.findings = findings + [
        Finding(one.ledger_id, one.problem, owners.get(one.ledger_id, ""))
        for one in report.findings
        if one.ledger_id not in orphans.harmless
    ]
    if orphans.harmless:
        report.notes.append(
            "empty ledgers and unfinished snapshots that stopped brokers have left:"
            f" {len(orphans.harmless):,}; --repair deletes them"
        )
    await check_objects(parts, objects, offloaded, report, deep=deep, with_others=not damaged)
    if damaged:
        report.notes.append("orphans were not searched, because a damaged topic may use them")
    return report


async def check_objects(
    parts: RepairParts,
    objects: OffloadStore | None,
    offloaded: Sequence[tuple[str, LedgerInfo]],
    report: Report,
    *,
    deep: bool,
    with_others: bool = False,
) -> None:
    """Add the objects of these topics' ledgers to the report, and if asked, all other objects."""
    report.offloaded_ledgers = len(offloaded)
    if objects is None:
        if offloaded:
            report.notes.append(
                f"offloaded ledgers were not checked: {len(offloaded):,}; {NO_STORE}"
            )
        return
    check = ObjectCheck(objects, parts.store, deep=deep)
    try:
        await objects.check_marker()
        async for topic, info, problem in check.problems(offloaded):
            report.findings.append(Finding(info.ledger_id, problem, topic))
        report.notes += await check.others() if with_others else []
    except ObjectStoreError as error:
        report.findings.append(Finding(None, f"cannot check the object store: {error}"))
    report.offloaded_ledgers -= check.removed
    report.intact_objects = check.intact


async def count_copies(
    parts: RepairParts, ledger_ids: Iterable[LedgerId], *, repair: bool = False
) -> Report:
    """Read and count every copy of the given ledgers.

    Open ledgers are read up to their last confirmed entry.
    """

    async def count(ledger_id: LedgerId) -> Report:
        found = await _check(parts, ledger_id)
        if found.findings:
            if repair:
                await _repair(parts, ledger_id)
            found = await _check(parts, ledger_id, waits_for_writer=True)
            if found.findings and not await parts.records.exists(ledger_id):
                return Report()  # it was offloaded or deleted during the check
            found.repaired_ledgers += repair and not found.findings
        return found

    total = Report()
    async for _, found in in_batches(count, ledger_ids):
        total.repaired_ledgers += found.repaired_ledgers
        total.ledgers += found.ledgers
        total.copies += found.copies
        total.intact_copies += found.intact_copies
        total.findings += found.findings
    return total


async def _check(
    parts: RepairParts, ledger_id: LedgerId, *, waits_for_writer: bool = False
) -> Report:
    try:
        ledger = await parts.ledgers.open(ledger_id)
    except LedgerNotFound:
        return Report()
    except (LedgerError, InvalidFrame) as error:
        return Report(ledgers=1, findings=[Finding(ledger_id, str(error))])
    metadata = ledger.metadata
    copies = copies_of(metadata, ledger.last_entry)
    if waits_for_writer and metadata.state is LedgerState.OPEN:
        await parts.clock.sleep(LATE_COPIES_S)
    problems = [found for copy in copies if (found := await _problem(parts, ledger_id, copy))]
    intact = len(copies) - len(problems)
    if metadata.write_quorum < metadata.wanted_write_quorum:
        problems.append(
            f"it was written to {metadata.write_quorum} bookies instead of"
            f" {metadata.wanted_write_quorum}"
        )
    findings = [Finding(ledger_id, problem) for problem in dict.fromkeys(problems)]
    return Report(1, len(copies), intact, findings=findings)


async def _problem(parts: RepairParts, ledger_id: LedgerId, copy: Copy) -> str | None:
    if copy.bookie not in parts.roster.now().running:
        return f"bookie {copy.bookie} is down"
    if (gap := await parts.copier.first_gap(ledger_id, copy)) is None:
        return None
    return f"bookie {copy.bookie} {_GAPS.get(gap.status, 'cannot serve')} entry {gap.entry_id}"


async def _repair(parts: RepairParts, ledger_id: LedgerId) -> None:
    """Try to repair a ledger.

    Errors are ignored, because the caller checks the ledger afterwards and reports any remaining
    problem.
    """
    with suppress(LedgerError, InvalidFrame, BadVersion):
        ledger = await parts.ledgers.open(ledger_id)
        with suppress(LedgerError):
            await parts.copier.fill(ledger.metadata, copies_of(ledger.metadata, ledger.last_entry))
        await parts.repairer.repair(ledger_id)


async def _topic(store: MetadataStore, name: str) -> TopicRecord | None:
    try:
        return (await TopicRepository(store).get(name))[0]
    except NotFound, InvalidArgument:  # deleted, or partitioned: its partitions are listed too
        return None


async def _is_missing(parts: RepairParts, name: str, ledger_id: LedgerId) -> bool:
    """Return whether a topic lists a ledger whose record does not exist.

    The ledger's record is read first, and the topic's record second. A topic removes a ledger from
    its list before deleting the ledger (M6). A normal deletion is therefore never mistaken for a
    missing ledger.
    """
    if await parts.records.exists(ledger_id):
        return False
    topic = await _topic(parts.store, name)
    if topic is None or topic.deleting:
        return False
    return ledger_id in topic.every_ledger and ledger_id not in topic.doomed_ledgers
