"""The ledgers in memory, with their state, their pending entries and their cached entries."""

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from bookie.index import Index
from bookie.ledger_state import LedgerState, NodeState
from bookie.log_files import LogFiles
from bookie.log_record import require_entry
from bookie.record import Location, RecordHeader
from bookie.record_batch import BatchedRecord
from magnetar.errors import CorruptRecord
from magnetar.ids import NO_ENTRY_ID, EntryId, LedgerId

_LOADS_AT_ONCE: Final = 4
"""Each load of a ledger holds its last record in memory."""


class Ledger:
    """The in-memory state of one ledger.

    `recent` has all records that are not indexed yet (R24), and caches some indexed ones.
    """

    __slots__ = (
        "deleted",
        "fenced",
        "group_starts",
        "highest",
        "known",
        "last_add_confirmed",
        "last_entry",
        "latest_state",
        "ledger_id",
        "recent",
        "state",
    )

    def __init__(self, ledger_id: LedgerId, state: LedgerState | None) -> None:
        self.ledger_id = ledger_id
        self.state = state if state is not None else LedgerState()
        """The durable state."""
        self.latest_state = self.state
        """The newest state, which may not be durable yet."""
        self.fenced = self.state.fenced or self.state.deleted
        """Whether normal adds are refused.

        This is set as soon as a fence request arrives, before the fence is durable.
        """
        self.deleted = self.state.deleted
        self.known = state is not None
        """Whether the bookie has ever stored an entry or a state record for this ledger."""
        self.recent: dict[int, BatchedRecord] = {}
        """The records by their first entry ids."""
        self.group_starts: list[int] = []
        """Those ids for the groups, which ascend because a group is always above `highest`."""
        self.highest = NO_ENTRY_ID
        """The highest entry id ever accepted. An add with a higher id cannot be a duplicate."""
        self.last_entry = NO_ENTRY_ID
        """The highest durable entry id."""
        self.last_add_confirmed = NO_ENTRY_ID

    def recent_record(self, entry_id: int) -> BatchedRecord | None:
        """Return the record in memory that has this entry, if any."""
        record = self.recent.get(entry_id)
        if record is None and (before := bisect_left(self.group_starts, entry_id)):
            _, _, _, last, _, _, _ = group = self.recent[self.group_starts[before - 1]]
            return group if entry_id <= last else None
        return record

    def clear_recent(self) -> None:
        self.recent.clear()
        self.group_starts.clear()


