"""Tells a batch that is sent again from a new one that repeats a stored sequence id.

Pulsar's clients do not say reliably whether a producer is new or has reconnected, and a new one may
number its messages from the start. A batch that is sent again has the original's publish time and
payload, so those decide.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

from broker.topic.log.topic_log import TopicLog
from broker.topic.on_done import OnDone, done
from broker.topic.publishing.producer import Producer
from broker.topic.publishing.unordered_ids import Content
from broker.topic.schedule.schedule import Schedule
from broker.topic.state.deduplication import Deduplication
from broker.topic.state.schedule_positions import SchedulePositions
from broker.topic.state.state_records import SourcesForgotten, StateRecord, StoredBatch
from ledger.offload.waiting import limited_wait
from magnetar.entry import EntryView, Flag, SchedulePlace, parse_header, parse_prefix, pulsar
from magnetar.entry.foreign import foreign_part
from magnetar.errors import MagnetarError
from magnetar.runtime.network import Buffer


def content_of(batch: Buffer) -> Content:
    """Return what identifies a batch of a Pulsar producer. Raises InvalidFrame."""
    header = parse_header(batch)
    if header.flags & Flag.FOREIGN:
        payload = bytes(pulsar.split(foreign_part(batch, header)[1])[1])
    else:  # a deduplicated batch with columns has one message
        payload = EntryView(batch).payload(0)
    return Content(header.publish_time_ms, payload)


class RenumberingState(Protocol):
    sources: Deduplication
    schedule: SchedulePositions

    def write(self, record: StateRecord, on_done: OnDone) -> None: ...

    def checkpoint(self, on_done: OnDone) -> None: ...


class Renumbering:
    def __init__(self, log: TopicLog, schedule: Schedule, state: RenumberingState) -> None:
        self._log = log
        self._schedule = schedule
        self._state = state

    async def restart_unless_resent(
        self,
        session: Producer,
        sequence_id: int,
        is_resent: Callable[[Content], bool],
        *,
        delayed: bool,
    ) -> bool:
        """Forget a producer's sequence ids, unless `is_resent` accepts the batch with this id.

        Return whether they were forgotten. That includes the case that the stored batch cannot be
        read, because a duplicate is better than a loss. No numbered batch may be in flight.
        """
        for stored in session.source_for(delayed=delayed).overlapping(sequence_id, sequence_id):
            with suppress(MagnetarError), limited_wait():
                if (found := await self._read(stored, delayed)) is not None and is_resent(found):
                    return False
        if session.closed:
            return False
        name = session.producer_name
        self._state.sources.restart(name)
        self._state.schedule.sources.restart(name)
        self._state.write(SourcesForgotten((name,)), lambda _error: None)
        await done(self._state.checkpoint)  # or a recovery would replay the earlier ids
        return True

    async def _read(self, stored: StoredBatch, delayed: bool) -> Content | None:
        if not delayed:
            entry = await self._log.entry_at(stored.ledger_id, stored.entry_id)
            return content_of(parse_prefix(entry.body)[1])
        _, due = await self._schedule.find(SchedulePlace(stored.ledger_id, stored.entry_id, 0))
        if due is None:
            return None
        view, index = due.view, due.batch_index
        return Content(view.origin(index).publish_time_ms, view.payload(index))
