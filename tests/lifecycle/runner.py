"""Runs one seed: draws the clusters and the mix of steps, runs the steps, and checks the result."""

import asyncio
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from random import Random

from tests.lifecycle.checks import check_all, check_standby
from tests.lifecycle.reading import check_readable
from tests.lifecycle.steps import STEPS, Step
from tests.lifecycle.steps.backing_up import back_up_running, move_to_new_cluster
from tests.lifecycle.steps.backlogs import create_subscription
from tests.lifecycle.steps.consuming import subscribe, work
from tests.lifecycle.steps.inspecting import check_events
from tests.lifecycle.steps.kafka import check_offsets
from tests.lifecycle.steps.mqtt import check_displays, connect_all_devices
from tests.lifecycle.steps.offloading import change_offloading, check_no_leftovers
from tests.lifecycle.steps.publishing import release_delayed
from tests.lifecycle.steps.queues import check_queues, consume_all_queues
from tests.lifecycle.steps.replication import turn_replication_on
from tests.lifecycle.steps.restoring import back_up
from tests.lifecycle.steps.retaining import create_log
from tests.lifecycle.steps.timers import check_timers, set_timers
from tests.lifecycle.steps.topics import create_topic
from tests.lifecycle.steps.users import check_access
from tests.lifecycle.verdict import TIMEOUT_S, TWICE, Violation, require
from tests.lifecycle.world import LOGS, NAMESPACE, SUBSCRIPTIONS, TOPICS, Shape, World

EMPHASES = (0.2, 1, 1, 3)
"""Each seed multiplies each weight by one of these, so that rare steps meet in some seeds."""
CHECK_CHANCE = 0.12
"""How often a step is followed by a check. That loads the topics, which can hide a fault."""
NEW_CLUSTER_CHANCES = {1: 0.8, 2: 0.3}
"""How often the steps are followed by a backup and its restore, if they included none.

It depends on the number of sites, because a restore beside a peer takes much longer.
"""
UNDECIDED_CHANCE = 0.4
"""How often the steps are followed by the restore of a backup with an open transaction."""
STEP_TIMEOUT_FACTOR = 5
"""A step counts as hung after this many times `TIMEOUT_S`."""


@dataclass
class Outcome:
    seed: int
    steps: int
    without: Sequence[str]
    shape: Shape
    log: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    failure: str = ""

    def report(self) -> str:
        without = f" --without {' '.join(self.without)}" if self.without else ""
        return "\n".join(
            (
                f"seed {self.seed} FAILED",
                f"    {self.failure}",
                f"  {self.shape}",
                *self.log,
                f"  replay: python -m tests.lifecycle --seed {self.seed} --seeds 1"
                f" --steps {self.steps}{without} --trace",
            )
        )


async def run_seed(
    seed: int,
    steps: int,
    without: Sequence[str] = (),
    trace: Callable[[str], None] = lambda _: None,
) -> Outcome:
    random = Random(seed)
    outcome = Outcome(seed, steps, without, Shape.draw(random))
    world = World(outcome.shape, random)
    weights = {
        name: step.weight * Random(f"{seed} {name}").choice(EMPHASES)
        for name, step in STEPS.items()
        if name not in without
    }

    async def perform(label: str, work: Awaitable[object]) -> None:
        world.notes = []
        try:
            async with asyncio.timeout(STEP_TIMEOUT_FACTOR * TIMEOUT_S.get()):
                await work
        finally:
            outcome.log.append(f"  {label}{': ' * bool(world.notes)}{'; '.join(world.notes)}")
            trace(outcome.log[-1])

    try:
        await perform("    start", _start(world))
        for index in range(1, steps + 1):
            world.random = Random(f"{seed} {index}")
            step, target = _choose(world, weights)
            outcome.counts[step.name] += 1
            await perform(f"{index:3} {step.name} {_shown(target)}", step.run(world, target))
            if Random(f"{seed} {index} check").random() < CHECK_CHANCE:
                await perform("    check", _check(world))
        world.random = Random(f"{seed} undecided")
        step = STEPS["restore_undecided"]
        is_wanted = {"restore", step.name}.isdisjoint(without) and world.chance(UNDECIDED_CHANCE)
        if is_wanted and (targets := step.targets(world)):
            outcome.counts[step.name] += 1
            await perform(f"    {step.name}", step.run(world, world.random.choice(targets)))
        world.random = Random(f"{seed} new cluster")
        if "restore" not in without and world.chance(NEW_CLUSTER_CHANCES[len(world.sites)]):
            await perform("    new cluster", move_to_new_cluster(world))
        world.random = Random(f"{seed} end")
        await perform("    end", _finish(world))
    except Violation as violation:
        outcome.failure = str(violation)
    except Exception as error:
        outcome.failure = f"unexpected {error!r}\n{traceback.format_exc()}"
    try:
        async with asyncio.timeout(STEP_TIMEOUT_FACTOR * TIMEOUT_S.get()):
            await world.close()
    except Exception as error:
        outcome.failure = outcome.failure or f"no clean stop: {error!r}\n{traceback.format_exc()}"
    return outcome


def _choose(world: World, weights: dict[str, float]) -> tuple[Step, object]:
    possible = [STEPS[name] for name in weights if STEPS[name].targets(world)]
    [step] = world.random.choices(possible, [weights[step.name] for step in possible])
    return step, world.random.choice(step.targets(world))


def _shown(target: object) -> str:
    return "/".join(map(str, target)) if isinstance(target, tuple) else str(target)


async def _start(world: World) -> None:
    await world.start()
    if world.standby and world.chance(0.8):
        world.note("replicated")
        await turn_replication_on(world, world.standby)
    if world.chance(0.7):
        await change_offloading(world, NAMESPACE)
    topic = await create_topic(world, TOPICS[0])
    await create_subscription(world, (topic, SUBSCRIPTIONS[0]))
    if world.chance(0.8):
        await create_log(world, LOGS[0])
    if world.current_sites == world.sites and world.chance(0.6):
        world.note("backed up")
        await world.publish(topic, 3)
        if not world.standby and world.chance(0.6):
            await subscribe(world, (topic, SUBSCRIPTIONS[0]))
        await world.random.choice((back_up, back_up_running))(world, world.active)
    if world.chance(0.4):
        await set_timers(world, topic)


async def _check(world: World) -> None:
    await check_readable(world)
    await check_queues(world)
    await check_displays(world)
    await check_access(world)
    for topic in world.model.topics.values():
        if topic.timers:
            await check_timers(world, topic)


async def _finish(world: World) -> None:
    """Check that real consumers receive all messages that are still owed."""
    for topic in world.model.topics.values():
        await release_delayed(world, topic)
        if not topic.terminated:
            await world.publish(topic, 7)
    await check_all(world)
    if world.replicating:
        await check_standby(world)
    await check_offsets(world)
    await _check(world)
    for subscription in world.model.subscriptions:
        await work(world, subscription, lambda subscription=subscription: not subscription.owed)
    await world.leave(world.workers)
    await consume_all_queues(world)
    await connect_all_devices(world)
    await check_all(world)
    await check_no_leftovers(world)
    require(not world.reused_names, TWICE, "; ".join(world.reused_names[:3]))
    for site in world.current_sites:
        await check_events(site)
