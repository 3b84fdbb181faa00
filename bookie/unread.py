"""Remembers the parts of the log that a start could not read, and reads them again (R29).

Once the error has passed, a later start finishes the replay of such a part: it indexes the records,
cuts the tail off, and ends a limbo that had no other cause. Without the file of these notes, only
a repair or an operator ends that limbo.
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, override

from bookie.checksummed import verified, with_checksum
from bookie.index import Index
from bookie.ledger_state import NodeState
from bookie.log_files import LogFiles, is_run
from bookie.log_pass import LogPass, ReplayOutcome
from bookie.log_record import LogRecord
from bookie.record import LOG_START, FileId, LogPosition, RecordKind
from bookie.scan import Damage, FoundRecord, Unreadable
from magnetar.errors import InvalidFrame, NotSupported
from metadata.declarations import Array
from metadata.records import RecordCodec

UNREAD_NAME: Final = "unread.json"

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class UnreadPart:
    """The read errors of one start, and what its replay knew."""

    pages: tuple[Array[Unreadable], ...]
    logs: tuple[FileId, ...]
    """The log files from the first one with an error on."""
    mark: Array[LogPosition]
    keeps_tail: bool
    reported_mark: Array[LogPosition]
    """The reported mark, if the readable log did not reach it."""
    lost_files: tuple[FileId, ...]
    """The files that were missing, unless an unread list of files lacks them too."""
    limbo_epoch: int
    """The number of the limbo that these errors began."""
    ends_limbo: int
    """The number of the limbo that has no other cause than this part and others like it, or 0."""

    def contains(self, damage: Damage) -> bool:
        """Return whether the damage is in the tail that was kept, or has only these errors."""
        has_these_errors = damage.unreadable and all(map(self._has_failed, damage.unreadable))
        return bool(has_these_errors) or self.has_in_tail(damage)

    def has_in_tail(self, damage: Damage) -> bool:
        return self.keeps_tail and damage.start.file_id in self.logs and damage.start >= self.mark

    def _has_failed(self, pages: Unreadable) -> bool:
        return any(
            known.file_id == pages.file_id and known.start <= pages.start and pages.end <= known.end
            for known in self.pages
        )


class UnreadParts:
    """The unread parts of one bookie's log.

    A start calls `load`, `recall`, `add`, `save` and `read_again`, writes its first commits, and
    calls `save` again.
    """

    def __init__(self, files: LogFiles) -> None:
        self._files = files
        self._parts: list[UnreadPart] = []
        self._saved: list[UnreadPart] = []
        self._obstacles: dict[tuple[Unreadable, ...], list[Unreadable]] = {}
        """By the pages of a part, the other pages at which its second pass has failed."""

    def load(self) -> None:
        try:
            self._saved = decode_parts(self._files.disk.read(UNREAD_NAME))
        except FileNotFoundError:
            pass
        except (OSError, InvalidFrame, NotSupported) as error:
            _log.error(
                "cannot use %s, so earlier read errors count as lasting: %s", UNREAD_NAME, error
            )
        self._parts = [*self._saved]

    async def save(self) -> None:
        if self._parts != self._saved:
            if self._parts:
                await self._files.disk.replace(UNREAD_NAME, encode_parts(self._parts))
            else:
                await self._files.disk.unlink(UNREAD_NAME)
            self._saved = [*self._parts]

    @property
    def pages(self) -> list[Unreadable]:
        """The pages that are still unread, and those that keep them from being replayed."""
        return sorted({pages for part in self._parts for pages in self._to_probe(part)})

    def contains(self, damage: Damage) -> bool:
        return any(part.contains(damage) for part in self._parts)

    def recall(self, state: NodeState) -> NodeState:
        """Return the state with the limbo of each part, whose record may be unwritten or unread."""
        epoch = max((part.limbo_epoch for part in self._parts), default=0)
        if epoch <= state.limbo_epoch:
            return state
        places = (LogPosition(pages.file_id, pages.start) for pages in self.pages)
        return replace(state.entered_limbo(tuple(places)), limbo_epoch=epoch)

    def add(self, outcome: ReplayOutcome, before: NodeState) -> None:
        """Note the replay's read errors. `before` is the bookie's state without their limbo."""
        if not outcome.unread:
            return
        pages = tuple(sorted({pages for damage in outcome.unread for pages in damage.unreadable}))
        first = min([outcome.mark.file_id, *(x.file_id for x in pages if not is_run(x.file_id))])
        has_other_cause = outcome.rolled_back or outcome.has_new_corruption
        has_other_cause |= before.in_limbo and not self._waits_for_parts(before.limbo_epoch)
        ends_limbo = 0 if has_other_cause else before.limbo_epoch + 1
        if before.in_limbo:
            self._replace_limbo(before.limbo_epoch, ends_limbo)
        is_short = outcome.end < outcome.reported_mark
        part = UnreadPart(
            pages=pages,
            logs=tuple(sorted(x for x in self._files.listed if x >= first and not is_run(x))),
            mark=outcome.mark,
            keeps_tail=outcome.keeps_tail,
            reported_mark=outcome.reported_mark if is_short else LOG_START,
            lost_files=tuple(outcome.lost_files),
            limbo_epoch=before.limbo_epoch + 1,
            ends_limbo=ends_limbo,
        )
        self._parts.append(part)

    async def can_read_one(self) -> bool:
        """Return whether all errors of some part have passed."""
        return any([await self._is_readable(part) for part in self._parts if self._present(part)])

    async def read_again(self, index: Index, outcome: ReplayOutcome, state: NodeState) -> NodeState:
        """Replay the parts whose errors have passed, and return the bookie's state after that.

        What must be copied, cut or deleted is added to `outcome`, that of this start's replay.
        """
        for number in reversed(range(len(self._parts))):
            part = self._parts[number]
            if not self._present(part):
                del self._parts[number]
                self._replace_limbo(part.ends_limbo, 0)
            elif await self._is_readable(part):
                second = _SecondPass(self._files, index, part, self._saved, outcome.mark)
                if (replayed := await second.run()).unread:
                    self._obstacles[part.pages] = [x for y in replayed.unread for x in y.unreadable]
                    continue
                index.flush()  # no later replay would find these records
                del self._parts[number]
                state = self._after_reading(state, part, replayed, second.found_everything())
                self._files.listed -= set(replayed.leftovers)
                outcome.carried[:0] = replayed.carried
                outcome.cuts += replayed.cuts
                outcome.leftovers += replayed.leftovers
                # After the carried records, because a crash may keep only the first ones.
                outcome.carried.append(LogRecord.control(RecordKind.NODE_STATE, state.encode()))
        return state

    def _after_reading(
        self, state: NodeState, part: UnreadPart, outcome: ReplayOutcome, is_whole: bool
    ) -> NodeState:
        files = {pages.file_id for pages in part.pages} - {pages.file_id for pages in self.pages}
        damage = tuple(place for place in state.known_damage if place.file_id not in files)
        version = max(state.version, outcome.node_state.version) + 1
        state = replace(state, known_damage=damage, version=version)
        _log.warning("a part of the log can be read again, and its entries are served")
        epoch = state.limbo_epoch
        if not is_whole:
            self._replace_limbo(part.ends_limbo, 0)
        elif state.in_limbo and part.ends_limbo == epoch and not self._waits_for_parts(epoch):
            _log.warning("the log is whole, so this bookie's limbo has ended")
            return replace(state.accepted(), limbo_epoch=max(epoch, outcome.node_state.limbo_epoch))
        return state

    def _waits_for_parts(self, limbo_epoch: int) -> bool:
        return any(part.ends_limbo == limbo_epoch for part in self._parts)

    def _replace_limbo(self, limbo_epoch: int, new_epoch: int) -> None:
        for number, part in enumerate(self._parts):
            if limbo_epoch and part.ends_limbo == limbo_epoch:
                self._parts[number] = replace(part, ends_limbo=new_epoch)

    def _present(self, part: UnreadPart) -> list[Unreadable]:
        return [pages for pages in part.pages if pages.file_id in self._files]

    def _to_probe(self, part: UnreadPart) -> list[Unreadable]:
        others = self._obstacles.get(part.pages, [])
        return [pages for pages in (*part.pages, *others) if pages.file_id in self._files.listed]

    async def _is_readable(self, part: UnreadPart) -> bool:
        for file_id, start, end, _ in self._to_probe(part):
            if not await self._files.can_read(file_id, start, end):
                return False
        return True


class _SecondPass(LogPass):
    """The pass over a part that has become readable. The index's newer content stays.

    It reads whole files, because an index that was rebuilt meanwhile lacks all that the pages hid.
    """

    def __init__(
        self,
        files: LogFiles,
        index: Index,
        part: UnreadPart,
        parts: Sequence[UnreadPart],
        mark: LogPosition,
    ) -> None:
        # `mark` is that of this start's replay, which has seen the part too after a crash.
        mark = max(mark, part.mark) if mark.file_id in part.logs else part.mark
        super().__init__(files, index, ReplayOutcome(mark=mark, reported_mark=part.reported_mark))
        self._part = part
        self._earlier = [other for other in parts if other.limbo_epoch < part.limbo_epoch]

    async def run(self) -> ReplayOutcome:
        outcome, listed = self._outcome, self._files.listed
        logs = [file_id for file_id in self._part.logs if file_id in listed]
        await self._scan(logs)
        self._end_of_logs(logs)
        for file_id in sorted({pages.file_id for pages in self._part.pages} & listed):
            if is_run(file_id):
                await self._index_run(file_id)
        self._write()
        carried, outcome.carried = outcome.carried, []
        for record in carried:
            if record.kind == RecordKind.NODE_STATE:
                self._apply_node_state(NodeState.decode(record.body))
            elif record.kind != RecordKind.ADD or not self._is_deleted(record.ledger_id):
                outcome.carried.append(record)
        return outcome

    def found_everything(self) -> bool:
        """Return whether the first replay would have found no loss, but for the errors."""
        outcome, part, files = self._outcome, self._part, self._files
        if part.lost_files:
            has_newest_list = self._listed is not None and files.listed.issuperset(part.logs)
            if not has_newest_list or set(part.lost_files) & set(self._listed or ()):
                return False
        state = outcome.node_state
        has_hidden_limbo = state.in_limbo and state.limbo_epoch >= part.limbo_epoch
        # A file that is there but no longer listed was read by another pass of this start.
        has_all_files = all(pages.file_id in files for pages in part.pages)
        return has_all_files and not (outcome.limbo or has_hidden_limbo)

    @override
    def _note(self, damage: Damage, *, was_synced: bool) -> None:
        """Leave the torn end of an earlier part's tail to the pass over that part."""
        if damage.unreadable or not any(other.has_in_tail(damage) for other in self._earlier):
            super()._note(damage, was_synced=was_synced)

    @override
    def _entries_to_index(self, record: FoundRecord) -> Sequence[int]:
        return self._not_indexed(record)


@dataclass(frozen=True, slots=True)
class _StoredParts:
    parts: list[UnreadPart]


_PARTS: Final = RecordCodec("unread parts", _StoredParts)


def encode_parts(parts: Sequence[UnreadPart]) -> bytes:
    return with_checksum(_PARTS.encode(_StoredParts([*parts])))


def decode_parts(content: bytes) -> list[UnreadPart]:
    """Decode the file of unread parts. Raises InvalidFrame, and NotSupported for a newer format."""
    return _PARTS.decode(verified(content)).parts
