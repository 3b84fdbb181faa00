"""Waits for retention and compaction.

No two systems clean up at the same moment. So one step sets the configs that start a cleanup, waits
for its end, and sets configs that start none.
"""

from tests.differential.kafka.steps.configs import alter
from tests.differential.kafka.steps.groups import delete_group
from tests.differential.kafka.steps.offsets import Markers, offset_at
from tests.differential.kafka.steps.records import (
    MINUTE_MS,
    OWN_TIME,
    delete_records,
    produce,
    read_all,
)
from tests.differential.kafka.steps.registry import GROUPS, action
from tests.differential.kafka.steps.transactions import TRANSACTIONAL_IDS, init_producer

MAX_WAIT_S = 100
MIB = 1 << 20
RECORD_BYTES = 300_000
EAGER = {"segment.ms": "1000", "max.compaction.lag.ms": "1000", "min.cleanable.dirty.ratio": "0.01"}
EXPIRING = {"retention.ms": "1000", "segment.ms": "1000"}
LONG = {"retention.ms": "3600000"}
CASES = {
    "expires": ({"cleanup.policy": "delete"} | EXPIRING, "empty", 0),
    "expires although compacted": (
        {"cleanup.policy": "compact,delete"} | EAGER | EXPIRING,
        "empty",
        0,
    ),
    "outlives its retention": ({"cleanup.policy": "compact"} | EAGER | EXPIRING, "compacted", 70),
    "is not due": ({"cleanup.policy": "delete"} | EXPIRING | LONG, None, 70),
    "is compacted": ({"cleanup.policy": "compact"} | EAGER, "compacted", 0),
    "loses its tombstones": (
        {"cleanup.policy": "compact", "delete.retention.ms": "1000"} | EAGER,
        "without tombstones",
        0,
    ),
    "is too young": (
        {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0.01"}
        | {"min.compaction.lag.ms": "3600000"},
        None,
        10,
    ),
    "is compacted by its ratio": (
        {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0.01"},
        "compacted",
        0,
    ),
}
"""The configs, the state to wait for, and the seconds in which a wrong deletion would show."""
GOALS = {
    None: lambda _: True,
    "empty": lambda records: not records,
    "compacted": lambda records: len({one["key"] for one in records}) == len(records),
    "without tombstones": lambda records: (
        all(one["value"] is not None for one in records) and GOALS["compacted"](records)
    ),
}


async def _prepare(session, topic, configs):
    for producer in TRANSACTIONAL_IDS:  # this aborts an open transaction
        await init_producer(session, producer)
    return await alter(session, topic, [[name, 0, value] for name, value in configs.items()])


async def _stop(session, topic, configs) -> None:
    await alter(session, topic, [[name, 1, None] for name in configs if name != "cleanup.policy"])


async def _stored(session, topic, committed=True):
    """Read the first partition from its start, which may move meanwhile."""
    for _ in range(10):
        start = session.state(Markers).counted(topic, 0, await offset_at(session, topic, 0, -2))
        if (seen := await read_all(session, topic, 0, start, committed)).get(
            "error"
        ) != "OFFSET_OUT_OF_RANGE":
            break
    return seen


async def _wait(session, topic, is_reached, at_least_s=0):
    await session.server.let_pass(at_least_s)
    for _ in range(MAX_WAIT_S // 2):
        await session.server.let_pass(2)
        if is_reached([*(await _stored(session, topic)).get("records", {}).values()]):
            break
    await session.server.let_pass(2)
    return await _stored(session, topic)


async def _append_now(session, topic, key, value, ahead_ms=0):
    now_ms = session.server.now_ms() - session.started_ms
    return await produce(session, topic, [[key, value, now_ms + ahead_ms, [[OWN_TIME, ""]]]])


@action(lambda chance: {"topic": "t0", "case": chance.choice([*CASES])})
async def clean_up(session, topic, case):
    configs, goal, at_least_s = CASES[case]
    if goal == "without tombstones":  # only Magnetar keeps them for a group that is behind
        await delete_group(session, GROUPS[0])
    if "error" in (altered := await _prepare(session, topic, configs)):
        return altered
    # Kafka compacts only closed segments, and removes tombstones only in a later compaction.
    for number in range(3 if goal == "without tombstones" else 1):
        await session.server.let_pass(1.5)
        await _append_now(session, topic, f"last {number}", "1")
        if goal == "without tombstones":
            await _wait(session, topic, GOALS["compacted"])
    seen = await _wait(session, topic, GOALS[goal], at_least_s)
    await _stop(session, topic, configs)
    return seen


@action(lambda _: {"topic": "t0"}, 0.15)
async def expire_around_a_future_record(session, topic):
    """Return whether a record outlives the retention while its timestamp is in the future."""
    configs = {"cleanup.policy": "delete", "message.timestamp.type": "CreateTime"} | EXPIRING
    if "error" in (altered := await _prepare(session, topic, configs)):
        return altered
    await _append_now(session, topic, "ahead", "1", 30 * MINUTE_MS)
    seen = await _wait(session, topic, GOALS[None], 70)
    await _stop(session, topic, configs)
    await delete_records(session, topic, -1)
    return {"is kept": "ahead" in [one["key"] for one in seen["records"].values()]}


@action(
    lambda chance: {
        "topic": "t0",
        "max_mib": chance.randint(1, 3),
        "segment_mib": chance.randint(1, 2),
        "policy": chance.choice(("delete", "compact,delete")),
    },
    0.4,
)
async def exceed_size(session, topic, max_mib, segment_mib, policy="delete"):
    """Return whether the size stays between the limit and two segments more.

    Where segments end differs, so the step then deletes all records.
    """
    sizes = {"retention.bytes": str(max_mib * MIB), "segment.bytes": str(segment_mib * MIB)}
    configs = sizes | {"cleanup.policy": policy}
    if "error" in (altered := await _prepare(session, topic, configs)):
        return altered
    max_bytes = (max_mib + 2 * segment_mib) * MIB
    for number in range(count := 2 * max_bytes // RECORD_BYTES):
        await _append_now(session, topic, f"large {number}", RECORD_BYTES)
    seen = await _wait(session, topic, lambda records: len(records) * RECORD_BYTES <= max_bytes)
    keys = [one["key"] for one in seen["records"].values()]
    await delete_records(session, topic, -1)
    await _stop(session, topic, configs)
    return {
        "keeps the newest": keys
        == [f"large {number}" for number in range(count - len(keys), count)],
        "fills the limit": (len(keys) + 1) * RECORD_BYTES >= max_mib * MIB,
        "is bounded": len(keys) * RECORD_BYTES <= max_bytes,
    }
