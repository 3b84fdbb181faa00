"""Lists the actions."""

from collections.abc import Callable, Sequence
from typing import Any

from tests.differential.actions import Actions

ACTIONS = Actions()
KINDS = ("Exclusive", "Failover", "Shared", "Key_Shared")
EITHER = (False, True)
RARELY = (False, False, False, True)


def action(weight: float = 1, **choices: Sequence[Any] | Callable[..., Any]) -> Callable[..., Any]:
    """Register an action. Each argument has its possible values, or a function of a `Chance`."""

    def choose(chance: Any) -> dict[str, Any]:
        return {
            name: given(chance) if callable(given) else chance.choice(given)
            for name, given in choices.items()
        }

    return ACTIONS.add(choose, weight)


def several(options: Sequence[Any], most: int) -> Callable[..., list[Any]]:
    return lambda chance: chance.choices(options, k=chance.randint(1, most))
