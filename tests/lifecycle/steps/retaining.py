"""Topics with their own retention and compaction get values and tombstones, and time passes."""

from contextlib import suppress

from magnetar import TOMBSTONE, ConsumerType, InitialPosition
from magnetar.errors import OperationTimeout, ResourceNotFound
from magnetar.murmur3 import murmur3_32
from tests.lifecycle.log_model import Log, Policies, Record
from tests.lifecycle.reading import check_log, check_readable
from tests.lifecycle.sites import Site
from tests.lifecycle.steps.compacting import compact_and_wait
from tests.lifecycle.steps.registry import logs, step
from tests.lifecycle.verdict import LOST, listed, require, require_eventually
from tests.lifecycle.world import INDEXER, LOGS, World, full, number_of

KEYS = ("apple", "pear", "plum", "fig", "lime")
VALUE_BYTES = 4_000
RETENTIONS = ((0, -1), (5, -1), (5, 30_000), (-1, 18_000), (-1, 18_000), (-1, -1))
"""Each has minutes and bytes."""
COMPACTIONS = ((0, 0), (0, 0), (0, 0), (0, 150_000), (0, 150_000), (0, 150_000), (10_000, 0))
"""Each has a threshold and a maximum lag."""
DEFAULTS = Policies(0, -1, 0, 0, 0, retention_deletes_compacted=False)
"""With these, only a compaction on request keeps a value that is acknowledged."""
JUMPS_MS = (100_000, 200_000, 400_000)
MAX_AHEAD_MS = 40 * 60_000
"""Leases and MQTT sessions last an hour."""


def _draw_policies(world: World) -> Policies:
    if world.chance(0.35 if world.standby else 0.1):
        return DEFAULTS
    return Policies(
        *world.random.choice(RETENTIONS),
        *world.random.choice(COMPACTIONS),
        compaction_min_lag_ms=60_000 if world.chance(0.2) else 0,
        retention_deletes_compacted=world.chance(0.25),
    )


@step(4, lambda world: [name for name in LOGS if name not in world.model.logs])
async def create_log(world: World, name: str) -> None:
    policies = _draw_policies(world)
    log = world.model.logs[name] = Log(
        name,
        partitions=world.random.choice((0, 0, 2)),
        ledger_entries=world.random.choice((1, 2, 2, 4)),
        has_subscription=policies is DEFAULTS or world.chance(0.6),
        has_peer=world.standby is not None,
        policies=policies,
    )
    world.note(
        f"{log.partitions} partitions, {log.ledger_entries} entries per ledger, {log.policies}"
        f"{', with a subscription' * log.has_subscription}"
    )
    await world.admin.topics.create(full(log), log.partitions)
    fixed = {
        "max_ledger_entries": log.ledger_entries,
        "roll_consumed_idle_ms": 2_000,
        "message_ttl_ms": 0,
    }
    await world.admin.policies.set(vars(log.policies) | fixed, topic=full(log))
    if log.has_subscription:
        await world.admin.subscriptions.create(full(log), INDEXER)
    await until_policies_apply(world, log)
    await publish_to_log(world, log)
    if world.chance(0.8 if policies is DEFAULTS else 0.25):
        await compact_log(world, log)


async def until_policies_apply(world: World, log: Log) -> None:
    for site in world.current_sites:

        async def has_them(site: Site = site) -> bool:
            with suppress(ResourceNotFound):
                found = await site.admin.policies.get(topic=full(log))
                # A restored site has none until its peer has sent them, even if it is active.
                return found and found == await world.admin.policies.get(topic=full(log))

        await require_eventually(has_them, f"{site} has the policies of {log}")
        await site.maintain(full(log))  # ends a round that began with the old ones


@step(2, lambda world: logs(world) if world.current_sites == world.sites else [])
async def change_log_policies(world: World, log: Log) -> None:
    policies = _draw_policies(world)
    world.note(str(policies))
    await world.admin.policies.set(vars(policies), topic=full(log))
    await until_policies_apply(world, log)
    log.advance(world.clock.wall_ms())
    log.policies = policies
    await check_log(world, log)


