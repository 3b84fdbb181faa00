"""The part of a topic's record that describes its compacted messages."""

from dataclasses import dataclass
from typing import Any, Final

from magnetar.errors import InvalidFrame
from magnetar.ids import LedgerId
from metadata.records import Json, RecordReader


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
    last_entry: tuple[int, ...]
    """The ledger id and entry id of the log entry that ends at `horizon`."""
    last_value: tuple[int, ...]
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
    unfinished: LedgerId | None = None

    @property
    def ledgers(self) -> tuple[LedgerId, ...]:
        finished = tuple(one.ledger_id for one in self.runs)
        return finished if self.unfinished is None else (*finished, self.unfinished)


NOTHING_OWED: Final = OwedRuns()


@dataclass(frozen=True, slots=True)
class Compaction:
    """A topic's compacted run, and the work on the next one."""

    run: CompactedRun | None = None
    target: int = 0
    """The ordinal up to which the topic's owner must still compact, or 0."""
    unfinished: LedgerId | None = None
    """The ledger of a run that is being written. The next attempt deletes it."""
    erased_below: int = 0
    """Below this ordinal, no reader of the log gets a message that the run lacks (C6)."""
    owed: OwedRuns = NOTHING_OWED

    @property
    def ledgers(self) -> tuple[LedgerId, ...]:
        finished = () if self.run is None else (self.run.ledger_id,)
        unfinished = () if self.unfinished is None else (self.unfinished,)
        return (*finished, *unfinished, *self.owed.ledgers)


NOT_COMPACTED: Final = Compaction()


def encode_compaction(compaction: Compaction) -> Json:
    fields: dict[str, Json] = {"target": compaction.target}
    if compaction.unfinished is not None:
        fields["unfinished"] = compaction.unfinished
    if compaction.erased_below:
        fields["erased_below"] = compaction.erased_below
    if (run := compaction.run) is not None:
        fields["run"] = _encode_run(run)
    if (owed := compaction.owed) != NOTHING_OWED:
        fields["owed"] = {
            "runs": [_encode_run(one) for one in owed.runs],
            "start": owed.start,
            "below": owed.below,
            "unfinished": -1 if owed.unfinished is None else owed.unfinished,
        }
    return fields


def _encode_run(run: CompactedRun) -> Json:
    return {
        "ledger_id": run.ledger_id,
        "blocks": run.blocks,
        "size_bytes": run.size_bytes,
        "messages": run.messages,
        "start": run.start,
        "horizon": run.horizon,
        "last_entry": [*run.last_entry],
        "last_value": [*run.last_value],
        "compacted_ms": run.compacted_ms,
    }


def decode_compaction(part: Any) -> Compaction:
    """Decode the result of `encode_compaction`, or None. Raises InvalidFrame."""
    if part is None:
        return NOT_COMPACTED
    reader = RecordReader.nested("compaction", part)
    run, unfinished = reader.take("run"), reader.number("unfinished", -1)
    return Compaction(
        None if run is None else _decode_run(RecordReader.nested("compacted run", run)),
        reader.number("target"),
        None if unfinished < 0 else LedgerId(unfinished),
        reader.number("erased_below", 0),
        _decode_owed(reader.take("owed")),
    )


def _decode_owed(part: Any) -> OwedRuns:
    if part is None:
        return NOTHING_OWED
    reader = RecordReader.nested("owed runs", part)
    runs = tuple(_decode_run(RecordReader.nested("owed run", one)) for one in reader.items("runs"))
    unfinished = reader.number("unfinished")
    return OwedRuns(
        runs,
        reader.number("start"),
        reader.number("below"),
        None if unfinished < 0 else LedgerId(unfinished),
    )


def _decode_run(reader: RecordReader) -> CompactedRun:
    run = CompactedRun(
        ledger_id=LedgerId(reader.number("ledger_id")),
        blocks=reader.number("blocks"),
        size_bytes=reader.number("size_bytes"),
        messages=reader.number("messages"),
        start=reader.number("start"),
        horizon=reader.number("horizon"),
        last_entry=reader.numbers("last_entry"),
        last_value=reader.numbers("last_value"),
        compacted_ms=reader.number("compacted_ms"),
    )
    if len(run.last_entry) != 2 or len(run.last_value) not in (0, 3):
        raise InvalidFrame("invalid topic record: a position in its compacted run is malformed")
    return run
