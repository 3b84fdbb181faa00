"""Holds a batch with schedule keys until the messages that it replaces are known (N1, N2).

Records are written in the order of their batches, so later batches wait behind it. A batch waits
only for a read of the sorted runs, or for a write that concerns one of its keys.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from itertools import batched, chain, islice
from typing import Final, NamedTuple

from broker.topic.schedule.core import ScheduleCore, State
from broker.topic.schedule.keys.naming import digest_of, new_version
from broker.topic.schedule.loading import RETRY_S
from broker.topic.schedule.records import Replacing, Target
from broker.topic.schedule.runs.blocks import Status
from broker.topic.schedule.runs.keys import KeyEntry, KeyFilter, any_may_hold
from broker.topic.schedule.runs.reader import RunReader
from broker.topic.schedule.runs.run import SortedRun
from magnetar.concurrency.together import all_done
from magnetar.entry import ScheduleMark
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Buffer

READS_AT_ONCE: Final = 64

Write = Callable[[Buffer, Replacing | None], None]

_log = logging.getLogger(__name__)


class _Holder(NamedTuple):
    """The newest message of a key. `in_runs` is its sort key if the sorted runs have it waiting."""

    entry: KeyEntry
    in_runs: ScheduleMark | None = None


@dataclass(frozen=True, slots=True)
class _Held:
    batch: bytes
    last: dict[bytes, int]
    """For each key's digest, the index of the batch's last message with that key."""
    repeated: tuple[int, ...]
    """The messages that a later one of the same batch replaces."""
    version: int | None
    write: Write


class Admission:
    """The batches that wait for their turn. Their producers are paused by `size_bytes`."""

    def __init__(
        self, core: ScheduleCore, reader: RunReader, clock: Clock, fired: Callable[[], ScheduleMark]
    ) -> None:
        self._fired = fired
        self._core = core
        self._reader = reader
        self._clock = clock
        self._queue: deque[_Held] = deque()
        self._size_bytes = 0
        self._runs: list[SortedRun] = []
        self._filters: list[KeyFilter] = []
        self._found: dict[bytes, _Holder | None] = {}
        """What `_runs` say about the keys of the first batches."""
        self._reading: asyncio.Task[None] | None = None
        self._stopped = False
        self.blocked_reason: str | None = None

    @property
    def size_bytes(self) -> int:
        return 0 if self._stopped else self._size_bytes

    def submit(
        self, batch: Buffer, keys: Mapping[int, str], version: int | None, write: Write
    ) -> None:
        """Call `write` when it is the batch's turn. Only a peer's copy already has a version."""
        if not (keys or self._queue):
            write(batch, None)
            return
        last = {digest_of(key): index for index, key in keys.items()}
        repeated = tuple(keys.keys() - last.values())
        self._queue.append(_Held(bytes(batch), last, repeated, version, write))
        self._size_bytes += len(batch)
        if len(self._queue) == 1:
            self.advance()

    def stop(self) -> None:
        """Write no held batch any more. Their senders repeat them at the next owner."""
        self._stopped = True
        if self._reading is not None:
            self._reading.cancel()

    def advance(self) -> None:
        """Write the batches that need not wait. Call this whenever a write has ended."""
        while self._queue and self._reading is None and not self._stopped:
            held = self._queue[0]
            if self._runs != (runs := list(self._core.runs.values())):
                self._use(runs)
            if any(map(self._is_unread, held.last)):
                self._reading = asyncio.get_running_loop().create_task(
                    self._read(), name="schedule keys"
                )
                return
            if any(map(self._is_being_written, held.last)):
                return
            replacing = self._replacing(held) if held.last else None
            self._queue.popleft()
            self._size_bytes -= len(held.batch)
            for digest in held.last:
                self._found.pop(digest, None)
            held.write(held.batch, replacing)
        if not self._queue and self._runs:
            self._use([])

    def _use(self, runs: list[SortedRun]) -> None:
        self._runs, self._found = runs, {}
        self._filters = [run.footer.keys.filter for run in runs if run.footer.keys]

    def _is_unread(self, digest: bytes) -> bool:
        if digest in self._found or self._core.key_entry(digest) is not None:
            return False
        if any_may_hold(self._filters, digest):
            return True
        self._found[digest] = None
        return False

    def _holder(self, digest: bytes) -> _Holder | None:
        entry = self._core.key_entry(digest)
        return self._found.get(digest) if entry is None else _Holder(entry)

    def _is_being_written(self, digest: bytes) -> bool:
        if self._core.is_arriving(digest):
            return True
        if (holder := self._holder(digest)) is None:
            return False
        # After a crash, a message that has not reached the log would wait again.
        is_firing = self._fired() < holder.entry.mark <= self._core.logged
        return is_firing or self._core.is_changing(holder.entry.place)

    def _replacing(self, held: _Held) -> Replacing:
        holders = {
            index: holder for digest, index in held.last.items() if (holder := self._holder(digest))
        }
        version = held.version
        if version is None:
            highest = max((holder.entry.version for holder in holders.values()), default=0)
            version = new_version(self._clock.wall_ms(), highest, held.batch)
        targets, dropped = [], [*held.repeated]
        for index, (entry, in_runs) in holders.items():
            if entry.version > version:
                dropped.append(index)
            elif entry.version < version:  # of equals, two clusters might each cancel the other's
                known = self._core.look_up(entry.place, in_runs)
                if known is not None and known.state is State.WAITING:
                    targets.append(Target(known.mark, entry.place))
        return Replacing(version, tuple(targets), tuple(sorted(dropped)))

    async def _read(self) -> None:
        first = islice(self._queue, READS_AT_ONCE)
        digests = dict.fromkeys(chain.from_iterable(held.last for held in first))
        unread = list(filter(self._is_unread, digests))
        try:
            for some in batched(unread, READS_AT_ONCE, strict=False):
                await all_done(map(self._read_one, some))
        except MagnetarError as error:
            if self._runs == list(self._core.runs.values()):  # else a merge has deleted the run
                _log.warning("cannot read the keys of the schedule: %s", error)
                self.blocked_reason = f"the keys of the schedule cannot be read: {error}"
                await self._clock.sleep(RETRY_S)
        finally:
            self._reading = self.blocked_reason = None
        self.advance()

    async def _read_one(self, digest: bytes) -> None:
        entry = await self._reader.find_key(self._runs, digest)
        in_runs = None
        if entry is not None and entry.mark > self._core.taken_up_to:
            runs = [run for run in self._runs if run.names_block_of(entry.place) is not None]
            name = await self._reader.find(runs, entry.place)
            if name is not None and name.status is not Status.CANCELLED:
                in_runs = name.mark
        self._found[digest] = None if entry is None else _Holder(entry, in_runs)
