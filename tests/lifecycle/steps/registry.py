"""The registry of steps, and the functions that list their possible targets."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any

from tests.lifecycle.log_model import Log
from tests.lifecycle.model import Subscription, Topic
from tests.lifecycle.world import World


@dataclass(frozen=True)
class Step:
    name: str
    weight: float
    targets: Callable[[World], Sequence[Any]]
    run: Callable[[World, Any], Awaitable[None]]


STEPS: dict[str, Step] = {}


def step(weight: float, targets: Callable[[World], Sequence[Any]]):
    """Register `async def name(world, target)`. The step is possible while `targets` returns some.

    `targets` must not depend on timing, such as on which messages were consumed, or a seed would
    not repeat its steps.
    """

    def register(run):
        assert run.__name__ not in STEPS
        STEPS[run.__name__] = Step(run.__name__, weight, targets, run)
        return run

    return register


def topics(world: World) -> list[Topic]:
    return [*world.model.topics.values()]


def open_topics(world: World) -> list[Topic]:
    return [topic for topic in topics(world) if not topic.terminated]


def logs(world: World) -> list[Log]:
    return [*world.model.logs.values()]


def subscriptions(world: World) -> list[Subscription]:
    return world.model.subscriptions


def open_subscriptions(world: World) -> list[Subscription]:
    """Return the subscriptions whose topic is not terminated."""
    return [one for one in subscriptions(world) if not one.topic.terminated]


def sites(world: World) -> list:
    return world.sites


def active_site(world: World) -> list:
    return [world.active]
