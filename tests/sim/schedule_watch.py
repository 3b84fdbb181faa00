"""Checks the requests to a topic's schedule against the topic's log (I19).

A message's place in the firing order comes from the schedule's records, as a broker sends them to
the bookies. The broker's clock is noted whenever it sends an entry. Only entries that are found in
the log are checked.
"""

from collections import Counter
from collections.abc import Container, Iterable
from dataclasses import dataclass, field

from broker.topic.schedule.interface import ScheduleResult
from broker.topic.schedule.keys.requests import Keyed
from broker.topic.schedule.records import BatchScheduled, Cancelled, Target, decode_schedule_record
from ledger.wire import AddRequest
from magnetar.entry import EntryView, ScheduleMark, SchedulePlace, parse_prefix
from metadata.topics import TopicRecord
from tests.sim.history import Place
from tests.sim.schedule_keys import KeyWatch, Name

MAX_VIOLATIONS = 20
NEVER = None
"""The due time of a cancelled message."""
BEHIND_A_RUN = "scheduled message changed that is in a run"


@dataclass(slots=True)
class Delayed:
    """The clients' view of one delayed message."""

    name: Name
    due_ms: set[int | None]
    """The possible due times. There are several only while a response is missing."""
    place: SchedulePlace | None = None
    """The message's id in the schedule, from its receipt."""
    changed_s: float = 0.0
    """The time since which the due time or the cancellation is certain."""
    changing: bool = False
    uncertain: bool = False
    """Whether a request got no response. It may still take effect, so no other one is sent."""
    delivered_s: float | None = None
    unknown_s: float | None = None
    """The time at which the owner reported the message as unknown."""


@dataclass(frozen=True, slots=True)
class Fired:
    """A log entry that the schedule fired, with the name and schedule id of each message."""

    mark: ScheduleMark
    messages: list[tuple[Name, SchedulePlace | None]]


@dataclass(frozen=True, slots=True)
class Change:
    """An operator's request to move messages to `due_ms`, or to cancel them."""

    names: tuple[Name, ...]
    due_ms: int | None


