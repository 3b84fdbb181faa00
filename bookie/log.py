"""The bookie's append-only log, with group commit and no commit delay.

While one commit is being synced, the next one collects records. So groups grow with the latency of
the disk, and a record never waits on an idle disk.

Each commit header stores the *durable mark*: the position up to which the log was already synced.
Replay uses it to tell corruption from a write that a crash interrupted. The last commit has no
successor to record that it was synced, so an idle log writes an empty commit.

    idle --append--> writing --synced, queue empty--> waiting --idle_mark_s--> empty commit
                     ^    |                                                          |
                     +----+ synced, records queued                         idle <----+
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol

from bookie.limits import BookieLimits
from bookie.log_files import LogFiles
from bookie.record import (
    COMMIT_HEADER_BYTES,
    FILE_HEADER_BYTES,
    RECORD_HEADER_BYTES,
    CommitHeader,
    FileHeader,
    FileId,
    LogPosition,
    RecordKind,
    encode_commit_header,
    encode_file_header,
    encode_files,
    encode_record_header,
)
from ledger.wire import Status, entry_digest
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import Clock
from magnetar.runtime.disk import AppendFile, DiskFull
from magnetar.runtime.network import Buffer
from serverlib.histogram import SECONDS, Histogram

_NO_LEDGER = LedgerId(0)


class LogRecord:
    """A record that is written to the log. Its commit sets `file_id` and `offset`."""

    __slots__ = (
        "body",
        "digest",
        "entry_id",
        "file_id",
        "is_message",
        "kind",
        "last_add_confirmed",
        "ledger_id",
        "offset",
        "on_done",
        "stage",
        "waiters",
    )
    file_id: FileId
    offset: int

    def __init__(
        self,
        kind: int,
        ledger_id: LedgerId,
        entry_id: EntryId,
        last_add_confirmed: EntryId,
        digest: int,
        body: bytes,
    ) -> None:
        self.kind = kind
        self.ledger_id = ledger_id
        self.entry_id = entry_id
        self.last_add_confirmed = last_add_confirmed
        self.digest = digest
        self.body = body
        self.stage = PENDING
        self.is_message = False
        """Whether the record holds producers' messages.

        On a full disk, message records are dropped first. Other bookies may store the messages, or
        the broker can send them again later.
        """
        self.on_done: Callable[[Status], None] | None = None
        """The callback for the outcome.

        It receives OK if the record is durable, READ_ONLY if it is certainly not stored, and
        UNKNOWN if the log failed.
        """
        self.waiters: list[Callable[[Status], None]] | None = None
        """Further callbacks that wait for the same record."""

    def settle(self, status: Status) -> None:
        """Call each waiting callback once with the outcome."""
        on_done, waiters = self.on_done, self.waiters
        self.on_done = self.waiters = None
        if on_done is not None:
            on_done(status)
        if waiters is not None:
            for waiter in waiters:
                waiter(status)

    def wait(self, waiter: Callable[[Status], None]) -> None:
        """Add a callback while the record is PENDING."""
        if self.waiters is None:
            self.waiters = []
        self.waiters.append(waiter)

    @classmethod
    def control(cls, kind: RecordKind, body: bytes, ledger_id: LedgerId = _NO_LEDGER) -> LogRecord:
        """Create a control record, which is any record other than an entry."""
        no_entry = EntryId(-1)
        digest = entry_digest(ledger_id, no_entry, no_entry, body)
        return cls(kind, ledger_id, no_entry, no_entry, digest, body)


PENDING, LOGGED, INDEXED, DROPPED = range(4)
"""The stages of a record: accepted, durable, durable and indexed, and permanently not stored."""


class LogOwner(Protocol):
    """Receives the outcome of each record that is appended to the log."""

    def committed(self, records: list[LogRecord], position: LogPosition) -> None:
        """Handle records that have become durable. The log is now synced up to `position`."""

    def dropped(self, records: list[LogRecord]) -> None:
        """Handle records that were not stored because the disk was full."""

    def log_failed(self, error: BaseException) -> None:
        """Handle a disk failure.

        The outcome of pending records is unknown, and the process must exit.
        """


class Log:
    """Appends records in order, from a single task."""

    def __init__(
        self,
        files: LogFiles,
        owner: LogOwner,
        clock: Clock,
        random_: random.Random,
        limits: BookieLimits,
        *,
        sequence: int,
        mark: LogPosition,
    ) -> None:
        self._files = files
        self._owner = owner
        self._clock = clock
        self._random = random_
        self._limits = limits
        self._sequence = sequence
        self._mark = mark
        self._mark_pinned = True
        self._waiting: deque[LogRecord] = deque()
        self._wake = asyncio.Event()
        self._stopping = False
        self._task: asyncio.Task[None] | None = None
        self._file: AppendFile | None = None
        self._file_id = FileId(0)
        self._nonce = 0
        self._marked = True
        self._roll_wanted = False
        self.commits = 0
        self.commit_seconds = Histogram(SECONDS, clock.monotonic_s())
        self.written_bytes = 0

    @property
    def active_file_id(self) -> FileId:
        """The id of the file being written, which is never compacted."""
        return self._file_id

    @property
    def durable(self) -> LogPosition:
        """The position up to which the log is synced to disk."""
        return self._mark

    async def begin(self, carried: Sequence[LogRecord]) -> None:
        """At startup, begin a new log file and write the `carried` records into it.

        These are the intact records from the old log's tail, which a crash may have left half
        written. Until `unpin` is called, commit headers do not advance the synced position. If they
        did, replay after another crash would mistake that tail for corruption of synced data.

        Raises DiskFull or DiskFailure.
        """
        await self._roll()
        rest = list(carried)
        while True:
            batch, rest = self._cut(rest)
            await self._write(batch)
            if not rest:
                return

    async def unpin(self) -> None:
        """Finish startup: let commits advance the log's synced position, and start committing.

        Call this after `begin`, once the old log's half-written tail is removed from the disk.
        """
        self._mark_pinned = False
        await self._write([])
        self._task = asyncio.create_task(self._run(), name="bookie log")

    def append(self, record: LogRecord) -> None:
        """Queue a record for the next commit, whose outcome is reported to the `LogOwner`."""
        self._waiting.append(record)
        self._wake.set()

    async def stop(self) -> None:
        """Commit all queued records, mark them durable and stop."""
        self._stopping = True
        self._wake.set()
        if self._task is not None:
            await self._task

    def kill(self) -> None:
        """Stop as in a crash, without further writes or callbacks."""
        if self._task is not None:
            self._task.cancel()

    # the task

    async def _run(self) -> None:
        try:
            while True:
                if self._waiting:
                    await self._commit()
                elif self._stopping:
                    await self._write([])
                    return
                elif self._marked:
                    self._wake.clear()
                    await self._wake.wait()
                else:
                    await self._mark_when_idle()
        except DiskFull:
            return  # only the final mark found no space: everything accepted is durable
        except Exception as error:
            # After any error the outcome of pending records is unknown, so never continue.
            self._owner.log_failed(error)

    async def _mark_when_idle(self) -> None:
        """Wait briefly for new records, and write an empty commit if none arrive.

        The header of the empty commit records that the previous commit was synced.
        """
        self._wake.clear()
        # A plain timer, since this runs between any two commits: asyncio.timeout costs far more.
        idle = asyncio.get_running_loop().call_later(self._limits.idle_mark_s, self._wake.set)
        try:
            await self._wake.wait()
        finally:
            idle.cancel()
        if self._waiting or self._stopping:
            return
        self._marked = True  # also on a full disk, where trying again would gain nothing
        try:
            await self._write([])
        except DiskFull:
            return
        self._owner.committed([], self._mark)

    async def _commit(self) -> None:
        batch = self._take()
        started = self._clock.monotonic_s()
        try:
            await self._roll_if_due()
            written = await self._write_what_fits(batch)
        except DiskFull:
            self._owner.dropped([record for record in batch if record.stage == PENDING])
            return
        self._marked = False
        self.commits += 1
        self.commit_seconds.observe(self._clock.monotonic_s() - started)
        self._owner.committed(written, self._mark)

    def roll_soon(self) -> None:
        """Start a new file with the next commit, so that the current file can be compacted."""
        self._roll_wanted = True

    async def _roll_if_due(self) -> None:
        if self._file is None:
            await self._roll()
        elif self._roll_wanted or self._file.size_bytes >= self._limits.file_bytes:
            self._roll_wanted = False
            with contextlib.suppress(DiskFull):  # the old file is used while it has space
                await self._roll()

    async def _write_what_fits(self, batch: list[LogRecord]) -> list[LogRecord]:
        """Write the batch and return the written records.

        If the disk is full, discard the records with producers' messages and write the rest. The
        remaining records are small, and they include ledger deletions, which free space.
        """
        try:
            return await self._write(batch)
        except DiskFull:
            messages = [record for record in batch if record.is_message]
            if not messages or len(messages) == len(batch):
                raise
            self._owner.dropped(messages)
            return await self._write([record for record in batch if not record.is_message])

    def _take(self) -> list[LogRecord]:
        batch: list[LogRecord] = []
        size, waiting = 0, self._waiting
        max_bytes, max_records = self._limits.max_commit_bytes, self._limits.max_commit_records
        while waiting and size < max_bytes and len(batch) < max_records:
            record = waiting.popleft()
            batch.append(record)
            size += len(record.body)
        return batch

    def _cut(self, records: list[LogRecord]) -> tuple[list[LogRecord], list[LogRecord]]:
        size = 0
        for count, record in enumerate(records):
            size += len(record.body)
            if size >= self._limits.max_commit_bytes:
                return records[: count + 1], records[count + 1 :]
        return records, []

    async def _roll(self) -> None:
        file_id, file = await self._files.create()
        self._file, self._file_id = file, file_id
        self._nonce = self._random.getrandbits(64)

    async def _write(self, batch: list[LogRecord]) -> list[LogRecord]:
        """Write one commit with a single append, and return the records that it contains."""
        assert self._file is not None
        parts: list[Buffer] = []
        start = self._file.size_bytes
        records = batch
        if start == 0:
            parts.append(encode_file_header(FileHeader(self._file_id, self._nonce)))
            start = FILE_HEADER_BYTES
            # A new file starts with the list of all files, including itself.
            records = [files_record(self._files), *batch]
        for record in batch:
            if record.kind == RecordKind.FILES:
                # The list was made when it was appended, and the log may have started a file since.
                # The next start would delete a file that is not listed.
                now = files_record(self._files)
                record.body, record.digest = now.body, now.digest
        header_at = len(parts)
        parts.append(b"")
        offset = start + COMMIT_HEADER_BYTES
        offset = place_records(records, self._file_id, offset, parts)
        parts[header_at] = encode_commit_header(
            CommitHeader(
                self._nonce,
                self._sequence,
                start,
                offset - start - COMMIT_HEADER_BYTES,
                len(records),
                self._mark,
            )
        )
        await self._file.append_and_sync(parts)
        self._sequence += 1
        self.written_bytes += offset - start
        if not self._mark_pinned:
            assert self._mark <= (self._file_id, offset), "the durable mark went back"
            self._mark = LogPosition(self._file_id, offset)
        return records


def files_record(files: LogFiles) -> LogRecord:
    """Return a FILES record, which lists the log's current files."""
    return LogRecord.control(RecordKind.FILES, encode_files(tuple(sorted(files.listed))))


def place_records(
    records: Sequence[LogRecord], file_id: FileId, offset: int, parts: list[Buffer]
) -> int:
    """Assign consecutive file offsets to the records, and append their encoded bytes to `parts`.

    The first record is placed at `offset`. Return the offset after the last record.
    """
    add = parts.append
    for record in records:
        body = record.body
        length = len(body)
        add(
            encode_record_header(
                record.kind,
                length,
                record.ledger_id,
                record.entry_id,
                record.last_add_confirmed,
                record.digest,
            )
        )
        add(body)
        record.file_id = file_id
        record.offset = offset
        offset += RECORD_HEADER_BYTES + length
    return offset