class LedgerTable:
    """Loads ledgers from the index when they are first used, and removes idle ones."""

    def __init__(self, index: Index, files: LogFiles, max_ledgers: int) -> None:
        self._index = index
        self._files = files
        self._max_ledgers = max_ledgers
        self._ledgers: dict[LedgerId, Ledger] = {}
        self.loaded: Callable[[LedgerId], Ledger | None] = self._ledgers.get
        """Returns the ledger if it is in memory, otherwise None."""
        self._pins: dict[LedgerId, int] = {}
        self._fences_waiting: list[LedgerId] = []
        """The ledgers that a fence request is loading."""
        self._loads = asyncio.Semaphore(_LOADS_AT_ONCE)
        self._urgent_loads = asyncio.Semaphore(_LOADS_AT_ONCE)
        self.node_state = NodeState()

    def __iter__(self) -> Iterator[Ledger]:
        return iter(self._ledgers.values())

    def __len__(self) -> int:
        return len(self._ledgers)

    def get(self, ledger_id: LedgerId) -> Ledger:
        """Return the ledger, or a new one if it is unknown. Raises CorruptRecord."""
        ledger = self._ledgers.get(ledger_id)
        return ledger if ledger is not None else self._load(ledger_id, headers={})

    async def fetch(self, ledger_id: LedgerId, *, fence: bool = False) -> Ledger:
        """Do `get` with reads off the event loop. With `fence`, refuse adds meanwhile (R9)."""
        if ledger_id in self._ledgers:
            return self._ledgers[ledger_id]
        headers: dict[Location, RecordHeader] = {}
        if fence:
            self._fences_waiting.append(ledger_id)
        try:
            await self._index.prefetch_ledger(ledger_id)
            async with self._urgent_loads if fence else self._loads:
                if (last := self._index.last_entry(ledger_id)) != NO_ENTRY_ID:
                    with suppress(CorruptRecord):
                        locations = self._index.locate(ledger_id, last, 1, 0)
                        for header, _ in await self._files.fetch(locations, urgent=fence):
                            headers[locations[0]] = header
        finally:
            if fence:
                self._fences_waiting.remove(ledger_id)
        return self._ledgers.get(ledger_id) or self._load(ledger_id, headers)

    def in_limbo(self, ledger: Ledger) -> bool:
        """Return whether this bookie may have lost entries of the ledger."""
        node = self.node_state
        return (
            ledger.ledger_id <= node.limbo_ceiling and ledger.state.limbo_cleared < node.limbo_epoch
        )

    def set_node_state(self, state: NodeState) -> None:
        """Set the bookie's state, and fence the ledgers with ids up to `state.fence_ceiling`."""
        self.node_state = state
        for ledger in self._ledgers.values():
            ledger.fenced = (
                ledger.fenced or ledger.state.fenced or ledger.ledger_id <= state.fence_ceiling
            )

    def pin(self, ledger_id: LedgerId) -> None:
        """Keep the ledger in memory until `unpin` is called.

        Use this while the ledger's newest state is not indexed yet. Reloading the ledger from the
        index would then give an outdated state.
        """
        self._pins[ledger_id] = self._pins.get(ledger_id, 0) + 1

    def unpin(self, ledger_id: LedgerId) -> None:
        """Undo one call of `pin`.

        Call this once the ledger's new state is indexed, or once it is certain that the state will
        not be stored.
        """
        left = self._pins.pop(ledger_id, 1) - 1
        if left:
            self._pins[ledger_id] = left

    def drop(self, ledger_id: LedgerId) -> None:
        """Remove the ledger from memory. Its next use loads it again."""
        self._ledgers.pop(ledger_id, None)

    def drop_deleted(self) -> None:
        """Remove the deleted ledgers whose tombstones are indexed. A late add finds those there."""
        idle = (one for one in self._ledgers.values() if one.deleted and not one.recent)
        for ledger_id in [one.ledger_id for one in idle if one.ledger_id not in self._pins]:
            del self._ledgers[ledger_id]

    def _load(self, ledger_id: LedgerId, headers: dict[Location, RecordHeader]) -> Ledger:
        if len(self._ledgers) >= self._max_ledgers:
            self._evict()
        stored = self._index.state(ledger_id)
        ledger = Ledger(ledger_id, None if stored is None else LedgerState.decode(stored))
        ledger.fenced = ledger.fenced or ledger_id <= self.node_state.fence_ceiling
        ledger.fenced = ledger.fenced or ledger_id in self._fences_waiting
        last = self._index.last_entry(ledger_id)
        if last != NO_ENTRY_ID:
            ledger.known = True
            ledger.highest = ledger.last_entry = last
            ledger.last_add_confirmed = self._stored_confirmed(ledger_id, last, headers)
        self._ledgers[ledger_id] = ledger
        return ledger

    def _stored_confirmed(
        self, ledger_id: LedgerId, last: EntryId, headers: dict[Location, RecordHeader]
    ) -> EntryId:
        """Return the last add confirmed (LAC) that is stored with the entry `last`.

        If that entry is unreadable, try ever earlier ones. A bookie may always report a LAC that is
        too low, but recovery would then stop at any damage before it. `headers` has the records
        that were read already.
        """
        distance = 0
        while (entry_id := EntryId(last - distance)) >= 0:
            with suppress(CorruptRecord):
                for location in self._index.locate(ledger_id, entry_id, 1, 0):
                    header = headers.get(location) or self._files.read_now(location)[0]
                    require_entry(header, ledger_id, entry_id)
                    return header.last_add_confirmed
            distance = 2 * distance + 1
        return NO_ENTRY_ID

    def _evict(self) -> None:
        """Remove idle ledgers, oldest first."""
        wanted = max(1, self._max_ledgers // 16)
        idle = [
            ledger
            for ledger in self._ledgers.values()
            if not ledger.recent and ledger.ledger_id not in self._pins
        ]
        for ledger in idle[:wanted]:
            if ledger.fenced == (
                ledger.state.fenced
                or ledger.deleted
                or ledger.ledger_id <= self.node_state.fence_ceiling
            ):
                del self._ledgers[ledger.ledger_id]
