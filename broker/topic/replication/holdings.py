"""The summary of stored messages that a receiving cluster sends on each new link (G9).

The sending cluster uses the summary to find out which messages to resend.
"""

from collections.abc import Collection
from typing import Final

from broker.topic.replication.replica import Replica
from broker.topic.replication.withdrawn_ids import lacking_runs
from broker.topic.state.origin_map import HERE, OriginLedger, OriginRun, cluster_of
from broker.topic.state.replication_state import Watermarks
from broker.topic.state.transaction_state import Ranges
from magnetar.wire import broker_pb2 as pb

MAX_LEDGERS: Final = 10_000
"""The maximum number of log ledgers, and separately of schedule ledgers, that a summary lists.

For older ledgers, the summary only gives the highest message id from each origin.
"""


def describe(replica: Replica, deleted_created_ms: int) -> pb.Holdings:
    """Summarize which messages the topic has or once had, so that a peer can resend missing ones.

    The summary gives the last message received from each ledger of the publishing cluster. That is
    enough, because a ledger's messages are replicated in order. The exceptions, which only a
    restore causes, are listed separately.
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
        ledgers=[replica.span_of(OriginRun(0, end, ledger, 0)) for ledger, end in ends.items()],
        forgotten=[replica.span_of(OriginRun(0, end, ledger, 0)) for ledger, end in forgotten],
        deleted_created_ms=deleted_created_ms,
        lacking=map(replica.span_of, _bounded([*lacking_runs(replica)])),
    )


def describe_skipped(replica: Replica, linked: Collection[str]) -> list[pb.Span]:
    """List what the topic lacks before the last messages of clusters that have no link to it.

    Two peers may relay such a cluster's messages, and each has only those that named it.
    """
    state = replica.state
    if len(replica.topic.policies.clusters) < 3:
        return []
    sending = {HERE, *linked}
    skipped = [
        run
        for origins in (state.log, state.schedule)
        for ledger, _ in origins.ledger_ends()
        if cluster_of(ledger.origin) not in sending
        and ledger.scheduled == (origins is state.schedule)
        for run in origins.skipped(ledger)
    ]
    return [*map(replica.span_of, _bounded(skipped))]


def _bounded(runs: list[OriginRun]) -> list[OriginRun]:
    """Join the runs of each ledger if there are too many. The peer then resends more."""
    if len(runs) <= MAX_LEDGERS:
        return runs
    joined: dict[OriginLedger, OriginRun] = {}
    for run in sorted(runs, key=lambda run: run.number):
        first = joined.get(run.ledger, run)
        joined[run.ledger] = first._replace(length=run.number + run.length - first.number)
    return [*joined.values()]


class Holdings:
    """A peer's summary of its messages, decoded by the sender."""

    def __init__(
        self, replica: Replica, holdings: pb.Holdings, *, with_skipped: bool = False
    ) -> None:
        self._ends = {replica.ledger_of(span): span.length for span in holdings.ledgers}
        self._forgotten = Watermarks(
            (replica.ledger_of(span), span.length) for span in holdings.forgotten
        )
        self._lacking: dict[OriginLedger, Ranges] = {}
        for span in (*holdings.lacking, *(holdings.skipped if with_skipped else ())):
            numbers = self._lacking.setdefault(replica.ledger_of(span), Ranges())
            numbers.add(span.number, span.number + span.length)

    def lacking(self, run: OriginRun) -> list[OriginRun]:
        """Return the parts of the range `run` that the peer lacks."""
        held = max(
            self._ends.get(run.ledger, 0) - run.number,
            self._forgotten.passed(run.ledger, run.number, run.length),
        )
        parts = [run.within(run.first + held, run.end)]
        if numbers := self._lacking.get(run.ledger):
            shift = run.first - run.number
            inside = numbers.between(run.number, run.number + min(held, run.length))
            parts += [run.within(first + shift, end + shift) for first, end in inside]
        return [part for part in parts if part.length > 0]

    def has_holes(self, ledger: OriginLedger) -> bool:
        return ledger in self._lacking

    def reaches(self, ledger: OriginLedger, end: int) -> bool:
        return not self.lacking(OriginRun(0, 1, ledger, end - 1))

    def is_ahead_of(self, own: Collection[OriginLedger]) -> bool:
        """Return whether the peer has seen a higher ledger id than one that this cluster now uses.

        `own` lists this cluster's ledgers of the topic. The peer's highest id counts only if it is
        not in `own`, as happens after this cluster is restored from a backup. Ledgers of the log
        and of the schedule are compared separately.
        """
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
        """Return the newest ledger that the peer has received from one origin topic.

        Only ledgers with the same origin and kind (log or schedule) as `like` are considered. The
        result is `[(ledger, number after its last message)]`, or an empty list if there is no such
        ledger.
        """
        return [
            (ledger, end)
            for ledger, end in self.watermarks
            if (ledger.origin, ledger.scheduled) == (like.origin, like.scheduled)
        ]