@step(7, logs)
async def publish_to_log(world: World, log: Log) -> None:
    """Publish batches of values and tombstones. A few batches are in aborted transactions."""
    client, first = world.active.operator, len(log.records)
    async with await client.create_producer(full(log), send_timeout_millis=0) as producer:
        for _ in range(world.random.randint(2, 7)):
            transaction = client.transaction(900) if world.chance(0.08) else None
            batch = _draw_batch(world, log, is_aborted=transaction is not None)
            log.records += batch
            for ticket in [
                producer.send(
                    (b"%d" % one.number).ljust(one.size_bytes) if one.size_bytes else TOMBSTONE,
                    {"number": str(one.number)},
                    one.key,
                    transaction=transaction,
                )
                for one in batch
            ]:
                await ticket
            if transaction is not None:
                world.uncommitted.update(one.number for one in batch)
                await transaction.abort()
            for one in batch:
                one.stored_ms = world.clock.wall_ms()
    world.note(" ".join(map(_shown, log.records[first:])))


def _draw_batch(world: World, log: Log, *, is_aborted: bool) -> list[Record]:
    keys = world.random.choices(KEYS, k=world.random.randint(1, 3))
    batch, now_ms = len(log.records), world.clock.wall_ms()
    return [
        Record(
            world.new_number(),
            key,
            murmur3_32(key) % (log.partitions or 1),
            0 if world.chance(0.15) else VALUE_BYTES,
            batch,
            now_ms,
            now_ms,
            is_aborted,
        )
        for key in keys
    ]


def _shown(record: Record) -> str:
    kind = " (aborted)" if record.is_aborted else "" if record.size_bytes else " (tombstone)"
    return f"{record.key}={record.number}{kind}"


@step(5, lambda world: [one for one in logs(world) if one.has_subscription])
async def consume_log(world: World, log: Log) -> None:
    """Receive and acknowledge the subscription's whole backlog."""
    await check_log(world, log)
    got: set[int] = set()
    async with world.active.operator.subscribe(
        full(log),
        INDEXER,
        consumer_type=world.random.choice((ConsumerType.Failover, ConsumerType.Shared)),
        initial_position=InitialPosition.Earliest,
        ack_grouping_time_ms=0,
    ) as consumer:

        async def is_consumed() -> bool:
            with suppress(OperationTimeout):
                for _ in range(100):
                    messages = await consumer.receive_many(100, timeout_millis=5)
                    world.require_committed(messages, f"a consumer of {log}")
                    got.update(map(number_of, messages))
                    await consumer.acknowledge_many(messages)
            return not (await world.admin.subscriptions.stats(full(log), INDEXER)).backlog_messages

        await require_eventually(is_consumed, f"the backlog of {log} is empty")
    log.advance(world.clock.wall_ms())
    require(log.backlog <= got, LOST, f"a consumer of {log} lacks {listed(log.backlog - got)}")
    for record in log.records:
        record.is_acknowledged = not record.is_aborted
    await check_log(world, log)


@step(3, logs)
async def compact_log(world: World, log: Log) -> None:
    log.advance(world.clock.wall_ms())
    log.was_compacted = True
    stats = await compact_and_wait(world, log)
    world.note("compacted")
    log.advance(world.clock.wall_ms())
    log.compacted_partitions |= {
        index
        for index, part in enumerate(stats.partitions or (stats,))
        if part.compaction and part.compaction.messages
    }
    if log.has_subscription and world.chance(0.7):
        await consume_log(world, log)


@step(6, lambda world: JUMPS_MS if world.clock.wall_offset_ms < MAX_AHEAD_MS else [])
async def pass_time(world: World, jump_ms: int) -> None:
    """Move the clock of all servers and clients forward."""
    for log in logs(world):
        await check_log(world, log)  # so that no copy arrives after the jump
    world.clock.wall_offset_ms += jump_ms
    await check_readable(world)
