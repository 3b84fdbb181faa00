"""Finds under-replicated ledgers and repairs them. Then it moves copies that share a rack.

Each ledger is assigned to one running bookie by rendezvous hashing. This spreads the work over the
cluster and needs neither locks nor a queue. Two bookies may briefly disagree and repair the same
ledger, which is harmless.

Only repair changes the record of a closed ledger. The auditor therefore remembers what it found,
and reads such a record again when a change of the bookies may concern it.
"""

from collections import Counter
from dataclasses import replace
from functools import cache, lru_cache, partial
from hashlib import blake2b
from itertools import islice
from typing import Final, NamedTuple

from bookie.repair.status import RepairStatus
from bookie.repair.worklist import Worklist
from ledger.repair.assembly import RepairParts
from ledger.repair.plan import copies_of
from ledger.repair.racks import Layout
from ledger.repair.roster import Roster
from magnetar.ids import BookieId, LedgerId
from metadata.backups import unfinished_restore
from metadata.ledgers import LedgerMetadata, LedgerRepository, LedgerState
from metadata.polled_nodes import PolledFolders
from metadata.restorations import Restorations
from serverlib.background_work import BackgroundWork, Job

REREAD_PER_AUDIT: Final = 256
"""The number of known records that an audit reads in turn, in case another process changed them."""
_SHARED_FINDINGS: Final = 4_096
_MOVES_AT_ONCE: Final = 4
"""Few, because the repair of missing copies waits for the moves in progress."""


def auditor_of(ledger_id: LedgerId, roster: Roster) -> BookieId | None:
    """Return the bookie that audits the ledger, or None if no bookie runs."""
    return max(
        roster.running,
        key=lambda one: blake2b(f"{one}/{ledger_id}".encode()).digest(),
        default=None,
    )


class _Finding(NamedTuple):
    """The result of a ledger's last audit."""

    bookies: frozenset[BookieId] = frozenset()
    is_closed: bool = False
    is_short: bool = False
    """Whether the record itself says that copies are missing."""
    sealed_fragments: int = 0
    checked: frozenset[BookieId] = frozenset()
    """The bookies that have the ends of the sealed fragments."""
    layout: Layout = Layout()

    def has_work_left(self, roster: Roster) -> bool:
        return (
            self.is_short
            or not self.bookies <= self.checked
            or any(map(roster.needs_replacement, self.bookies))
        )

    def lacks_copies(self, roster: Roster) -> bool:
        return self.is_short or not self.bookies <= roster.running.keys()


_NOT_AUDITED: Final = _Finding()
_shared_finding: Final = lru_cache(_SHARED_FINDINGS)(_Finding)


