"""The bookie's append-only log, with group commit and no commit delay.

While one commit is being synced, the next one collects records. So groups grow with the latency of
the disk, and a record never waits on an idle disk. A commit takes two callbacks of the event loop:
one hands it to the disk, and one reports its outcome.

Each commit header stores the *durable mark*: the position up to which the log was already synced.
Replay uses it to tell corruption from a write that a crash interrupted. The last commit has no
successor to record that it was synced, so an idle log writes an empty commit.

A file is trimmed of the zeros behind its last commit before the next file is created, because
replay takes zeros before the mark for corruption (R25).

    idle --append--> writing --synced, queue empty--> waiting --idle_mark_s--> empty commit
                     ^    |                                                          |
                     +----+ synced, records queued                         idle <----+
"""

import asyncio
import contextlib
import random
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

from bookie.limits import BookieLimits
from bookie.log_files import LogFiles
from bookie.log_record import LogItem, LogRecord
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
)
from bookie.record_batch import RecordBatch
from ledger.record_header import encode_record_header
from magnetar.runtime.clock import Clock
from magnetar.runtime.disk import AppendFile, DiskFull
from magnetar.runtime.network import Buffer
from serverlib.histogram import SECONDS, Histogram


class LogOwner(Protocol):
    """Receives the outcome of each record that is appended to the log."""

    def committed(self, items: list[LogItem], position: LogPosition) -> None:
        """Handle records that have become durable. The log is now synced up to `position`."""

    def dropped(self, items: list[LogItem]) -> None:
        """Handle records that were not stored because the disk was full."""

    def log_failed(self, error: BaseException) -> None:
        """Handle a disk failure.

        The outcome of pending records is unknown, and the process must exit.
        """


