"""The summary of a topic's messages that a receiver sends on each new link (G9)."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from broker.replication.replica import Replica
from broker.state.origin_map import OriginLedger, Run
from broker.state.replication_state import Watermarks
from magnetar.wire import broker_pb2 as pb

MAX_LEDGERS: Final = 10_000
"""The maximum number of ledgers listed for the log, and for the schedule.

Older ledgers are reported as forgotten.
"""


def describe(replica: Replica, deleted_created_ms: int) -> pb.Holdings:
    """Summarize which messages the topic has or had.

    Copies from one origin ledger arrive in order, so the end of each ledger is enough.
    """
    state = replica.state
    forgotten, ends = Watermarks(state.forgotten), dict[OriginLedger, int]()
    for origins in (state.log, state.schedule):
        found = [*origins.ledger_ends()]
        for ledger, end in found[:-MAX_LEDGERS]:
            forgotten.advance(ledger, end)
        for ledger, end in found[-MAX_LEDGERS:]:
            ends[ledger] = max(ends.get(ledger, 0), end)
    return pb.Holdings(
        ledgers=[replica.span_of(Run(0, end, ledger, 0)) for ledger, end in ends.items()],
        forgotten=[replica.span_of(Run(0, end, ledger, 0)) for ledger, end in forgotten],
        deleted_created_ms=deleted_created_ms,
    )


class Holdings:
    """A peer's summary of its messages, decoded by the sender."""

    def __init__(self, replica: Replica, holdings: pb.Holdings) -> None:
        self._ends = {replica.ledger_of(span): span.length for span in holdings.ledgers}
        self._forgotten = Watermarks(
            (replica.ledger_of(span), span.length) for span in holdings.forgotten
        )

    def lacking(self, run: Run) -> Run:
        """Return the part of a run that the peer lacks, with length <= 0 if it lacks nothing."""
        held = max(
            self._ends.get(run.ledger, 0) - run.number,
            self._forgotten.passed(run.ledger, run.number, run.length),
        )
        return run.within(run.first + held, run.end)

    def reaches(self, ledger: OriginLedger, end: int) -> bool:
        return self.lacking(Run(0, 1, ledger, end - 1)).length <= 0

    def is_ahead_of(self, own: Collection[OriginLedger]) -> bool:
        """Return whether the peer's watermark is in a ledger that the sender does not have, and is
        above one of the sender's `own` ledgers."""
        return any(
            ledger not in own
            and any(
                one < ledger and (one.origin, one.scheduled) == (ledger.origin, ledger.scheduled)
                for one in own
            )
            for ledger, _ in self.watermarks
        )

    @property
    def watermarks(self) -> Watermarks:
        return Watermarks([*self._ends.items(), *self._forgotten])

    def newest(self, like: OriginLedger) -> list[tuple[OriginLedger, int]]:
        """Return the peer's watermark for this ledger's origin, if it has one."""
        return [
            (ledger, end)
            for ledger, end in self.watermarks
            if (ledger.origin, ledger.scheduled) == (like.origin, like.scheduled)
        ]
