"""Compares observations, and reads the list of accepted differences."""

import json
import re
import tomllib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.differential.losses import Allowance, Place, Shown
from tests.differential.subject import NOTES, Observation, Step


@dataclass(frozen=True)
class Difference:
    """One value that differs. `path` is the step's action, followed by the keys of the value."""

    number: int
    step: Step
    path: str
    reference: Observation
    magnetar: Observation
    notes: Sequence[str] = ()
    """The circumstances of the value: the lists under the key "notes" on the way to it."""
    earlier: Sequence[Step] = ()
    observations: tuple[Observation, Observation] = (None, None)
    """All that the reference and Magnetar showed in the step."""

    @property
    def kind(self) -> str:
        """What stays the same while a difference is shrunk."""
        path = re.sub(r"\d+", "N", self.path)
        is_code = path.endswith("error")
        return f"{path} {self.reference} {self.magnetar}" if is_code else path

    def __str__(self) -> str:
        where = f"{self.path} ({', '.join(self.notes)})" if self.notes else self.path
        return f"{where}: expected {_text(self.reference):.400}, got {_text(self.magnetar):.400}"


@dataclass(frozen=True)
class Accepted:
    """An entry of `accepted.toml`.

    Each of `matches` has regular expressions for the whole `path` of a difference, and optionally
    for a part of the JSON of its `step` and of the `earlier` ones, and for the whole JSON of
    `reference` and of `magnetar`. A `note` must be among those of the difference. If the difference
    `changes_state`, the comparison ends with it.

    No match covers a difference in which Magnetar lacks a message at one of the system's `places`,
    unless it has a key of `Allowance` for that.
    """

    title: str
    what: str
    why: str
    matches: Sequence[dict[str, Any]] = ()
    changes_state: bool = False
    places: Sequence[Place] = ()

    def covers(self, difference: Difference) -> bool:
        return any(
            re.fullmatch(one["path"], difference.path)
            and re.search(one.get("step", ""), _text(difference.step))
            and re.fullmatch(one.get("reference", ".*"), _text(difference.reference))
            and re.fullmatch(one.get("magnetar", ".*"), _text(difference.magnetar))
            and ("note" not in one or one["note"] in difference.notes)
            and ("earlier" not in one or re.search(one["earlier"], _text(difference.earlier)))
            and not self._hides_a_loss(one, difference)
            for one in self.matches
        )

    def _hides_a_loss(self, match: dict[str, Any], difference: Difference) -> bool:
        allowance = Allowance(
            reorders=match.get("reorders", False),
            replaces=match.get("replaces", False),
            may_lack=match.get("may_lack", ""),
        )
        action = difference.step["do"]
        reference, magnetar = (Shown.of(action, x, self.places) for x in difference.observations)
        # The step's other differences are not looked at, so they must not add up to a loss.
        if self.changes_state and not allowance.may_lack and magnetar.total < reference.total:
            return True
        # Neither are the values beside an error.
        return not allowance.excuses(reference, magnetar, difference.path.removesuffix("/error"))


def accepted_in(folder: Path) -> list[Accepted]:
    content = tomllib.loads((folder / "accepted.toml").read_text())
    places = [Place(**one) for one in content["messages"]]
    return [Accepted(**one, places=places) for one in content["difference"]]


def differences(
    steps: Sequence[Step], expected: Sequence[Observation], found: Sequence[Observation]
) -> list[Difference]:
    return [
        Difference(number, step, *one, earlier=steps[:number], observations=tuple(pair))
        for number, (step, *pair) in enumerate(zip(steps, expected, found, strict=True))
        for one in _compare(step["do"], *pair)
    ]


def unlisted(found: Sequence[Difference], accepted: Sequence[Accepted]) -> list[Difference]:
    return [x for x in comparable(found, accepted) if not any(y.covers(x) for y in accepted)]


def comparable(found: Sequence[Difference], accepted: Sequence[Accepted]) -> list[Difference]:
    """Leave out the differences that follow from an accepted one."""
    for one in found:
        if any(entry.changes_state and entry.covers(one) for entry in accepted):
            return [*(x for x in found if x.number < one.number), one]
    return [*found]


def _compare(
    path: str, expected: Observation, found: Observation, notes: Sequence[str] = ()
) -> Iterator[tuple[str, Observation, Observation, Sequence[str]]]:
    if not (isinstance(expected, dict) and isinstance(found, dict)):
        if expected != found:
            yield path, expected, found, notes
    elif expected.get("error") != found.get("error"):  # the other fields follow from it
        yield f"{path}/error", expected.get("error"), found.get("error"), notes
    else:
        notes = (*notes, *expected.get(NOTES, ()))
        for key in expected | found:
            if key != NOTES:
                yield from _compare(f"{path}/{key}", expected.get(key), found.get(key), notes)


def _text(value: Observation) -> str:
    return json.dumps(value, sort_keys=True)
