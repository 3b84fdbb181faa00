"""Retires a bookie, running or lost. The bookies do the copying, so the command can be interrupted
and repeated."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ledger.repair.assembly import RepairParts
from magnetar.errors import InvalidArgument, NotEnoughBookies, NotFound
from magnetar.ids import BookieId
from metadata.ledgers import LedgerMetadata
from metadata.levels import REPAIR
from server.tools.fsck import Report, count_copies


@dataclass(frozen=True, slots=True)
class Progress:
    """`left_s` is an estimate; None until a ledger has moved."""

    moved_ledgers: int
    ledgers: int
    left_s: float | None


@dataclass(frozen=True, slots=True)
class Outcome:
    """`removed` is False while the bookie still runs, or if the report has findings."""

    report: Report
    removed: bool


async def decommission(
    parts: RepairParts, bookie: BookieId, on_progress: Callable[[Progress], None]
) -> Outcome:
    """Wait until no ledger names the bookie, then count the copies of those that did. Raises
    NotFound, InvalidArgument and NotEnoughBookies before it changes anything."""
    await _check_known(parts, bookie)
    left = await _ledgers_on(parts, bookie)
    _check_possible(parts, bookie, left)
    await parts.bookies.begin_leaving(bookie)
    started_s = parts.clock.monotonic_s()
    seen = {one.ledger_id for one in left}
    while True:
        await parts.clock.sleep(parts.limits.check_interval_s)
        if bookie not in await parts.bookies.leaving():
            raise InvalidArgument(f"the decommission of {bookie} was ended by another command")
        registration = parts.roster.now().running.get(bookie)
        gets_new_ledgers = registration is not None and (
            not registration.read_only or registration.takes_state)
        left = await _ledgers_on(parts, bookie)
        seen.update(one.ledger_id for one in left)
        if not left and not gets_new_ledgers:
            break
        moved, spent_s = len(seen) - len(left), parts.clock.monotonic_s() - started_s
        on_progress(Progress(moved, len(seen), spent_s * len(left) / moved if moved else None))
    report = await count_copies(parts, sorted(seen), repair=True)
    removed = not report.findings and bookie not in parts.roster.now().running
    if removed:
        await parts.bookies.forget(bookie)
    return Outcome(report, removed)


async def cancel(parts: RepairParts, bookie: BookieId) -> None:
    """Let the bookie take entries again. Raises NotFound."""
    await _check_known(parts, bookie)
    await parts.bookies.cancel_leaving(bookie)


async def _ledgers_on(parts: RepairParts, bookie: BookieId) -> list[LedgerMetadata]:
    return [one async for one in parts.records.read_all() if bookie in one.bookies]


async def _check_known(parts: RepairParts, bookie: BookieId) -> None:
    known = sorted({*await parts.bookies.known(), *await parts.bookies.leaving()})
    if bookie not in known:
        raise NotFound(f"there is no bookie {bookie!r}; the cluster has {', '.join(known)}")


def _check_possible(parts: RepairParts, bookie: BookieId, ledgers: list[LedgerMetadata]) -> None:
    roster = parts.roster.now()
    if old := [name for name, one in roster.running.items() if one.level < REPAIR]:
        raise InvalidArgument(f"upgrade {', '.join(old)} first: their release cannot decommission")
    others = len(set(roster.writable) - {bookie})
    needed = max((one.ensemble_size for one in ledgers), default=0)
    if others < needed:
        raise NotEnoughBookies(
            f"ledgers on {bookie} need {needed} bookies (policy ensemble_size), and only {others}"
            " others are writable; add a bookie first")