@dataclass(slots=True)
class ScheduleWatch:
    """Checks one schedule across all owners of its topic."""

    counts: Counter[str]
    messages: dict[Name, Delayed] = field(default_factory=dict)
    violations: list[str] = field(default_factory=list)
    keys: KeyWatch = field(default_factory=KeyWatch)
    _marks: dict[SchedulePlace, list[tuple[int, ScheduleMark]]] = field(default_factory=dict)
    """For each schedule id, the requested due times and their marks in the firing order."""
    _sent: dict[Place, tuple[float, int]] = field(default_factory=dict)
    """For each entry, when it was first sent and the highest time on the sender's clock by then."""
    _found: dict[Place, Fired | list[Name]] = field(default_factory=dict)
    """The entries that were read from the log, whether fired or published directly."""

    # --- events at the clients

    def sent(self, name: Name, due_ms: int) -> None:
        self.messages[name] = Delayed(name, {due_ms})

    def stored(self, name: Name, place: SchedulePlace | None, now_s: float) -> None:
        """Record the receipt of a delayed message."""
        message = self.messages[name]
        message.place, message.changed_s = place, now_s
        self.keys.stored(name, place, now_s)

    def requested(self, change: Change) -> None:
        """Record a request, which may take effect from now on."""
        for name in change.names:
            message = self.messages[name]
            message.changing = True
            message.due_ms.add(change.due_ms)

    def response_lost(self, change: Change) -> None:
        for name in change.names:
            self.messages[name].uncertain = True

    def responded(
        self, change: Change, results: Iterable[ScheduleResult], now_s: float, by_owner: bool
    ) -> None:
        """Check and record a response. Only the current owner's UNKNOWN is trusted."""
        for name, result in zip(change.names, results, strict=True):
            message = self.messages[name]
            message.changing, message.changed_s = False, now_s
            self.counts[f"schedule result {result.value}"] += 1
            match result:
                case ScheduleResult.CANCELLED:
                    if not self.may_be_cancelled(name):
                        self._report(f"{name} was reported as cancelled without such a request")
                    message.due_ms = {NEVER}
                case ScheduleResult.MOVED:
                    if change.due_ms is NEVER:
                        self._report(f"{name} was reported as moved after a request to cancel it")
                    message.due_ms = {change.due_ms}
                case ScheduleResult.DELIVERED:
                    if message.due_ms == {NEVER}:
                        self._report(f"{name} was cancelled but is reported as delivered")
                    message.due_ms = message.due_ms - {NEVER} or {NEVER}
                    message.delivered_s = now_s
                case ScheduleResult.UNKNOWN if by_owner:
                    message.unknown_s = now_s

    def listed(
        self,
        places: set[SchedulePlace],
        by_key: dict[str, Keyed | None],
        requested_s: float,
        clock_ms: int,
    ) -> None:
        """Check the owner's listing, and what it has found for each schedule key.

        `clock_ms` is the highest time on any broker's clock so far.
        """
        for name in self.keys.outdated(by_key, requested_s):
            self._report(f"{name} was replaced, and found by its key at {requested_s}", "N3")
        for message in self.messages.values():
            if message.place in places and self.keys.replaced_s(message.name) < requested_s:
                self._report(f"{message.name} was replaced, and listed at {requested_s}", "N1")
            if message.changing or message.changed_s >= requested_s or len(message.due_ms) > 1:
                continue
            (due_ms,) = message.due_ms
            if due_ms is NEVER and message.place in places:
                self._report(f"{message.name} was cancelled, and listed at {requested_s}")
            elif (
                due_ms is not NEVER
                and due_ms > clock_ms
                and message.place is not None
                and not self.keys.may_be_replaced(message.name)
            ):
                if message.place not in places:
                    self._report(f"{message.name} waits, and was not listed at {requested_s}")
                key = self.keys.key_of(message.name)
                if key and not (by_key[key] and by_key[key].message):
                    self._report(f"{message.name} waits, and its key has {by_key[key]}", "N3")

    def may_be_cancelled(self, name: Name, replaced_by: Container[Name] | None = None) -> bool:
        message = self.messages.get(name)
        return message is not None and (
            NEVER in message.due_ms or self.keys.may_be_replaced(name, replaced_by)
        )

    # --- entries sent to bookies

    def add_sent(
        self, record: TopicRecord, request: AddRequest, now_s: float, clock_ms: int
    ) -> None:
        """Record an entry that a broker sends. `clock_ms` is the highest time on its clock."""
        spot = Place(request.ledger_id, request.entry_id)
        if request.recovery or spot in self._sent:
            return
        if request.ledger_id in record.schedule_ledgers:
            self._sent[spot] = now_s, clock_ms
            self._recorded(record, request)
        elif any(info.ledger_id == request.ledger_id for info in record.ledgers):
            self._sent[spot] = now_s, clock_ms

    def _recorded(self, topic: TopicRecord, request: AddRequest) -> None:
        record = decode_schedule_record(request.body)
        if isinstance(record, Cancelled):
            self._changed(topic, record.targets)
            return
        view, head = EntryView(record.batch), record.header
        if not isinstance(record, BatchScheduled):
            self._changed(topic, (record.target,))
        for index in range(view.count):
            place = SchedulePlace(request.ledger_id, request.entry_id, index)
            if not isinstance(record, BatchScheduled):
                place = record.target.place
            requested_ms = view.deliver_at_ms(index)
            mark = ScheduleMark(max(requested_ms, head.floor_ms), head.first_sequence + index)
            self._marks.setdefault(place, []).append((requested_ms, mark))

    def _changed(self, topic: TopicRecord, targets: Iterable[Target]) -> None:
        for target in targets:
            if target.mark.sequence < topic.schedule_covered_sequence:
                self.counts[BEHIND_A_RUN] += 1

    # --- entries read from the log

    def read(self, place: Place, body: bytes) -> None:
        """Record an entry that was read from the log."""
        if place in self._found:
            return
        prefix, batch = parse_prefix(body)
        view = EntryView(batch)
        names = [_name(view, index) for index in range(view.count)]
        if prefix.mark is None:
            self._found[place] = names
            return
        scheduled = [view.origin(index).scheduled for index in range(view.count)]
        self._found[place] = Fired(prefix.mark, list(zip(names, scheduled, strict=True)))

    def check(self, acknowledged: Iterable[Name], delivered: set[Name]) -> list[str]:
        """Check all entries that were read from the log, and return the violations.

        `delivered` holds the messages that consumers received, also from ledgers deleted since.
        """
        where: dict[Name, Place] = {}
        before = ScheduleMark(-1, -1)
        for place, entry in sorted(self._found.items(), key=lambda found: found[0]):
            if isinstance(entry, Fired):
                before = self._check_entry(place, entry, before)
                names = [name for name, _ in entry.messages]
            else:
                names = entry
                for name in names:
                    if name in self.messages:
                        self._report(f"{name} at {place} was to be delayed, and was not")
            for name in names:
                if name in where:
                    self._report(f"{name} was delivered at {where[name]} and at {place}")
                where[name] = place
        for name in acknowledged:
            if name in self.messages:
                self._check_message(self.messages[name], where.get(name), name in delivered)
        self._check_places(acknowledged)
        return self.violations

    def _check_entry(self, place: Place, entry: Fired, before: ScheduleMark) -> ScheduleMark:
        _, clock_ms = self._sent[place]
        for name, scheduled in entry.messages:
            message = self.messages.get(name)
            if message is None or scheduled is None:
                self._report(f"{name} at {place} was never scheduled")
                continue
            if message.place not in (None, scheduled):
                self._report(f"{name}, scheduled as {message.place}, was delivered as {scheduled}")
            marks = [
                (requested_ms, mark)
                for requested_ms, mark in self._marks.get(scheduled, ())
                if before < mark <= entry.mark
            ]
            wanted = [
                (mark, requested_ms)
                for requested_ms, mark in marks
                if requested_ms in message.due_ms
            ]
            if not marks:
                self._report(f"{name} at {place} is out of order, behind {before}")
            elif not wanted:
                self._report(
                    f"{name} at {place} was delivered for {marks}, and was to be due at"
                    f" {message.due_ms}"
                )
            else:
                shown_ms = max(clock_ms, before.due_ms)  # perhaps by an earlier owner's clock
                before, requested_ms = min(wanted)
                if requested_ms > shown_ms:
                    self._report(f"{name} at {place} came at {shown_ms}, before {requested_ms}")
        return max(before, entry.mark)

    def _check_message(self, message: Delayed, place: Place | None, delivered: bool) -> None:
        name = message.name
        if not (delivered or place or self.may_be_cancelled(name)):
            self._report(f"{name}, due at {message.due_ms}, is lost")
        if place and self._sent[place][0] > (replaced_s := self.keys.replaced_s(name)):
            self._report(f"{name} was replaced at {replaced_s} but fired later", "N1")
        if message.delivered_s is not None:
            if not (delivered or place):
                self._report(f"{name} was reported as delivered but is not in the log")
            elif place and self._sent[place][0] > message.delivered_s:
                self._report(
                    f"{name} was reported as delivered at {message.delivered_s}, too early"
                )
        if message.unknown_s is not None and place and self._sent[place][0] > message.unknown_s:
            self._report(f"{name} was reported as unknown at {message.unknown_s} but fired later")

    def _check_places(self, acknowledged: Iterable[Name]) -> None:
        """Check that each producer's receipts follow the order of the schedule's records (I5)."""
        last: dict[str, tuple[SchedulePlace, int]] = {}
        for producer, number in acknowledged:
            message = self.messages.get((producer, number))
            if message is None or message.place is None:
                continue
            if (message.place, number) <= last.get(producer, (SchedulePlace(-1, -1, -1), -1)):
                self._report(f"{producer}/{number} at {message.place} after {last[producer]}")
            last[producer] = message.place, number

    def _report(self, violation: str, rule: str = "I19") -> None:
        if len(self.violations) < MAX_VIOLATIONS:
            self.violations.append(f"{rule} {violation}")


def _name(view: EntryView, index: int) -> Name:
    producer, number, _ = bytes(view.payload(index)).decode().split("/", 2)
    return producer, int(number)
