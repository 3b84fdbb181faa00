"""Checks the log files of a stopped bookie, without its index or the metadata."""

import os
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from bookie.ledger_state import LedgerState
from bookie.log_files import LogFiles, file_name, is_run
from bookie.record import LOG_START, FileId, LogPosition, RecordKind, parse_files
from bookie.scan import Damage, FoundCommit, FoundRecord, is_zeroed_end, scan_file
from ledger.entry_group import table_bytes
from magnetar.errors import InvalidArgument
from magnetar.ids import LedgerId
from serverlib.runtime.file_disk import FileDisk


@dataclass(slots=True)
class ScannedLedger:
    """The totals for one ledger in the log. An entry that is stored twice counts twice."""

    ledger_id: LedgerId
    entries: int = 0
    last_entry: int = -1
    size_bytes: int = 0
    fenced: bool = False
    deleted: bool = False


@dataclass(frozen=True, slots=True)
class Flaw:
    """A position in a log file that cannot be read."""

    file: str
    offset: int
    problem: str


@dataclass(slots=True)
class ScanReport:
    """The result of scanning a bookie's log files.

    `torn` lists writes that may never have finished. Unfinished writes are normal after a crash.
    """

    files: int
    size_bytes: int
    ledgers: list[ScannedLedger]
    damaged: list[Flaw] = field(default_factory=list)
    torn: list[Flaw] = field(default_factory=list)


async def scan_folder(data: Path) -> ScanReport:
    """Scan a bookie's log files.

    `data` is the folder of a bookie or standalone server, or its `log` folder. Raises
    InvalidArgument if there is no readable log, and DiskFailure if the bookie is running.
    """
    places = (data / "log", data / "bookie/log", data)
    try:
        if (folder := next(filter(_has_log, places), None)) is None:
            raise InvalidArgument(f"{data} has no log files; give the --data folder of a bookie")
        with closing(FileDisk(folder)) as disk, closing(LogFiles(disk)) as files:
            await files.open_present()
            return _Scan(files).run()
    except OSError as error:
        raise InvalidArgument(
            f"cannot open {error.filename}: {error.strerror}; run this as the bookie's user, and"
            " check the disk"
        ) from error


def _has_log(folder: Path) -> bool:
    try:
        return any(name.startswith("log-") for name in os.listdir(folder))
    except FileNotFoundError, NotADirectoryError:
        return False


class _Scan:
    def __init__(self, files: LogFiles) -> None:
        self._files = files
        self._ledgers: dict[LedgerId, ScannedLedger] = {}
        self._problems: dict[LogPosition, str] = {}
        self._zeroed_ends: set[LogPosition] = set()
        self._unread: set[LogPosition] = set()
        self._listed = files.ids()
        self._synced: dict[FileId, int] = {}

    def run(self) -> ScanReport:
        files = self._files
        for file_id in files.ids():
            for found in scan_file(files[file_id], file_id):
                if isinstance(found, Damage):
                    self._damage(found)
                else:
                    self._commit(found)
        for file_id in self._listed:
            if file_id not in files:
                self._problems[LogPosition(file_id, 0)] = "the file is missing"
            elif (end := files[file_id].size_bytes) < self._synced.get(file_id, 0):
                self._problems[LogPosition(file_id, end)] = "the end of the file is missing"
        ledgers = [ledger for _, ledger in sorted(self._ledgers.items())]
        report = ScanReport(len(files.ids()), files.total_bytes(), ledgers)
        mark = max(self._synced.items(), default=LOG_START)
        for place, problem in sorted(self._problems.items()):
            finished = place.file_id in self._listed if is_run(place.file_id) else place < mark
            finished |= place in self._unread  # a read error is never an unfinished write (R29)
            if finished or place not in self._zeroed_ends:
                flaws = report.damaged if finished else report.torn
                flaws.append(Flaw(file_name(place.file_id), place.offset, problem))
        return report

    def _damage(self, damage: Damage) -> None:
        start = damage.start
        self._problems[start] = f"{damage.end - start.offset} bytes cannot be identified"
        self._note_read_error(start, damage)
        if is_zeroed_end(self._files[start.file_id], damage):
            self._zeroed_ends.add(start)

    def _note_read_error(self, place: LogPosition, damage: Damage) -> None:
        if damage.unreadable:
            self._problems[place] += f", because the disk fails: {damage.unreadable[0].cause}"
            self._unread.add(place)

    def _commit(self, commit: FoundCommit) -> None:
        if not is_run(commit.file_id):
            self._synced[commit.header.mark.file_id] = commit.header.mark.offset
        if commit.damage is not None:
            self._damage(commit.damage)
        for record in commit.records:
            if record.body_is_intact:
                self._record(record)
                continue
            header = record.header
            what = "a state record"
            if header.kind == RecordKind.ADD:
                what = f"entry {header.entry_id} of ledger {header.ledger_id}"
                if header.more_entries:
                    what = f"the group of {len(header.entry_ids)} entries from {what}"
            damage = commit.damage_in(record.offset, record.end)
            self._problems[damage.start] = f"{what} is damaged"
            self._note_read_error(damage.start, damage)

    def _record(self, record: FoundRecord) -> None:
        header = record.header
        if header.kind == RecordKind.FILES:
            self._listed = parse_files(record.body)
        elif header.kind == RecordKind.ADD:
            ledger = self._ledger(header.ledger_id)
            ledger.entries += len(header.entry_ids)
            ledger.size_bytes += header.length - table_bytes(len(header.entry_ids))
            ledger.last_entry = max(ledger.last_entry, header.entry_ids[-1])
        elif header.kind == RecordKind.LEDGER_STATE:
            ledger, state = self._ledger(header.ledger_id), LedgerState.decode(record.body)
            ledger.fenced |= state.fenced
            ledger.deleted |= state.deleted

    def _ledger(self, ledger_id: LedgerId) -> ScannedLedger:
        return self._ledgers.setdefault(ledger_id, ScannedLedger(ledger_id))
