"""Finds the messages that the other system showed in a step, and Magnetar did not."""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from tests.differential.subject import Observation


@dataclass(frozen=True)
class Place:
    """An entry of `messages` in `accepted.toml`: the values whose whole `path` matches.

    Such a value is one message or a list of them. `name` finds what identifies a message in its
    JSON. With `is_count`, the value is the number of messages that wait. With `is_summary`, it only
    repeats messages of another place.
    """

    path: str
    name: str = ".*"
    is_count: bool = False
    is_summary: bool = False


@dataclass
class Shown:
    """The messages in one observation, by path."""

    messages: dict[str, dict[str, str]] = field(default_factory=dict)
    """The JSON of each message, by its name."""
    counts: dict[str, int] = field(default_factory=dict)
    total: int = 0

    @classmethod
    def of(cls, action: str, observation: Observation, places: Sequence[Place]) -> Shown:
        shown = cls()
        for path, value in _leaves(action, observation):
            place = next((one for one in places if re.fullmatch(one.path, path)), None)
            if place is None or value is None:
                continue
            if place.is_count:
                shown.counts[path] = value
                count = value
            else:
                shown.messages[path] = _by_name(value, place)
                count = len(shown.messages[path])
            shown.total += 0 if place.is_summary else count
        return shown


@dataclass(frozen=True)
class Allowance:
    """What a match of `accepted.toml` says about messages that Magnetar does not show.

    - `reorders`: as many others take their place, and they go to another client, or still wait.
    - `replaces`: as many others take their place.
    - `may_lack`: a regular expression for the whole JSON of those that may be absent. A lower count
      is matched as its number.
    """

    reorders: bool = False
    replaces: bool = False
    may_lack: str = ""

    def excuses(self, reference: Shown, magnetar: Shown, path: str) -> bool:
        """Return whether Magnetar lacks no other message at this path, or below it."""
        counts = (one for one in reference.counts if _is_within(one, path))
        places = (one for one in reference.messages if _is_within(one, path))
        return all(
            magnetar.counts.get(one, 0) >= reference.counts[one]
            or self._may_lack(str(reference.counts[one]))
            for one in counts
        ) and all(self._excuses_place(reference, magnetar, one) for one in places)

    def _excuses_place(self, reference: Shown, magnetar: Shown, path: str) -> bool:
        found = magnetar.messages.get(path, {})
        wanted = {name for name, one in reference.messages[path].items() if not self._may_lack(one)}
        if wanted <= found.keys():
            return True
        if len(found) < len(wanted):
            return False
        unseen = wanted.difference(*magnetar.messages.values())
        return self.replaces or (self.reorders and len(unseen) <= sum(magnetar.counts.values()))

    def _may_lack(self, text: str) -> bool:
        return bool(re.fullmatch(self.may_lack, text))


def _is_within(path: str, outer: str) -> bool:
    return f"{path}/".startswith(f"{outer}/")


def _leaves(path: str, value: Observation) -> Iterator[tuple[str, Observation]]:
    if isinstance(value, dict):
        for key, one in value.items():
            yield from _leaves(f"{path}/{key}", one)
    else:
        yield path, value


def _by_name(value: Observation, place: Place) -> dict[str, str]:
    named = {}
    for one in value if isinstance(value, list) else [value]:
        text = json.dumps(one, sort_keys=True)
        name = re.search(place.name, text)
        named[name[name.lastindex or 0] if name else text] = text
    return named
