"""Checks that of the delayed messages with one schedule key, only the newest waits (N1, N3).

The order of two messages is known only from what their producers have seen.
"""

from collections import defaultdict
from collections.abc import Container, Iterator
from dataclasses import dataclass
from math import inf

from broker.topic.schedule.keys.requests import Keyed
from magnetar.entry import SchedulePlace

Name = tuple[str, int]
"""A message's producer and number."""


@dataclass(slots=True)
class _Named:
    name: Name
    key: str
    sent_s: float
    confirmed_s: float = inf
    place: SchedulePlace | None = None

    def is_before(self, other: _Named) -> bool:
        if self.name[0] == other.name[0]:
            return self.name < other.name
        if self.place and other.place:
            return self.place < other.place
        return self.confirmed_s < other.sent_s


class KeyWatch:
    def __init__(self) -> None:
        self.by_key: defaultdict[str, list[_Named]] = defaultdict(list)
        self._named: dict[Name, _Named] = {}

    def sent(self, name: Name, key: str, now_s: float) -> None:
        self._named[name] = _Named(name, key, now_s)
        self.by_key[key].append(self._named[name])

    def stored(self, name: Name, place: SchedulePlace | None, now_s: float) -> None:
        if message := self._named.get(name):
            message.place, message.confirmed_s = place, now_s

    def key_of(self, name: Name) -> str | None:
        return self._named[name].key if name in self._named else None

    def is_newest(self, name: Name) -> bool:
        return name in self._named and not self.may_be_replaced(name)

    def may_be_replaced(self, name: Name, by: Container[Name] | None = None) -> bool:
        """Return whether any message, or any of `by`, may have followed with the same key."""
        message = self._named.get(name)
        return message is not None and any(
            other is not message and not other.is_before(message)
            for other in self.by_key[message.key]
            if by is None or other.name in by
        )

    def replaced_s(self, name: Name, by: Container[Name] | None = None) -> float:
        """Return when a later message with the same key was first confirmed, or infinity."""
        if (message := self._named.get(name)) is None:
            return inf
        later = (one for one in self.by_key[message.key] if message.is_before(one))
        return min((one.confirmed_s for one in later if by is None or one.name in by), default=inf)

    def outdated(self, found: dict[str, Keyed | None], requested_s: float) -> Iterator[Name]:
        """Yield the messages that were found by their keys, although they had been replaced."""
        for key, keyed in found.items():
            for one in self.by_key[key]:
                if keyed and one.place == keyed.place and self.replaced_s(one.name) < requested_s:
                    yield one.name
