"""Lists the actions of one system's steps, with the functions that choose their arguments."""

import random
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from tests.differential.subject import Observation, Step


class Chance(random.Random):
    """Chooses usual arguments most of the time."""

    def rarely(self, share: float = 0.12) -> bool:
        return self.random() < share

    def usually(self, usual: Any, *odd: Any) -> Any:
        return self.choice(odd) if self.rarely() else usual


class Action(NamedTuple):
    run: Callable[..., Awaitable[Observation]]
    choose: Callable[[Any], dict[str, Any]]
    area: str
    weight: float


class Actions(dict[str, Action]):
    """The actions by name."""

    def add(self, choose: Callable[[Any], dict[str, Any]], weight: float = 1) -> Callable[..., Any]:
        """Register a function of a session and of the chosen arguments. Its module is its area."""

        def register(run: Any) -> Any:
            self[run.__name__] = Action(run, choose, run.__module__.rpartition(".")[2], weight)
            return run

        return register

    def step_of(self, name: str, chance: Chance) -> Step:
        return {"do": name, **self[name].choose(chance)}

    def any_step(self, chance: Chance, weights: dict[str, float]) -> Step:
        """Return a step from one of the areas in `weights`."""
        names = [name for name, one in self.items() if one.area in weights]
        odds = [self[name].weight * weights[self[name].area] for name in names]
        return self.step_of(chance.choices(names, odds)[0], chance)
