"""Checks repair (R18): the records that it writes, when it ends limbo, and that it finishes."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from bookie.log_record import PENDING
from magnetar.errors import CorruptRecord
from metadata.ledgers import LedgerMetadata, LedgerState

if TYPE_CHECKING:
    from tests.sim.processes import BookieProcess
    from tests.sim.world import World

FINISH_S = 30.0


def promised(ledger: LedgerMetadata) -> set[tuple[str, int]]:
    """Return the (bookie, entry) pairs that the sealed fragments promise."""
    closed = ledger.state is LedgerState.CLOSED
    end = ledger.last_entry + 1 if closed else ledger.fragments[-1].first_entry
    return {
        (ledger.fragment_for(entry).ensemble[slot % ledger.ensemble_size], entry)
        for entry in range(end)
        for stripe in [entry // ledger.stripe_entries]
        for slot in range(stripe, stripe + ledger.write_quorum)
    }


def _serves(bookie: BookieProcess, ledger_id: int, entry_id: int) -> bool:
    storage = bookie.storage
    ledger = storage._table.get(ledger_id)
    if ledger.deleted:
        return False
    if (record := ledger.recent_record(entry_id)) is not None:
        return record[0].stage != PENDING
    with suppress(CorruptRecord):
        for location in storage.index.locate(ledger_id, entry_id, 1, 0):
            header, _ = storage.files.read_now(location)
            return header.ledger_id == ledger_id and entry_id in header.entry_ids
    return False


class RepairWatch:
    """Observes repair and adds to the world's violations."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._bookies = {bookie.name: bookie for bookie in world.bookies}
        self._at_loss: dict[int, LedgerMetadata] = {}
        self.leaving = ""
        self._decommissioned = False
        world.audit.on_repair = self._repaired
        world.audit.on_new_ensemble = self._new_ensemble

    def _new_ensemble(self, ledger: LedgerMetadata) -> None:
        first = ledger.fragments[-1].first_entry
        for place in filter(None, (acked.place for acked in self._world.history.acks)):
            if place.ledger_id == ledger.ledger_id and place.entry_id >= first:
                self._fail(f"R6 {place} was acknowledged, and got other bookies without a copy")
                return

    def _repaired(self, before: LedgerMetadata, after: LedgerMetadata) -> None:
        for name, entry in sorted(promised(after) - promised(before)):
            bookie = self._bookies[name]
            visible = bookie.storage is not None and not bookie.machine.rotten
            if visible and not _serves(bookie, after.ledger_id, entry):
                self._fail(f"R18 the record names {name}, which lacks {after.ledger_id}:{entry}")
                return

    @property
    def refilling(self) -> bool:
        """Whether a wiped bookie is still in limbo. It then fences writers, which is a fault."""
        return bool(self._at_loss)

    def disk_wiped(self) -> None:
        self._at_loss = dict(self._world.audit.ledgers)

    def limbo_ends(self, bookie: BookieProcess) -> None:
        at_loss, self._at_loss = self._at_loss, {}
        for ledger_id, then in at_loss.items():
            if (now := self._world.audit.ledgers.get(ledger_id)) is None:
                continue
            last = now.fragments[-1]
            recoverable = now.state is not LedgerState.CLOSED and last == then.fragments[-1]
            if recoverable and bookie.name in last.ensemble:
                self._fail(f"R17 {bookie.name} left limbo while ledger {ledger_id} is open")

    def decommission_ends(self) -> None:
        self._decommissioned = True
        for ledger in self._world.audit.ledgers.values():
            entries = (entry for name, entry in promised(ledger) if name == self.leaving)
            if not all(self._was_refused(ledger, entry) for entry in entries):
                self._fail(f"R18 ledger {ledger.ledger_id} needs the decommissioned {self.leaving}")

    def _was_refused(self, ledger: LedgerMetadata, entry: int) -> bool:
        """Return whether the leaving bookie lacks the entry, and the record tells repair so.

        A broker that was cut off from the metadata can still choose the bookie for a new ledger.
        """
        bookie = self._bookies[self.leaving]
        lacks = bookie.storage is not None and not _serves(bookie, ledger.ledger_id, entry)
        return lacks and ledger.fragment_for(entry).under_replicated

    async def finished(self) -> None:
        """Wait until repair has restored every copy, or record a violation."""
        await self._until_none(self._left)

    async def until_open_ledgers_have_enough_bookies(self) -> None:
        await self._until_none(
            lambda: (
                f"the open ledger {one.ledger_id} has {one.write_quorum} copies"
                for one in self._world.audit.ledgers.values()
                if one.state is LedgerState.OPEN and one.write_quorum < one.wanted_write_quorum
            )
        )

    async def _until_none(self, problems: Callable[[], Iterator[str]]) -> None:
        # Restored metadata name ledgers that were deleted since, which nothing can bring back.
        if not self._world.config.repair or self._world.injector.counts["set_back_metadata"]:
            return
        deadline_s = self._world.loop.time() + FINISH_S
        while left := next(problems(), None):
            if self._world.loop.time() > deadline_s:
                self._fail(f"R18 after {FINISH_S:g} s without faults: {left}")
                return
            await asyncio.sleep(0.5)

    def _left(self) -> Iterator[str]:
        if self.leaving and not self._decommissioned:
            yield f"the decommission of {self.leaving} has not ended"
        for name, bookie in self._bookies.items():
            if not bookie.storage or bookie.storage.states.node_state.in_limbo:
                yield f"{name} is down or in limbo"
        for ledger_id, ledger in self._world.audit.ledgers.items():
            if ledger.write_quorum < ledger.wanted_write_quorum:
                yield f"ledger {ledger_id} has {ledger.write_quorum} copies"
            if self.leaving in ledger.bookies or any(f.under_replicated for f in ledger.fragments):
                yield f"ledger {ledger_id} has {ledger.fragments}"
            for name, entry in sorted(promised(ledger)):
                if not _serves(self._bookies[name], ledger_id, entry):
                    yield f"{name} lacks {ledger_id}:{entry}"

    def _fail(self, text: str) -> None:
        self._world.violations.append(text)