class Auditor:
    """Audits the ledgers assigned to this bookie, periodically and when bookies come or go."""

    def __init__(
        self,
        bookie_id: BookieId,
        parts: RepairParts,
        status: RepairStatus,
        background: BackgroundWork,
        folders: PolledFolders | None = None,
    ) -> None:
        self._bookie_id = bookie_id
        self._parts = parts
        self._records = LedgerRepository(parts.store, folders)
        self._status = status
        self._background = background
        self._worklist = Worklist("repair", self._visit, background, parts.limits)
        self._moves = Worklist(
            "moving to other racks",
            self._move,
            background,
            parts.limits,
            batch_size=_MOVES_AT_ONCE,
        )
        self._audited: Roster | None = None
        self._due_s = 0.0
        self._findings: dict[LedgerId, _Finding] = {}
        """The findings for this bookie's share, least recently read first."""
        self._replaced: frozenset[BookieId] = frozenset()
        self._restored_below = LedgerId(0)
        self._is_restoring = False

    async def run_once(self) -> None:
        """Start an audit if one is due, and repair the remaining ledgers. Raises MetadataError."""
        await self._audit()
        if self._moves.remaining and not self._is_outdated():
            now_s = self._parts.clock.monotonic_s
            until_s = self._due_s
            if self._worklist.remaining:
                until_s = now_s() + self._parts.limits.check_interval_s
            await self._moves.work(lambda: self._is_outdated() or now_s() >= until_s)
            self._status.misplaced_ledgers = len(self._moves.remaining)

    async def _audit(self) -> None:
        now_s = self._parts.clock.monotonic_s()
        if self._is_outdated() or now_s >= self._due_s:
            await self._plan()
            self._due_s = now_s + self._parts.limits.audit_interval_s
        elif not self._worklist.remaining:
            return
        await self._worklist.work(self._is_outdated, is_urgent=self._may_lack_copies)
        if not self._is_outdated():
            self._status.under_replicated_ledgers = self._count_under_replicated()
            await self._plan_moves()

    def _may_lack_copies(self, ledger_id: LedgerId) -> bool:
        return bool(self._replaced) or self._findings.get(ledger_id, _NOT_AUDITED).is_short

    async def _plan_moves(self) -> None:
        roster = self._parts.roster.now()
        is_misplaced = cache(partial(Layout.is_misplaced, roster=roster))
        job = self._background.begin(is_urgent=self._is_outdated)
        misplaced = {
            ledger_id: None
            async for ledger_id, finding in job.each(self._findings.items())
            if is_misplaced(finding.layout)
        }
        if misplaced.keys() != set(self._moves.remaining):  # otherwise the backoff continues
            self._moves.replace(misplaced)
        self._status.misplaced_ledgers = len(misplaced)

    async def _move(self, ledger_id: LedgerId) -> None:
        await self._parts.repairer.spread(ledger_id)
        await self._visit(ledger_id)

    def _roster(self) -> Roster:
        """Return the roster without the free space, whose changes are no reason for an audit."""
        roster = self._parts.roster.now()
        running = {name: replace(bookie, free_bytes=0) for name, bookie in roster.running.items()}
        return replace(roster, running=running)

    def _is_outdated(self) -> bool:
        if self._roster() != self._audited:
            self._audited = None  # even if it changes back, since ledgers were judged by it
        return self._audited is None

    async def _plan(self) -> None:
        """Fill the worklist with the ledgers that may need work."""
        roster = self._roster()
        known = await self._parts.bookies.known()
        replaced = frozenset(filter(roster.needs_replacement, known))
        job = self._background.begin(
            is_urgent=lambda: any(map(self._parts.roster.now().needs_replacement, known))
        )
        share = await self._share(roster, job)
        self._is_restoring = await unfinished_restore(self._parts.store) is not None
        restored_below = (await Restorations(self._parts.store).read()).end
        if restored_below != self._restored_below:
            self._findings.clear()
            self._restored_below = restored_below
        # Another process may have moved copies to that bookie since their records were read.
        has_lost_a_bookie = not replaced <= self._replaced
        has_changed = roster != self._audited
        async for ledger_id in job.each([*self._findings]):
            if ledger_id not in share:
                del self._findings[ledger_id]
        due = {*self._worklist.remaining, *islice(self._findings, REREAD_PER_AUDIT)}
        urgent: list[LedgerId] = []
        others: list[LedgerId] = []
        async for ledger_id in job.each(reversed(share)):  # new ledgers lack copies most often
            finding = self._findings.get(ledger_id, _NOT_AUDITED)
            if not finding.is_closed or (has_changed and finding.has_work_left(roster)):
                urgent.append(ledger_id)
            elif has_lost_a_bookie or ledger_id in due:
                others.append(ledger_id)
        self._worklist.replace([*urgent, *others])
        self._audited = roster
        self._replaced = replaced

    async def _share(self, roster: Roster, job: Job) -> dict[LedgerId, None]:
        prunes = auditor_of(LedgerId(0), roster) == self._bookie_id  # one bookie is enough
        ledger_ids = [ledger_id async for ledger_id in self._records.list(prune=prunes)]
        await job.step(len(ledger_ids))
        return {
            ledger_id: None
            async for ledger_id in job.each(ledger_ids)
            if auditor_of(ledger_id, roster) == self._bookie_id
        }

    def _count_under_replicated(self) -> int:
        roster = self._parts.roster.now()
        counts = Counter(self._findings.values())
        short = sum(count for finding, count in counts.items() if finding.lacks_copies(roster))
        return short + len(self._worklist.remaining)

    async def _visit(self, ledger_id: LedgerId) -> None:
        before = self._findings.pop(ledger_id, _NOT_AUDITED)
        metadata = await self._parts.repairer.repair(ledger_id)
        # A restore first stores each ledger as closed and empty.
        is_being_restored = self._is_restoring and metadata.last_entry < 0
        is_closed = metadata.state is LedgerState.CLOSED and not is_being_restored
        sealed_fragments = len(metadata.fragments) - (not is_closed)
        checked = await self._check_ends(metadata, before)
        if sealed_fragments == before.sealed_fragments:
            checked |= before.checked
        self._findings[ledger_id] = _shared_finding(
            bookies=metadata.bookies,
            is_closed=is_closed,
            is_short=metadata.is_under_replicated,
            sealed_fragments=sealed_fragments,
            checked=checked,
            layout=Layout.of(metadata),
        )

    async def _check_ends(self, metadata: LedgerMetadata, before: _Finding) -> frozenset[BookieId]:
        """Copy what writable bookies lack of the ends of sealed fragments. Return those bookies.

        A writer ends a fragment without waiting for the slowest bookie, so the last adds to that
        bookie may still fail. The writer does not mark the fragment as under-replicated in that
        case, so only this check finds the gap. Each copy is checked once.
        """
        writable = frozenset(filter(self._parts.roster.now().is_writable, metadata.bookies))
        known = {fragment.first_entry for fragment in metadata.fragments[: before.sealed_fragments]}
        new = [
            copy
            for copy in copies_of(metadata, metadata.last_entry)
            if copy.bookie in writable
            and not (copy.first in known and copy.bookie in before.checked)
        ]
        await self._parts.copier.fill_ends(metadata, new)
        return writable
