"""Chooses the steps of a seed, and runs them."""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from broker.protocols.kafka.messages import cluster as cluster_messages
from broker.protocols.kafka.messages.topics import DeleteTopicsRequest
from tests.differential.kafka.mutants import MUTANTS
from tests.differential.kafka.servers import running_kafka
from tests.differential.kafka.session import USER, Session
from tests.differential.kafka.steps import (  # noqa: F401 (they register their actions)
    access,
    cleanup,
    cluster,
    commits,
    configs,
    consumers,
    groups,
    inspection,
    quotas,
    reassignments,
    records,
    shares,
    topics,
    transactions,
)
from tests.differential.kafka.steps.registry import ACTIONS, TOPICS, Chance, step_of
from tests.differential.standalone import running_magnetar
from tests.differential.subject import Observation, Server, Step, Subject
from tests.support.waiting import WaitTimeout

STEPS = 50
AREAS = sorted({one.area for one in ACTIONS.values()} - {"cleanup"})
CLEANUP_EVERY = 8
"""One of this many seeds waits for retention or compaction."""
SUPERUSER_ONLY = {"try_values", "let_transaction_time_out"}


def _producers() -> list[Step]:
    return [{"do": "init_producer", "producer": one} for one in ("x0", "x1", "idempotent")]


def _cleanup_steps(chance: Chance) -> list[Step]:
    """Return writes with usual keys and timestamps, a cleanup, and reads of what is left."""
    configs = chance.choice(({}, {"message.timestamp.type": "LogAppendTime"}))
    steps = [
        {"do": "create_topic", "topic": "t0", "partitions": 1, "configs": configs},
        *_producers(),
    ]
    for _ in range(12):
        step = step_of(chance.choice(("produce_as", "produce_as", "end_transaction")), chance)
        steps.append(step | ({"topic": "t0", "partition": 0} if "topic" in step else {}))
        if chance.rarely(0.5):
            given, codec = records.some_records(chance, True), chance.choice([*records.CODECS])
            steps.append({"do": "produce", "topic": "t0", "records": given, "codec": codec})
    if chance.rarely(0.3):
        steps.append({"do": "delete_records", "topic": "t0", "offset": chance.randrange(5)})
    if chance.rarely(0.5):
        steps.append({"do": "commit", "group": "g0", "topic": "t0", "offset": 1})
    steps.append(ACTIONS.any_step(chance, {"cleanup": 1}))
    for name in chance.choices(("produce", "read", "list_offset", "fetch_offsets"), k=8):
        steps.append(step_of(name, chance) | {"topic": "t0"})
    return steps


def steps_of(seed: int) -> list[Step]:
    """Return the steps of a seed, most of them from three areas."""
    chance = Chance(seed)
    if seed % CLEANUP_EVERY == 0:
        return _cleanup_steps(chance)
    weights = dict.fromkeys(AREAS, 0.1) | dict.fromkeys(chance.sample(AREAS, 3), 1.0)
    steps = [
        {"do": "create_topic", "topic": one, "configs": configs.harmless_configs(chance)}
        for one in TOPICS[: chance.usually(2, 1)]
    ]
    steps += _producers()
    for _ in range(STEPS):
        step = ACTIONS.any_step(chance, weights)
        is_limited = weights["access"] == 1 and chance.rarely(0.2 if "acl" in step["do"] else 0.7)
        steps.append(
            step | {"is_limited": True} if is_limited and step["do"] not in SUPERUSER_ONLY else step
        )
    return steps


async def run(server: Server, steps: Sequence[Step]) -> list[Observation]:
    async with AsyncExitStack() as stack:
        session = Session(server, stack)
        await access.set_password(session, USER)
        for key_type in (0, 1):  # Kafka starts its coordinators when a client first looks for one
            await cluster.find_coordinator(session, "any", key_type)
        observations = [await _observe(session, **step) for step in steps]
        await _remove_all(session)
    return observations


async def _observe(session: Session, do: str, is_limited: bool = False, **arguments) -> Observation:
    session.is_limited = is_limited
    try:
        return await ACTIONS[do].run(session, **arguments)
    except ConnectionError:
        return {"error": "the connection was closed"}
    except TimeoutError, WaitTimeout:
        return {"error": "no response"}
    except (AssertionError, LookupError, ValueError) as error:  # it differs, even if both fail
        return {"error": f"the step failed at {session.server.address}: {error!r}"}
    finally:
        session.is_limited = False


async def _remove_all(session: Session) -> None:
    """Delete the run's topics and ACLs, so that a long test does not slow down."""
    anything = dict.fromkeys(("kind", "pattern", "operation", "permission"), "any")
    await access.delete_acls(session, name=None, host=None, **anything)
    listed = (await session.ask(cluster_messages.MetadataRequest(None))).topics
    names = [one.name for one in listed if session.prefix in one.name]
    await session.ask(DeleteTopicsRequest(names=names, timeout_ms=30_000), 5)


KAFKA = Subject(
    "kafka",
    Path(__file__).parent,
    running_kafka,
    partial(running_magnetar, "kafka"),
    steps_of,
    lambda step: ACTIONS[step["do"]].area == "cleanup",
    run,
    MUTANTS,
)
