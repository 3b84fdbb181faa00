"""A simulated disk on which synced data survives and other data may vanish, tear or stay.

A file consists of its visible content and its durable length. A killed process leaves its unsynced
bytes in the page cache, where they are visible after a restart but not durable. A power cut drops
or tears them. After a failed fsync the bytes stay visible, but the kernel considers them clean, so
they become durable only if they are written again.

Appends are arranged by the real `AppendLayout`: they write their first sector again, and end in
zeros. The sectors of one write reach the disk in any order, each either whole or not at all (R25).

As on real systems, a write with `O_DSYNC` syncs before it stores a new size, and some file systems
ignore that flag. A change of the folder is durable only after the folder's sync (R30). A read error
covers a whole page, and lasts until a fault ends it (R29).
"""

import asyncio
import errno
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bookie.scan import PAGE_BYTES
from magnetar.errors import CorruptRecord, DiskFailure
from magnetar.runtime.disk import AppendFile, ByteRange, DiskFull, OnAppended
from magnetar.runtime.network import Buffer
from serverlib.runtime.append_layout import AppendLayout, SectorWrite
from serverlib.runtime.folder_changes import create_file, remove_file, replace_file
from tests.sim.loop import SimLoop
from tests.sim.trace import Trace

SECTOR_BYTES = 128
"""Smaller than any real sector, so that most commits span several."""


@dataclass(slots=True)
class DiskTimes:
    """Durations in seconds."""

    sync_min_s: float = 0.0002
    sync_max_s: float = 0.0008
    slow_chance: float = 0.01
    slow_max_s: float = 0.05
    read_s: float = 0.002


