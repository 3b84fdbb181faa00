"""Chooses the steps of a seed, and runs them."""

from collections.abc import Sequence
from functools import partial
from itertools import zip_longest
from pathlib import Path

import aiohttp

from tests.differential.actions import Chance
from tests.differential.pulsar.java import JavaError
from tests.differential.pulsar.mutants import MUTANTS
from tests.differential.pulsar.servers import running_pulsar
from tests.differential.pulsar.session import Session
from tests.differential.pulsar.steps import (  # noqa: F401 (they register their actions)
    messages,
    policies,
    resources,
    scenarios,
)
from tests.differential.pulsar.steps.registry import ACTIONS
from tests.differential.standalone import running_magnetar
from tests.differential.subject import Observation, Server, Step, Subject

STEPS = 24
SCENARIOS = 3


def steps_of(seed: int) -> list[Step]:
    chance = Chance(seed)
    if seed % 5 == 0:
        return [ACTIONS.any_step(chance, {"resources": 1, "policies": 1}) for _ in range(STEPS)]
    if seed % 5 in (1, 3):
        return [ACTIONS.any_step(chance, {"scenarios": 1}) for _ in range(SCENARIOS)]
    steps = [ACTIONS.step_of(name, chance) for name in ("start", "subscribe", "send")]
    return steps + [ACTIONS.any_step(chance, {"messages": 1}) for _ in range(STEPS)]


async def run(server: Server, steps: Sequence[Step]) -> list[Observation]:
    headers = {"Content-Type": "application/json"}
    if server.password:
        headers["Authorization"] = f"Bearer {server.password.removeprefix('token:')}"
    observations = []
    async with aiohttp.ClientSession(headers=headers) as http:
        session = Session(server, http)
        try:
            await session.open(has_transactions=any(step["do"] == "transact" for step in steps))
            for step, hint in zip_longest(steps, server.hints):
                session.hint = hint
                observations.append(await _observe(session, **step))
        except (AssertionError, JavaError, LookupError, TimeoutError) as error:
            # It differs even if both fail. The later steps would only wait in vain.
            system = "Pulsar" if server.is_reference else "Magnetar"
            reason = repr(error).replace(session.tenant, "TENANT")
            observations.append({"error": f"the step failed in {system}: {reason}"})
        finally:
            await session.close()
    return observations + [None] * (len(steps) - len(observations))


async def _observe(session: Session, do: str, **arguments) -> Observation:
    seen = await ACTIONS[do].run(session, **arguments) or {}
    for name, subscription in session.subscriptions.items():
        if subscription.consumers:
            seen[name] = await subscription.receive()
    return seen


PULSAR = Subject(
    name="pulsar",
    folder=Path(__file__).parent,
    reference=running_pulsar,
    magnetar=partial(running_magnetar, "pulsar"),
    steps_of=steps_of,
    waits=lambda _step: False,
    run=run,
    mutants=MUTANTS,
    needs_hints=True,
)
