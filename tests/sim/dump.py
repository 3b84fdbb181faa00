"""Checks of the bookies' final content, read directly from their storage."""

from collections import Counter
from typing import TYPE_CHECKING

from ledger.wire import ReadRequest, Status
from metadata.ledgers import LedgerState
from tests.sim.checkers import check_copies
from tests.sim.history import Place

if TYPE_CHECKING:
    from tests.sim.processes import BookieProcess
    from tests.sim.world import World


async def check_all_copies(world: World) -> list[str]:
    """Check I3 and I8 on all bookies, allowing for injected corruption."""
    await world.repair.finished()
    violations: list[str] = []
    ledgers = list(world.audit.ledgers.values())
    copies: dict[tuple[str, int], set[int]] = {}
    for bookie in world.bookies:
        if bookie.storage is None or not bookie.running:
            violations.append(f"{bookie.name} does not run at the end")
            continue
        for ledger in ledgers:
            if ledger.state is not LedgerState.CLOSED or ledger.last_entry < 0:
                continue
            named = any(bookie.name in fragment.ensemble for fragment in ledger.fragments)
            if named:
                copies[bookie.name, ledger.ledger_id] = await _entries(
                    world, bookie, ledger.ledger_id, ledger.last_entry
                )
    for ledger in ledgers:
        violations += check_copies(ledger, copies)
    for bookie in world.bookies:
        storage = bookie.storage
        rotten = bookie.machine.rotten
        if storage is not None and not rotten:
            state = storage.states.node_state
            if state.in_limbo if bookie.machine.has_had_read_errors else state.limbo_epoch:
                violations.append(f"R17 {bookie.name} is in limbo though its disk lost nothing")
        if storage is not None and storage.serving and not storage.unread.pages:
            for file_id in sorted(storage.files.listed - {storage.log.active_file_id}):
                file = storage.files[file_id]
                if len(bookie.machine.files[file.name].content) > file.size_bytes:
                    violations.append(f"R25 {bookie.name} has finished {file.name} with zeros")
    return violations


async def check_kept(world: World) -> list[str]:
    """Check that the disks still hold the entries that restored metadata lack (R19)."""
    places = world.history.kept
    copies: Counter[Place] = Counter()
    for ledger_id in sorted({place.ledger_id for place in places}):
        last_entry = max(place.entry_id for place in places if place.ledger_id == ledger_id)
        for bookie in world.bookies:
            for entry_id in await _entries(world, bookie, ledger_id, last_entry):
                copies[Place(ledger_id, entry_id)] += 1
    wanted = world.config.quorums.ack_quorum
    return [
        f"R19 {place} was acknowledged, and {copies[place]} copies are left"
        for place in sorted(places)
        if copies[place] < wanted
    ][:20]


async def _entries(
    world: World, bookie: BookieProcess, ledger_id: int, last_entry: int
) -> set[int]:
    storage = bookie.storage
    assert storage is not None and bookie.host is not None
    found: set[int] = set()
    rotten = bool(bookie.machine.rotten)
    at = 0
    while at <= last_entry:
        # One at a time, because a longer read finds the rest of a group without the index.
        reply = await storage.read(ReadRequest(ledger_id, at, 1, 1 << 20))  # type: ignore[arg-type]
        for entry in reply.entries:
            world.values.check(f"dump of {bookie.name}", ledger_id, entry.entry_id, entry.body)
            found.add(entry.entry_id)
        if reply.entries:
            at = reply.entries[-1].entry_id + 1
            continue
        if rotten and reply.status in (Status.UNKNOWN, Status.DAMAGED):
            found.add(at)  # lost to injected corruption, but the bookie does not deny it
        at += 1
    return found
