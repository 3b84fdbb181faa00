"""Lists the actions, and has what their choices share."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from tests.differential.subject import Observation, Step
from tests.sim.kafka.wire import API_OF

TOPICS, GROUPS = ("t0", "t1"), ("g0", "g1")


class Chance(random.Random):
    """Chooses usual arguments most of the time."""

    def rarely(self, share: float = 0.12) -> bool:
        return self.random() < share

    def usually(self, usual: Any, *odd: Any) -> Any:
        return self.choice(odd) if self.rarely() else usual

    def topic(self) -> str:
        return self.choices((*TOPICS, "missing"), (12, 4, 1))[0]

    def partition(self) -> int:
        return self.choices((0, 1, 7), (14, 4, 1))[0]

    def group(self) -> str:
        return self.choices(GROUPS, (5, 1))[0]

    def version(self, request: type, lowest: int = 0) -> int:
        """Return the newest version half of the time, and otherwise any from `lowest` on."""
        api = API_OF[request]
        versions = range(max(api.min_version, lowest), api.max_version + 1)
        return versions[-1] if self.rarely(0.5) else self.choice(versions)


class Action(NamedTuple):
    run: Callable[..., Awaitable[Observation]]
    choose: Callable[[Chance], dict[str, Any]]
    area: str
    weight: float


ACTIONS: dict[str, Action] = {}


def action(choose: Callable[[Chance], dict[str, Any]], weight: float = 1) -> Callable[[Any], Any]:
    """Register a function of a session and of the chosen arguments. Its module is its area."""

    def register(run: Any) -> Any:
        ACTIONS[run.__name__] = Action(run, choose, run.__module__.rpartition(".")[2], weight)
        return run

    return register


def step_of(name: str, chance: Chance) -> Step:
    return {"do": name, **ACTIONS[name].choose(chance)}