class FileState:
    """A file, shared by all its handles and kept across restarts."""

    __slots__ = (
        "append_starts",
        "bad_pages",
        "content",
        "durable_bytes",
        "length",
        "name",
        "unwritten",
    )

    def __init__(self, name: str) -> None:
        self.name = name
        self.content = bytearray()
        self.durable_bytes = 0
        self.length = 0
        """The durable length of the file, which includes the zeros after `durable_bytes`."""
        self.append_starts: list[int] = []
        self.unwritten: list[tuple[int, int]] = []
        self.bad_pages: set[int] = set()

    def is_readable(self, start: int, stop: int) -> bool:
        pages = range(start // PAGE_BYTES, -(-stop // PAGE_BYTES))
        return start >= stop or not any(page in pages for page in self.bad_pages)

    def cut_to(self, length: int) -> None:
        """Truncate the file durably."""
        del self.content[length:]
        self.durable_bytes = self.length = len(self.content)
        self.append_starts = [start for start in self.append_starts if start < length]
        self.unwritten = [
            (start, min(stop, length)) for start, stop in self.unwritten if start < length
        ]

    def write(self, offset: int, data: bytes) -> None:
        self.content[offset : offset + len(data)] = data

    def zero(self, start: int, stop: int) -> None:
        self.content[start:stop] = bytes(len(self.content[start:stop]))

    def rot_limit(self) -> int:
        """Return the offset at which the newest durable append starts."""
        starts = [start for start in self.append_starts if start < self.durable_bytes]
        return starts[-1] if starts else 0


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A copy of a disk's files, taken while the process runs or is stopped."""

    files: dict[str, bytes]
    zeros: dict[str, int] = field(default_factory=dict)
    """The number of zeros behind the content of each file."""

    @property
    def log_end(self) -> tuple[int, int]:
        """The id and the length of the newest log file."""
        logs = {name: content for name, content in self.files.items() if name.startswith("log-")}
        if not logs:
            return 0, 0
        newest = max(logs)
        return 2 * int(newest.removeprefix("log-")), len(logs[newest])


class Machine:
    """The disk of one node and its injected faults, kept across restarts."""

    def __init__(
        self,
        loop: SimLoop,
        chance: random.Random,
        trace: Trace,
        name: str,
        times: DiskTimes | None = None,
        capacity_bytes: int = 1 << 30,
    ) -> None:
        self.loop = loop
        self.chance = chance
        self.trace = trace
        self.name = name
        self.times = times or DiskTimes()
        self.capacity_bytes = capacity_bytes
        self.files: dict[str, FileState] = {}
        self.full = False
        self.fail_next_sync = False
        self.slow_s = 0.0
        self.on_append: Callable[[], None] | None = None
        self.obeys_dsync = True
        self.unsynced: list[dict[str, FileState | None]] = []
        """The changes of the folder since its last sync, each as the entries that it replaced."""
        self.has_had_read_errors = False
        self.torn_tails = 0
        self.rotten: list[tuple[str, int]] = []
        self._life = 0
        self._newest = ""
        self._flying: list[Append] = []

    def boot(self) -> SimDisk:
        """Return the disk for a new incarnation. The I/O of older ones never completes."""
        self._life += 1
        self.unsynced.clear()  # `FileDisk` syncs the folder that it opens
        return SimDisk(self, self._life)

    def alive(self, life: int) -> bool:
        return life == self._life

    def used_bytes(self) -> int:
        return sum(len(file.content) for file in self.files.values())

    def sync_delay_s(self) -> float:
        chance, times = self.chance.random, self.times
        delay_s = times.sync_min_s + (times.sync_max_s - times.sync_min_s) * chance()
        if chance() < times.slow_chance:
            delay_s += times.slow_max_s * chance()
        return delay_s + self.slow_s

    # --- faults -----------------------------------------------------------------------------
    def stop(self, power_cut: bool) -> None:
        """End the process on this machine. A power cut also loses the page cache."""
        self._life += 1
        flying, self._flying = self._flying, []
        for append in flying:
            append.abandon(self.chance)
        if not power_cut:
            return
        while self.unsynced and self.chance.random() < 0.7:
            self._set_entries(lost := self.unsynced.pop())
            self.trace.note(f"power cut {self.name}", f"undoes the change of {sorted(lost)}")
        self.unsynced.clear()
        for name in sorted(self.files):
            self._cut(self.files[name])

    def change_folder(self, entries: dict[str, FileState | None]) -> None:
        """Add, replace or remove files in one step, which is not durable yet."""
        self.unsynced.append({name: self.files.get(name) for name in entries})
        self._set_entries(entries)

    def _set_entries(self, entries: dict[str, FileState | None]) -> None:
        for name, file in entries.items():
            self.files.pop(name, None)
            if file is not None:
                self.files[name], file.name = file, name

    def fail_reads(self, *, recent: bool) -> bool:
        """Make some pages of a file unreadable, and return whether there was a file.

        With `recent`, choose them near the end of the file that was written last.
        """
        names = [self._newest] if recent else sorted(self.files)
        logs = [self.files[n] for n in names if n in self.files and n.startswith(("log-", "run-"))]
        if not logs or not (file := self.chance.choice(logs)).content:
            return False
        last = (len(file.content.rstrip(b"\0")) - 1) // PAGE_BYTES
        first = self.chance.randint(max(last - 3, 0) if recent else 0, max(last, 0))
        file.bad_pages.update(range(first, first + self.chance.choice((1, 1, 4))))
        self.has_had_read_errors = True
        self.trace.note(f"bad pages {self.name}/{file.name}", sorted(file.bad_pages))
        return True

    def heal_reads(self) -> None:
        for file in self.files.values():
            file.bad_pages.clear()

    def _cut(self, file: FileState) -> None:
        for start, stop in file.unwritten:
            if start < file.durable_bytes:
                file.zero(start, stop)
                self.trace.note(f"power cut {self.name}/{file.name}", f"lost {start}-{stop}")
        file.unwritten = []
        durable = file.durable_bytes
        loose = len(file.content[durable:].rstrip(b"\0"))
        if not loose:
            return
        fate = self.chance.random()
        if fate < 0.6:
            self.torn_tails += fate >= 0.3
            kept = durable if fate < 0.3 else durable + self.chance.randrange(loose)
            file.zero(kept, len(file.content))
            del file.content[max(kept, file.length) :]
        elif fate < 0.9:
            self.torn_tails += 1
            for start in range(durable - durable % SECTOR_BYTES, durable + loose, SECTOR_BYTES):
                if self.chance.random() < 0.5:
                    file.zero(max(start, durable), start + SECTOR_BYTES)
        self.trace.note(
            f"power cut {self.name}/{file.name}",
            f"{file.durable_bytes}+{loose}->{len(file.content)}",
        )
        file.append_starts = [s for s in file.append_starts if s < file.durable_bytes]

    def snapshot(self) -> Snapshot:
        """Return a copy of the durable data."""
        return Snapshot(
            {name: bytes(file.content[: file.durable_bytes]) for name, file in self.files.items()},
            {name: file.length - file.durable_bytes for name, file in self.files.items()},
        )

    def set_back(self, snapshot: Snapshot) -> None:
        """Replace the disk's content with the snapshot."""
        self.files = {}
        self.unsynced.clear()
        for name, content in snapshot.files.items():
            file = self.files[name] = FileState(name)
            file.content += content + bytes(snapshot.zeros.get(name, 0))
            file.durable_bytes, file.length = len(content), len(file.content)
        self.rotten.append(("set back", 0))
        self.trace.note(f"set back {self.name}", snapshot.log_end)

    def rot(self, recent: bool = False) -> bool:
        """Flip a bit of the durable data before the newest append, and return whether there was
        any.

        With `recent`, choose it from the second half of the file that was written last.
        """
        places = [(n, f.rot_limit()) for n, f in sorted(self.files.items()) if f.rot_limit() > 0]
        if recent:
            places = [place for place in places if place[0] == self._newest]
        if not places:
            return False
        name, limit = places[self.chance.randrange(len(places))]
        offset = self.chance.randrange(limit // 2 if recent else 0, limit)
        self.files[name].content[offset] ^= 1 << self.chance.randrange(8)
        self.rotten.append((name, offset))
        self.trace.note(f"rot {self.name}/{name}", offset)
        return True


class Append:
    """A synchronous write in flight."""

    __slots__ = ("data", "done", "fails", "file", "write")

    def __init__(
        self, file: FileState, write: SectorWrite, done: asyncio.Future[None], fails: bool
    ) -> None:
        self.file = file
        self.write = write
        self.data = b"".join(write.parts)
        self.done = done
        self.fails = fails

    def abandon(self, chance: random.Random) -> None:
        """Leave a random prefix in the page cache, because the process died during the write."""
        reached = len(self.data)
        if chance.random() < 0.5:
            reached = chance.randrange(self.write.end - self.write.offset + 1)
        self.file.write(self.write.offset, self.data[:reached])


class SimFile(AppendFile):
    """The `AppendFile` of one incarnation of a process."""

    def __init__(self, disk: SimDisk, state: FileState) -> None:
        self._disk = disk
        self._state = state
        self._layout = self._layout_at_end()

    def _layout_at_end(self) -> AppendLayout:
        content = self._state.content
        tail = content[len(content) - len(content) % SECTOR_BYTES :]
        obeys_dsync = self._disk.machine.obeys_dsync
        return AppendLayout(SECTOR_BYTES, len(content), bytes(tail), obeys_dsync=obeys_dsync)

    @property
    def name(self) -> str:
        return self._state.name

    @property
    def size_bytes(self) -> int:
        return self._layout.size_bytes

    def start_append(self, parts: Sequence[Buffer], on_done: OnAppended) -> None:
        machine, state = self._disk.machine, self._state
        write = self._layout.arrange(parts)
        # Through a future, the callback runs in the context of the caller's process.
        done: asyncio.Future[None] = machine.loop.create_future()
        done.add_done_callback(lambda _: on_done(done.exception()))
        if machine.full or write.stop - len(state.content) > self._disk.free_bytes():
            state.cut_to(self.size_bytes)
            self._layout.rolled_back()
            full = DiskFull(f"{machine.name}: no space for {write.end - self.size_bytes} bytes")
            self._disk.later(machine.times.sync_min_s, done.set_exception, full)
            return
        fails, machine.fail_next_sync = machine.fail_next_sync, False
        append = Append(state, write, done, fails)
        machine._flying.append(append)
        delay_s = machine.sync_delay_s()
        self._disk.later(delay_s, self._complete, append)
        if machine.on_append is not None:
            # A fault waits for a write in flight, and strikes while it is.
            strike, machine.on_append = machine.on_append, None
            machine.loop.after(delay_s * machine.chance.random(), strike)

    def _complete(self, append: Append) -> None:
        machine, state = self._disk.machine, self._state
        machine._flying.remove(append)
        machine._newest = state.name
        write = append.write
        state.append_starts.append(self.size_bytes)
        length_before = len(state.content)
        state.write(write.offset, append.data)
        machine.trace.note(f"sync {machine.name}/{state.name}", write.end)
        if append.fails:
            state.unwritten.append((self.size_bytes, write.end))
            append.done.set_exception(DiskFailure(f"{machine.name}: fsync failed"))
            return
        self._layout.written(write)
        if write.needs_sync or machine.obeys_dsync:
            state.length = len(state.content) if write.needs_sync else length_before
            state.durable_bytes = min(write.end, state.length)
        append.done.set_result(None)

    def read_at(self, offset: int, length: int) -> bytes:
        end = min(offset + length, self.size_bytes)
        if not self._state.is_readable(offset, end):
            raise CorruptRecord(f"cannot read {self.name} at offset {offset}: Input/output error")
        return bytes(self._state.content[offset:end])

    async def read_ranges(
        self, ranges: Sequence[ByteRange], *, urgent: bool = False
    ) -> list[bytes]:
        machine = self._disk.machine
        if ranges[0][0] % 3 == 0:  # a third of the reads miss the page cache
            await asyncio.shield(self._disk.pass_time(machine.times.read_s))
        if self.name not in machine.files:
            return [b"" for _ in ranges]
        return [self.read_at(offset, length) for offset, length in ranges]

    async def truncate_and_sync(self, length: int) -> None:
        await self._disk.pass_time(self._disk.machine.sync_delay_s())
        self._state.cut_to(length)
        self._layout = self._layout_at_end()

    def close(self) -> None:
        return None


class _FolderCalls:
    """The `FileCalls` of one operation. They take effect at once, but its sync takes time."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._syncing: list[dict[str, FileState | None]] = []

    def write_synced(self, path: Path, content: bytes, mode: int, *, is_new: bool) -> None:
        if is_new and str(path) in self._machine.files:
            raise FileExistsError(errno.EEXIST, "File exists", str(path))
        state = FileState(str(path))
        state.content += content
        state.durable_bytes = state.length = len(content)
        self._machine.change_folder({str(path): state})

    def rename(self, source: Path, target: Path) -> None:
        moved = self._machine.files[str(source)]
        self._machine.change_folder({str(source): None, str(target): moved})

    def remove(self, path: Path) -> None:
        self._machine.change_folder({str(path): None})

    def sync_folder(self, path: Path) -> None:
        self._syncing = [*self._machine.unsynced]

    def finish(self) -> None:
        unsynced, synced = self._machine.unsynced, {*map(id, self._syncing)}
        unsynced[:] = [change for change in unsynced if id(change) not in synced]


class SimDisk:
    """The `Disk` of one incarnation of a process."""

    def __init__(self, machine: Machine, life: int) -> None:
        self.machine = machine
        self._life = life

    def later(self, delay_s: float, callback: Callable[..., None], *args: object) -> None:
        """Run the callback after a delay, unless the process has died by then."""
        machine = self.machine

        def step() -> None:
            if machine.alive(self._life):
                callback(*args)

        machine.loop.after(delay_s, step)

    def pass_time(self, delay_s: float) -> asyncio.Future[None]:
        done: asyncio.Future[None] = self.machine.loop.create_future()
        self.later(delay_s, done.set_result, None)
        return done

    def names(self, prefix: str = "") -> list[str]:
        return sorted(name for name in self.machine.files if name.startswith(prefix))

    async def create(self, name: str) -> SimFile:
        if self.machine.full:
            raise DiskFull(f"{self.machine.name}: no space for a new file")
        await self._change_folder(create_file, name)
        return SimFile(self, self.machine.files[name])

    async def _change_folder(self, change: Callable[..., None], name: str, *more: bytes) -> None:
        calls = _FolderCalls(self.machine)
        if self.machine.alive(self._life):
            change(calls, Path(name), *more)
        await self.pass_time(self.machine.sync_delay_s())
        calls.finish()

    async def open(self, name: str) -> SimFile:
        if name not in self.machine.files:
            raise FileNotFoundError(name)
        return SimFile(self, self.machine.files[name])

    async def unlink(self, name: str) -> None:
        await self._change_folder(remove_file, name)

    async def replace(self, name: str, content: bytes) -> None:
        await self._change_folder(replace_file, name, content)

    def read(self, name: str) -> bytes:
        if name not in self.machine.files:
            raise FileNotFoundError(name)
        return bytes(self.machine.files[name].content)

    def free_bytes(self) -> int:
        if self.machine.full:
            return 0
        return max(0, self.machine.capacity_bytes - self.machine.used_bytes())

    def total_bytes(self) -> int:
        return self.machine.capacity_bytes
