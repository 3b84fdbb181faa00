"""The part of a topic's record that describes its compacted messages."""

from dataclasses import dataclass
from typing import Annotated, Final

from magnetar.ids import LedgerId
from metadata.declarations import Checked, MinusOneIfNone, Sparse


@dataclass(frozen=True, slots=True)
class CompactedRun:
    """A closed ledger with the messages that compaction kept of the ordinals below `horizon`."""

    ledger_id: LedgerId
    blocks: int
    size_bytes: int
    messages: int
    """The number of messages that a reader gets who starts at the beginning."""
    start: int
    """The first ordinal that compaction has read."""
    horizon: int
    last_entry: Annotated[tuple[int, ...], Checked(lambda position: len(position) == 2)]
    """The ledger id and entry id of the log entry that ends at `horizon`."""
    last_value: Annotated[tuple[int, ...], Checked(lambda position: len(position) in (0, 3))]
    """The ledger id, entry id and batch index of the last of `messages`, or () if there is none."""
    compacted_ms: int


@dataclass(frozen=True, slots=True)
class OwedRuns:
    """The copies of the messages that clients are still owed after their retention (T10).

    They have the format of a compacted run, but do not make their topic a compacted one.
    """

    runs: tuple[CompactedRun, ...] = ()
    """Oldest first."""
    start: int = 0
    """The ordinal below which the runs' messages count as deleted."""
    below: int = 0
    """The ordinal below which the runs have all owed messages."""
    unfinished: MinusOneIfNone[LedgerId] = None

    @property
    def ledgers(self) -> tuple[LedgerId, ...]:
        finished = tuple(run.ledger_id for run in self.runs)
        return finished if self.unfinished is None else (*finished, self.unfinished)


NOTHING_OWED: Final = OwedRuns()


@dataclass(frozen=True, slots=True)
class Compaction:
    """A topic's compacted run, and the work on the next one."""

    run: Sparse[CompactedRun | None] = None
    target: int = 0
    """The ordinal up to which the topic's owner must still compact, or 0."""
    unfinished: Sparse[MinusOneIfNone[LedgerId]] = None
    """The ledger of a run that is being written. The next attempt deletes it."""
    erased_below: Sparse[int] = 0
    """Below this ordinal, no reader of the log gets a message that the run lacks (C6)."""
    owed: Sparse[OwedRuns] = NOTHING_OWED

    @property
    def ledgers(self) -> tuple[LedgerId, ...]:
        finished = () if self.run is None else (self.run.ledger_id,)
        unfinished = () if self.unfinished is None else (self.unfinished,)
        return (*finished, *unfinished, *self.owed.ledgers)


NOT_COMPACTED: Final = Compaction()
