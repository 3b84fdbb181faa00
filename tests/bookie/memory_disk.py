"""An in-memory disk that can tear writes, corrupt data, fill up and fail on demand."""

import asyncio
import random
from collections.abc import Sequence

from bookie.scan import PAGE_BYTES
from magnetar.errors import CorruptRecord, DiskFailure
from magnetar.runtime.disk import AppendFile, ByteRange, DiskFull, OnAppended, OutOfResources
from magnetar.runtime.network import Buffer

SECTOR_BYTES = 512
ZEROED_BYTES = 4 * SECTOR_BYTES


class MemoryFile(AppendFile):
    """A file with its durable content and at most one write in flight."""

    def __init__(self, disk: MemoryDisk, name: str) -> None:
        self._disk = disk
        self._name = name
        self.content = bytearray()
        self.under_way = b""
        self.zeroed_until = 0
        """The end of the zeros behind the content, which only a crash makes visible."""
        self._syncing: asyncio.Task[None] | None = None

    @property
    def name(self) -> str:
        return self._name

    @property
    def size_bytes(self) -> int:
        return len(self.content)

    def start_append(self, parts: Sequence[Buffer], on_done: OnAppended) -> None:
        assert not self.under_way, "one append at a time"
        data = b"".join(parts)
        if len(data) > self._disk.free_bytes():
            full = DiskFull(f"no space for {len(data)} bytes")
            asyncio.get_running_loop().call_soon(on_done, full)
            return
        self.under_way = data
        end = len(self.content) + len(data)
        self.zeroed_until = end + -end % ZEROED_BYTES
        self._syncing = asyncio.create_task(self._sync(on_done))

    async def _sync(self, on_done: OnAppended) -> None:
        disk = self._disk
        await disk.gate.wait()
        await asyncio.sleep(0)
        if disk.failing:
            on_done(DiskFailure("the sync failed"))
            return
        self.content += self.under_way
        self.under_way = b""
        disk.syncs += 1
        on_done(None)

    def read_at(self, offset: int, length: int) -> bytes:
        if self._disk.short:
            raise OutOfResources("too many open files")
        if self._disk.unreadable:
            raise CorruptRecord("the device does not respond")
        end = min(offset + length, len(self.content))
        for name, at in self._disk.bad_sectors:
            if (
                name == self._name
                and offset // PAGE_BYTES <= at // PAGE_BYTES <= (end - 1) // PAGE_BYTES
            ):
                raise CorruptRecord("Input/output error")
        return bytes(self.content[offset : offset + length])

    async def read_ranges(
        self, ranges: Sequence[ByteRange], *, urgent: bool = False
    ) -> list[bytes]:
        if self._disk.held_reads is not None and not urgent:
            self._disk.held_reads.append(release := asyncio.Event())
            await release.wait()
        if self._name not in self._disk.files:
            raise CorruptRecord("the file was deleted")
        return [self.read_at(offset, length) for offset, length in ranges]

    async def truncate_and_sync(self, length: int) -> None:
        await asyncio.sleep(0)
        del self.content[length:]
        self.zeroed_until = 0
        self._disk.journal.append(f"truncate {self._name} {length}")

    def close(self) -> None:
        pass


class MemoryDisk:
    """An in-memory `Disk`. Every sync waits while `gate` is cleared."""

    def __init__(self, capacity_bytes: int = 1 << 40) -> None:
        self.files: dict[str, MemoryFile] = {}
        self.capacity_bytes = capacity_bytes
        self.ballast_bytes = 0
        self.gate = asyncio.Event()
        self.gate.set()
        self.held_reads: list[asyncio.Event] | None = None
        """If this is a list, each ordinary read adds an event to it and waits for that."""
        self.failing = False
        self.unreadable = False
        self.bad_sectors: list[tuple[str, int]] = []
        """The files and offsets whose pages cannot be read. A restart keeps them."""
        self.short = False
        self.syncs = 0
        self.journal: list[str] = []

    def crash(self, chance: random.Random | None = None) -> MemoryDisk:
        """Return the disk after a power cut, which drops, keeps or tears each write in flight."""
        survivor = MemoryDisk(self.capacity_bytes)
        survivor.bad_sectors = self.bad_sectors
        for name, file in self.files.items():
            copy = survivor.files[name] = MemoryFile(survivor, name)
            torn = self._torn(len(file.content), file.under_way, chance)
            copy.content = (file.content + torn).ljust(file.zeroed_until, b"\0")
        return survivor

    @staticmethod
    def _torn(offset: int, data: bytes, chance: random.Random | None) -> bytes:
        if chance is None or not data:
            return b""
        fate = chance.randrange(4)
        if fate == 0:
            return b""
        if fate == 1:
            return data
        if fate == 2:
            return data[: chance.randrange(len(data) + 1)]
        kept = bytearray(data)
        for sector in range(-(offset % SECTOR_BYTES), len(kept), SECTOR_BYTES):
            if chance.random() < 0.4:
                start, end = max(sector, 0), min(sector + SECTOR_BYTES, len(kept))
                kept[start:end] = bytes(end - start)
        return bytes(kept)

    def rot(self, name: str, offset: int) -> None:
        """Flip a bit."""
        self.files[name].content[offset] ^= 0x10

    def names(self, prefix: str = "") -> list[str]:
        return sorted(name for name in self.files if name.startswith(prefix))

    async def create(self, name: str) -> MemoryFile:
        await asyncio.sleep(0)
        if name in self.files:
            raise FileExistsError(name)
        file = self.files[name] = MemoryFile(self, name)
        self.journal.append(f"create {name}")
        return file

    async def open(self, name: str) -> MemoryFile:
        if name not in self.files:
            raise FileNotFoundError(name)
        return self.files[name]

    async def unlink(self, name: str) -> None:
        await asyncio.sleep(0)
        self.files.pop(name, None)
        self.journal.append(f"unlink {name}")

    async def replace(self, name: str, content: bytes) -> None:
        await asyncio.sleep(0)
        file = self.files[name] = MemoryFile(self, name)
        file.content = bytearray(content)

    def read(self, name: str) -> bytes:
        if name not in self.files:
            raise FileNotFoundError(name)
        return bytes(self.files[name].content)

    def free_bytes(self) -> int:
        used = sum(len(file.content) for file in self.files.values())
        return max(0, self.capacity_bytes - used - self.ballast_bytes)

    def total_bytes(self) -> int:
        return self.capacity_bytes