class Log:
    """Appends records in order, with one commit in progress at a time."""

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
        self._waiting: deque[LogItem] = deque()
        self._loop = asyncio.get_running_loop()
        self._busy = True
        """Whether no commit may be scheduled: one is under way, or the log is not running."""
        self._stopping = False
        self._ended = asyncio.Event()
        self._ended.set()
        self._is_running = False
        self._file_change: asyncio.Task[None] | None = None
        """The task that starts the next file, or trims the last one."""
        self._idle_timer: asyncio.TimerHandle | None = None
        self._began_s = self._committed_s = 0.0
        self._file: AppendFile | None = None
        self._file_id = FileId(0)
        self._nonce = 0
        self._start = self._end = 0
        """The offsets of the commit that was encoded last."""
        self._items: list[LogItem] = []
        """Its records."""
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
        rest: list[LogItem] = [*carried]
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
        self._ended.clear()
        self._is_running = True
        self._continue()

    def append(self, record: LogItem) -> None:
        """Queue a record or batch for the next commit. The `LogOwner` gets its outcome."""
        self._waiting.append(record)
        if not self._busy:
            self._continue()

    def roll_soon(self) -> None:
        """Start a new file with the next commit, so that the current file can be compacted."""
        self._roll_wanted = True

    async def stop(self) -> None:
        """Commit all queued records, mark them durable and stop."""
        self._stopping = True
        if not self._busy:
            self._continue()
        await self._ended.wait()

    def kill(self) -> None:
        """Stop as in a crash, without further writes or callbacks."""
        self._busy = True
        self._is_running = False
        self._ended.set()
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        if self._file_change is not None:
            self._file_change.cancel()

    # the steps of a commit

    def _step(self, step: Callable[..., None], *arguments: object) -> None:
        """Run a step, unless the log has ended. Every callback of the log starts here."""
        if not self._is_running:
            return
        try:
            step(*arguments)
        except Exception as error:
            # After any error the outcome of pending records is unknown, so never continue.
            self.kill()
            self._owner.log_failed(error)

    def _continue(self) -> None:
        """Schedule the next commit, which takes all that arrives in this turn, or become idle."""
        if self._waiting or self._stopping:
            self._busy = True
            self._loop.call_soon(self._step, self._commit_waiting)
            return
        self._busy = False
        if not self._marked and self._idle_timer is None:
            self._check_idle_in(self._limits.idle_mark_s)

    def _commit_waiting(self) -> None:
        assert self._file is not None
        self._began_s = self._clock.monotonic_s()
        if not self._waiting:
            self._file.start_append(self._encode([]), partial(self._step, self._finish))
        elif self._roll_wanted or self._file.size_bytes >= self._limits.file_bytes:
            self._roll_wanted = False
            self._file_change = self._loop.create_task(self._roll(), name="bookie log roll")
            self._file_change.add_done_callback(partial(self._step, self._rolled))
        else:
            self._commit(self._take())

    def _rolled(self, rolling: asyncio.Task[None]) -> None:
        self._file_change = None
        if rolling.cancelled():
            self.kill()
            return
        with contextlib.suppress(DiskFull):  # the old file is used while it has space
            rolling.result()
        self._commit(self._take())

    def _commit(self, batch: list[LogItem]) -> None:
        assert self._file is not None
        self._file.start_append(self._encode(batch), partial(self._step, self._synced, batch))

    def _synced(self, batch: list[LogItem], error: BaseException | None) -> None:
        if isinstance(error, DiskFull):
            self._commit_what_fits(batch)
            return
        if error is not None:
            raise error
        items = self._advance()
        if batch:
            self._marked = False
            self.commits += 1
            self._committed_s = self._clock.monotonic_s()
            self.commit_seconds.observe(self._committed_s - self._began_s)
        self._owner.committed(items, self._mark)
        self._continue()

    def _commit_what_fits(self, batch: list[LogItem]) -> None:
        """Handle a full disk: discard the records with producers' messages, and write the rest.

        The remaining records are small, and they include ledger deletions, which free space.
        """
        rest = [record for record in batch if not record.is_message]
        if 0 < len(rest) < len(batch):
            self._owner.dropped([record for record in batch if record.is_message])
            self._commit(rest)
            return
        if batch:
            self._owner.dropped(batch)
        self._continue()

    def _finish(self, error: BaseException | None) -> None:
        """End the log after its last, empty commit. Without space for it, no record is lost."""
        if error is None:
            self._advance()
        elif not isinstance(error, DiskFull):
            raise error
        assert self._file is not None
        self._file_change = self._loop.create_task(self._file.trim(), name="bookie log trim")
        self._file_change.add_done_callback(partial(self._step, self._trimmed))

    def _trimmed(self, trimming: asyncio.Task[None]) -> None:
        if not trimming.cancelled():
            trimming.result()
        self.kill()

    def _check_idle_in(self, delay_s: float) -> None:
        self._idle_timer = self._loop.call_later(
            delay_s, self._step, self._mark_if_idle, self.commits
        )

    def _mark_if_idle(self, commits_then: int) -> None:
        """Write an empty commit, whose header records that the previous commit was synced.

        Commits leave the timer running, because a new timer for each would be too expensive. If
        there were any, it is set again for the rest of the idle time.
        """
        self._idle_timer = None
        if self._busy:
            return
        if self.commits != commits_then:
            idle_s = self._clock.monotonic_s() - self._committed_s
            self._check_idle_in(max(self._limits.idle_mark_s - idle_s, 0))
            return
        self._marked = True  # also on a full disk, where trying again would gain nothing
        self._busy = True
        self._commit([])

    def _take(self) -> list[LogItem]:
        waiting = self._waiting
        batch = [waiting.popleft()]
        size_bytes, count = batch[0].size_bytes, batch[0].record_count
        while waiting:
            size_bytes += waiting[0].size_bytes
            count += waiting[0].record_count
            if (
                size_bytes > self._limits.max_commit_bytes
                or count > self._limits.max_commit_records
            ):
                break
            batch.append(waiting.popleft())
        return batch

    def _cut(self, records: list[LogItem]) -> tuple[list[LogItem], list[LogItem]]:
        size = 0
        for count, record in enumerate(records):
            size += record.size_bytes
            if size >= self._limits.max_commit_bytes:
                return records[: count + 1], records[count + 1 :]
        return records, []

    async def _roll(self) -> None:
        if self._file is not None:
            await self._file.trim()
        file_id, file = await self._files.create()
        self._file, self._file_id = file, file_id
        self._nonce = self._random.getrandbits(64)

    async def _write(self, batch: list[LogItem]) -> None:
        """Write one commit at startup, without reporting it to the owner."""
        assert self._file is not None
        await self._file.append_and_sync(self._encode(batch))
        self._advance()

    def _encode(self, batch: list[LogItem]) -> list[Buffer]:
        """Encode the commit that comes next in the active file, and assign its records' offsets."""
        assert self._file is not None
        parts: list[Buffer] = []
        start = self._file.size_bytes
        items = batch
        if start == 0:
            parts.append(encode_file_header(FileHeader(self._file_id, self._nonce)))
            start = FILE_HEADER_BYTES
            # A new file starts with the list of all files, including itself.
            items = [files_record(self._files), *batch]
        count = 0
        for item in items:
            count += item.record_count
            if isinstance(item, LogRecord) and item.kind == RecordKind.FILES:
                # The list was made when it was appended, and the log may have started a file since.
                # The next start would delete a file that is not listed.
                now = files_record(self._files)
                item.body, item.digest = now.body, now.digest
        header_at = len(parts)
        parts.append(b"")
        body = start + COMMIT_HEADER_BYTES
        end = place_records(items, self._file_id, body, parts)
        parts[header_at] = encode_commit_header(
            CommitHeader(self._nonce, self._sequence, start, end - body, count, self._mark)
        )
        self._items, self._start, self._end = items, start, end
        return parts

    def _advance(self) -> list[LogItem]:
        """Move the end of the log past the last commit, which is synced. Return its records."""
        self._sequence += 1
        self.written_bytes += self._end - self._start
        if not self._mark_pinned:
            mark = LogPosition(self._file_id, self._end)
            assert self._mark <= mark, "the durable mark went back"
            self._mark = mark
        items, self._items = self._items, []
        return items


def files_record(files: LogFiles) -> LogRecord:
    """Return a FILES record, which lists the log's current files."""
    return LogRecord.control(RecordKind.FILES, encode_files(tuple(sorted(files.listed))))


def place_records(
    records: Sequence[LogItem], file_id: FileId, offset: int, parts: list[Buffer]
) -> int:
    """Assign consecutive file offsets to the records, and append their encoded bytes to `parts`.

    The first record is placed at `offset`. Return the offset after the last record.
    """
    for record in records:
        record.file_id = file_id
        record.offset = offset
        if isinstance(record, RecordBatch):
            parts.append(record.data)
            offset += record.size_bytes
            continue
        assert isinstance(record, LogRecord)
        header = encode_record_header(
            record.kind,
            len(record.body),
            record.ledger_id,
            record.entry_id,
            record.last_add_confirmed,
            record.digest,
            record.count,
        )
        parts += header, record.body
        offset += RECORD_HEADER_BYTES + len(record.body)
    return offset
