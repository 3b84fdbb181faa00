"""Asks a peer what became of the delayed messages that wait here.

The peer may know of changes that a restore has lost (G15), or that a lost cluster sent only to the
peer (G9).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from broker.topic.replication.replica import Replica
from broker.topic.replication.suppliers import Suppliers
from broker.topic.schedule.core import NOTHING, State
from broker.topic.schedule.runs.due import Due
from broker.topic.state.origin_map import key_of, place_of
from broker.topic.state.replication_records import ScheduleCompared
from broker.topic.state.replication_state import Copied
from magnetar.concurrency.together import all_done
from magnetar.entry import Origin, ScheduleMark, SchedulePlace
from magnetar.errors import InvalidFrame
from magnetar.runtime.clock import yield_to_loop
from magnetar.wire import broker_pb2 as pb

PAGE_MESSAGES: Final = 500

Ask = Callable[[Sequence[pb.Span]], Awaitable[Sequence[pb.DelayedState]]]

_log = logging.getLogger(__name__)


class _WaitingMessage(NamedTuple):
    mark: ScheduleMark
    place: SchedulePlace
    deliver_at_ms: int


class _Page(NamedTuple):
    states: dict[_WaitingMessage, pb.DelayedState]
    end: ScheduleMark
    is_last: bool


class ScheduleComparison:
    """The comparisons with one peer.

    After a restore, no delayed message is delivered until the comparison ends or times out.
    """

    def __init__(self, replica: Replica, peer: str, suppliers: Suppliers) -> None:
        self._suppliers = suppliers
        self.departed: list[str] = []
        """The clusters for whose changes the peer is being asked."""
        self._replica = replica
        self._peer = peer
        self._schedule = replica.topic.schedule
        self._restored_below = replica.log.gaps.restored_below
        self._first_new_sequence = self._schedule.core.next_sequence
        self._compared = NOTHING
        self._timer: asyncio.TimerHandle | None = None
        state = replica.state
        self.is_pending = bool(
            replica.is_listed
            and self._schedule.count
            and state.schedule.runs
            and place_of(state.schedule.first).ledger_id < self._restored_below
            and state.schedules_compared.get(peer) != self._restored_below
        )
        if self.is_pending:
            self._schedule.pause_firing()
            self._start_timer()

    def _start_timer(self) -> None:
        timeout_s = self._replica.limits.timeout_s
        self._timer = asyncio.get_running_loop().call_later(timeout_s, self._time_out)

    def _time_out(self) -> None:
        _log.warning(
            "%s: restored delayed messages are delivered without the cancellations and moves that"
            " %s may know, because it does not respond (setting replication.timeout_s)",
            self._replica.topic.name,
            self._peer,
        )
        self.release()

    def release(self) -> None:
        """Let the schedule deliver its due messages."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._schedule.resume_firing()

    async def run(self, ask: Ask) -> None:
        """Continue the comparison on a new link, and then wait until the task is cancelled."""
        if self.is_pending:
            await self._compare(ask)
        self.is_pending = False
        self.release()
        await self._compare_after_departures(ask)
        await asyncio.Event().wait()

    async def _compare(self, ask: Ask) -> None:
        while page := await self._next_page(ask, self._compared, self._restored_below):
            if page.states:
                await self._apply(page.states, self._first_new_sequence)
                if self._timer is not None:
                    self._timer.cancel()
                    self._start_timer()
            self._compared = page.end
            if page.is_last:
                break
        await self._replica.record_durably(ScheduleCompared(self._peer, self._restored_below))

    async def _compare_after_departures(self, ask: Ask) -> None:
        """Compare once for each cluster that has stopped sending, and again if it was back."""
        replica = self._replica
        records = {
            cluster: ScheduleCompared(f"{self._peer}/{cluster}", time_ms)
            for cluster, time_ms in sorted(replica.state.complete_until_ms.items())
            if cluster not in self._suppliers
            and replica.state.schedules_compared.get(f"{self._peer}/{cluster}") != time_ms
        }
        if not (records and replica.is_listed and self._schedule.count):
            return
        self.departed = [*records]
        try:
            await self._take_outcomes(ask)
        finally:
            self.departed = []
        for record in records.values():
            await replica.record_durably(record)

    async def _take_outcomes(self, ask: Ask) -> None:
        """Cancel what the peer has cancelled, and deliver what is due there.

        Of two times in the future, neither cluster can tell the newer, so each keeps its own.
        """
        after, below_ledger = NOTHING, self._replica.end.record.ledger_id + 1
        while page := await self._next_page(ask, after, below_ledger):
            now_ms = self._replica.clock.wall_ms()
            ended = {
                message: state
                for message, state in page.states.items()
                if state.is_cancelled or state.deliver_at_ms <= now_ms < message.deliver_at_ms
            }
            await self._apply(ended, self._schedule.core.next_sequence)
            after = page.end
            if page.is_last:
                break

    async def _next_page(self, ask: Ask, after: ScheduleMark, below_ledger: int) -> _Page | None:
        """Ask about the next waiting messages, as far as they are in ledgers below the given id."""
        replica = self._replica
        await yield_to_loop()
        page = await self._schedule.waiting(after, PAGE_MESSAGES, _waiting)
        if not page:
            return None
        spans = {
            message: replica.span_of(run)
            for _, message in page
            if message.place.ledger_id < below_ledger
            and (run := replica.state.schedule.at(key_of(message.place)))
        }
        states = await ask([*spans.values()]) if spans else ()
        if len(states) != len(spans):
            raise InvalidFrame(
                f"the peer described {len(states)} delayed messages instead of {len(spans)}"
            )
        return _Page(dict(zip(spans, states, strict=True)), page[-1][0], len(page) < PAGE_MESSAGES)

    async def _apply(self, states: dict[_WaitingMessage, pb.DelayedState], first_new: int) -> None:
        """Take the peer's states. A message that was moved since `first_new` keeps its time."""
        cancelled = [message.place for message, state in states.items() if state.is_cancelled]
        await self._schedule.cancel(cancelled)
        await all_done(
            self._move(message, state)
            for message, state in states.items()
            if message.mark.sequence < first_new
        )

    async def _move(self, message: _WaitingMessage, state: pb.DelayedState) -> None:
        time_ms = state.deliver_at_ms
        if state.is_delivered:
            time_ms = min(message.deliver_at_ms, self._replica.clock.wall_ms())
        if time_ms > 0 and time_ms != message.deliver_at_ms:
            # No route carries this origin, so the move cannot undo a later one at a peer.
            local = Copied(Origin(self._replica.state.values_ledger.origin, 0, 0), 0)
            await self._schedule.move(message.place, time_ms, local, only_from=message.mark)


def _waiting(mark: ScheduleMark, due: Due) -> _WaitingMessage:
    return _WaitingMessage(mark, due.name, due.view.deliver_at_ms(due.batch_index))


async def delayed_state(replica: Replica, span: pb.Span) -> pb.DelayedState:
    """Return what this cluster knows of a delayed message. Its absence proves nothing."""
    state = replica.state
    ledger = replica.ledger_of(span)
    if state.cancelled.has(ledger, span.number):
        return pb.DelayedState(is_cancelled=True)
    if any(state.log.find(ledger, span.number, 1)):
        return pb.DelayedState(is_delivered=True)
    if (run := next(state.schedule.find(ledger, span.number, 1), None)) is None:
        return pb.DelayedState()
    known, due = await replica.topic.schedule.find(place_of(run.first))
    if due is not None:
        return pb.DelayedState(deliver_at_ms=due.view.deliver_at_ms(due.batch_index))
    return pb.DelayedState(
        is_cancelled=known is not None and known.state is State.CANCELLED,
        is_delivered=known is not None and known.state is State.TAKEN,
    )
