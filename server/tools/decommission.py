"""Decommissions a bookie, which may be running or permanently lost.

The bookies copy the data themselves, and this command only waits until they finish. The command can
therefore be interrupted and run again.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from broker.service.monitoring.ledger_census import is_unreadable
from ledger.repair.assembly import RepairParts
from ledger.repair.restored import require_all_claimed
from magnetar.errors import (
    BadVersion,
    InvalidArgument,
    LedgerError,
    LedgerNotFound,
    NotEnoughBookies,
    NotFound,
)
from magnetar.ids import BookieId, LedgerId
from magnetar.topic import TopicName
from metadata.batching import in_batches
from metadata.ledgers import LedgerMetadata, LedgerState
from metadata.restorations import Restorations
from metadata.topics import all_topics
from server.tools.fsck import Report, count_copies
from serverlib.throttle import Throttle

SHOWN_TOPICS: Final = 5


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress of a decommission.

    `left_s` is the estimated remaining time, or None if unknown. `waiting` explains why some
    ledgers cannot move, and what to do.
    """

    moved_ledgers: int
    ledgers: int
    left_s: float | None
    waiting: str = ""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a decommission.

    `removed` says whether the bookie's records were deleted from the metadata. The records are kept
    if the bookie is still running, or if the check of the new copies found problems.
    """

    report: Report
    removed: bool


async def decommission(
    parts: RepairParts, bookie: BookieId, on_progress: Callable[[Progress], None]
) -> Outcome:
    """Move all ledgers off a bookie, then verify their copies.

    Raises NotFound, InvalidArgument or NotEnoughBookies before changing anything. Raises
    RepairIncomplete if a metadata restore lost the records of some ledgers. An operator must first
    delete those ledgers or assign them to topics.
    """
    await _check_known(parts, bookie)
    held = [one async for one in parts.records.read_all() if bookie in one.bookies]
    _check_possible(parts, bookie, held)
    await parts.bookies.begin_leaving(bookie)
    await parts.roster.refresh()
    await require_all_claimed(parts)
    while (own := parts.roster.now().running.get(bookie)) and (
        own.takes_state or not own.read_only
    ):
        await _pause(parts, bookie)
    moved = await _wait_until_unused(parts, bookie, {one.ledger_id for one in held}, on_progress)
    if bookie in parts.roster.now().running:
        return Outcome(await count_copies(parts, moved, repair=True), removed=False)
    # The disk is about to be erased, and nothing records which ledgers left it before this run.
    report = await count_copies(parts, [one async for one in parts.records.list()], repair=True)
    removed = not report.findings and bookie not in parts.roster.now().running
    if removed:
        await parts.bookies.forget(bookie)
    return Outcome(report, removed)


async def _wait_until_unused(
    parts: RepairParts,
    bookie: BookieId,
    seen: set[LedgerId],
    on_progress: Callable[[Progress], None],
) -> list[LedgerId]:
    """Wait until no ledger uses the bookie.

    Returns the ledger ids in `seen`, plus the ids of all ledgers found on the bookie during the
    wait.
    """
    restored_below = (await Restorations(parts.store).read()).end
    reads = Throttle(parts.clock, parts.limits.records_per_second)
    obstacles = _Obstacles(parts, bookie)

    async def uses_it(ledger_id: LedgerId) -> bool:
        try:
            metadata, version = await parts.records.get(ledger_id)
        except LedgerNotFound:
            return False
        obstacles.note(metadata)
        restored = ledger_id < restored_below and metadata.state is LedgerState.OPEN
        if restored or metadata.state is LedgerState.IN_RECOVERY:
            # It may continue on this bookie, in an ensemble that the metadata have forgotten (R8)
            # or that a recovery has not stored yet (R13).
            with suppress(LedgerError, BadVersion):
                await parts.repairer.close(metadata, version)
            return True
        return bookie in metadata.bookies

    async def using_it(ledger_ids: list[LedgerId]) -> list[LedgerId]:
        found = []
        async for ledger_id, is_used in in_batches(uses_it, ledger_ids):
            await reads.spend(1)
            if is_used:
                found.append(ledger_id)
        return found

    started_s = parts.clock.monotonic_s()
    while left := await using_it([ledger_id async for ledger_id in parts.records.list()]):
        seen.update(left)
        while left:
            moved, spent_s = len(seen) - len(left), parts.clock.monotonic_s() - started_s
            waiting = await obstacles.describe(left)
            left_s = spent_s * len(left) / moved if moved and not waiting else None
            on_progress(Progress(moved, len(seen), left_s, waiting))
            await _pause(parts, bookie)
            left = await using_it(left)
    return sorted(seen)


class _Obstacles:
    """Finds out why ledgers cannot leave the bookie."""

    def __init__(self, parts: RepairParts, bookie: BookieId) -> None:
        self._parts = parts
        self._bookie = bookie
        self._ledgers: dict[LedgerId, LedgerMetadata] = {}
        self._topics: dict[LedgerId, str] = {}

    def note(self, ledger: LedgerMetadata) -> None:
        if self._bookie in ledger.bookies:
            self._ledgers[ledger.ledger_id] = ledger

    async def describe(self, left: list[LedgerId]) -> str:
        roster = self._parts.roster.now()
        ledgers = [self._ledgers[one] for one in left if one in self._ledgers]
        unreadable = [one for one in ledgers if is_unreadable(one, roster)]
        if not unreadable:
            return _too_few_bookies(self._parts, self._bookie, ledgers)
        down = sorted({name for one in unreadable for name in one.bookies} - {*roster.running})
        text = (
            f"ledgers with entries on no running bookie: {len(unreadable)}; start {', '.join(down)}"
        )
        topics = await self._topics_of({one.ledger_id for one in unreadable})
        if not topics:
            return f"{text}, or see `magnetar fsck`, since no topic uses them"
        more = len(topics) - SHOWN_TOPICS
        return (
            f"{text}, or give up their topics with `magnetar admin topics delete TOPIC --force`:"
            f" {', '.join(topics[:SHOWN_TOPICS])}{f' and {more:,} more' if more > 0 else ''}"
        )

    async def _topics_of(self, ledger_ids: set[LedgerId]) -> list[str]:
        """Return the sorted names of the topics that use the given ledgers.

        The search reads every topic's record, so the result is cached for each ledger.
        """
        if new := ledger_ids - self._topics.keys():
            self._topics.update(dict.fromkeys(new, ""))
            async for topic in all_topics(self._parts.store, damaged={}):
                name = TopicName.parse(topic.name).base.full
                self._topics.update(dict.fromkeys(new.intersection(topic.every_ledger), name))
        return sorted({self._topics[one] for one in ledger_ids} - {""})


async def _pause(parts: RepairParts, bookie: BookieId) -> None:
    await parts.clock.sleep(parts.limits.check_interval_s)
    if bookie not in await parts.bookies.leaving():
        raise InvalidArgument(f"the decommission of bookie {bookie} was ended by another command")


async def cancel(parts: RepairParts, bookie: BookieId) -> None:
    """Cancel a decommission, so that the bookie accepts entries again. Raises NotFound."""
    await _check_known(parts, bookie)
    await parts.bookies.cancel_leaving(bookie)


async def _check_known(parts: RepairParts, bookie: BookieId) -> None:
    known = sorted({*await parts.bookies.known(), *await parts.bookies.leaving()})
    if bookie not in known:
        raise NotFound(f"there is no bookie {bookie!r}; the cluster has {', '.join(known)}")


def _check_possible(parts: RepairParts, bookie: BookieId, ledgers: list[LedgerMetadata]) -> None:
    if problem := _too_few_bookies(parts, bookie, ledgers):
        raise NotEnoughBookies(problem)


def _too_few_bookies(parts: RepairParts, bookie: BookieId, ledgers: list[LedgerMetadata]) -> str:
    others = len(set(parts.roster.now().writable) - {bookie})
    needed = max((one.ensemble_size for one in ledgers), default=0)
    if others >= needed:
        return ""
    return (
        f"ledgers on {bookie} need {needed} bookies (policy ensemble_size), and only {others}"
        " others are writable; add a bookie first"
    )
