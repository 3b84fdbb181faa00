"""A worker with prefetched messages goes on after some of its transactions abort or time out."""

import asyncio
from dataclasses import replace

from magnetar import ConsumerType, Message
from magnetar.errors import TransactionAborted, TransactionConflict
from tests.lifecycle.checks import check_backlog, check_dead_letters
from tests.lifecycle.model import BY_PATTERN, Subscription
from tests.lifecycle.sites import ROOT_TOKEN
from tests.lifecycle.steps.publishing import release_delayed
from tests.lifecycle.steps.registry import open_subscriptions, step
from tests.lifecycle.verdict import MANUAL, listed, repeat_check, require, require_eventually
from tests.lifecycle.workers import Stream, Worker
from tests.lifecycle.world import World, full, number_of

ORDERED_TYPES = (ConsumerType.Exclusive, ConsumerType.Failover, ConsumerType.KeyShared)
COMMIT, ABORT, TIME_OUT, STALL = "commits", "aborts", "times out", "times out at the broker"
SHORT_TIMEOUT_S = 0.25


@step(5, lambda world: [one for one in open_subscriptions(world) if one.name != BY_PATTERN])
async def process_in_transactions(world: World, subscription: Subscription) -> None:
    """Only a message that was processed in a committed transaction may leave the backlog."""
    worker = await _start_worker(world, subscription)
    cumulative = worker.options.type is not ConsumerType.KeyShared and world.chance(0.7)
    world.note("cumulatively" if cumulative else "individually")
    if cumulative:  # which may cover a message that still waits after a negative acknowledgement
        failures = world.model.failures
        subscription.owed = {n for n in subscription.owed if not failures[subscription.name, n]}
    failing = world.random.choices((ABORT, TIME_OUT, STALL), (6, 1, 2), k=2)
    endings = [failing[0], COMMIT, failing[1], COMMIT]
    if world.chance(0.3):
        world.random.shuffle(endings)
    unloads = [world.chance(0.1) for _ in endings]
    aborted: list[Message] = []
    overtaking: list[str] = []
    for ending, unload in zip(endings, unloads, strict=True):
        if not (inputs := await _receive(world, subscription, worker)):
            break
        for message in inputs:
            aborted = [one for one in aborted if one.message_id != message.message_id]
            overtaking += _overtaken(world, worker, aborted, message)
        world.note(f"{listed(map(number_of, inputs))} {ending}{', unloaded' * unload}")
        is_committed = await _transact(
            world, subscription, worker, inputs, cumulative, ending, unload
        )
        if is_committed:
            subscription.owed -= set(map(number_of, inputs))
        else:
            world.model.failures.update((subscription.name, number_of(one)) for one in inputs)
            if is_committed is None:
                break
            aborted += inputs
        await repeat_check(lambda: check_backlog(world, subscription))
    await world.leave([worker])
    await repeat_check(lambda: check_backlog(world, subscription))
    require(not overtaking, MANUAL, f"after an abort in {subscription}, {', '.join(overtaking)}")


async def _start_worker(world: World, subscription: Subscription) -> Worker:
    await world.leave(world.workers_of(subscription))
    await release_delayed(world, subscription.topic)
    options = subscription.options or world.draw_options()
    if options.type not in ORDERED_TYPES:
        options = replace(options, type=world.random.choice(ORDERED_TYPES))
    if world.chance(0.6):
        options = replace(options, max_deliveries=0)
    worker = await world.join(subscription.topic, subscription.name, options, Stream, ROOT_TOKEN)
    for _ in range(2):
        await world.publish(subscription.topic, 10)
    return worker


async def _receive(world: World, subscription: Subscription, worker: Worker) -> list[Message]:
    """Return the worker's next messages, or none if it is owed none."""

    async def has_messages() -> bool:
        await worker.fetch()
        if not worker.unacknowledged:
            await check_dead_letters(world, subscription)
        return bool(worker.unacknowledged or not subscription.owed)

    await require_eventually(has_messages, f"{worker} gets one of {listed(subscription.owed)}")
    inputs = [*worker.unacknowledged]
    world.take(worker, inputs)
    return inputs


def _overtaken(world: World, worker: Worker, aborted: list[Message], new: Message) -> list[str]:
    by_key = worker.options.type is ConsumerType.KeyShared
    return [
        f"{number_of(new)} came before {number_of(one)}"
        for one in aborted
        if one.topic_name == new.topic_name
        and one.message_id < new.message_id
        and (not by_key or _key_of(one) == _key_of(new))
        and not world.model.may_be_dead_letter(worker.subscription, number_of(one))
    ]


def _key_of(message: Message) -> str | None:
    return message.ordering_key or message.partition_key


async def _transact(
    world: World,
    subscription: Subscription,
    worker: Worker,
    inputs: list[Message],
    cumulative: bool,
    ending: str,
    unload: bool,
) -> bool | None:
    """Return whether the transaction is committed, or None if it ended before it had the inputs."""
    consumer = worker.client.consumer
    times_out = ending in (TIME_OUT, STALL)
    transaction = worker.client.transaction(SHORT_TIMEOUT_S if times_out else 900)
    try:
        if cumulative:
            last = {one.topic_name: one for one in sorted(inputs, key=lambda one: one.message_id)}
            for acknowledged in [
                consumer.acknowledge_cumulative(one, transaction=transaction)
                for one in last.values()
            ]:
                await acknowledged
        else:
            await consumer.acknowledge_many(inputs, transaction=transaction)
    except (TransactionAborted, TransactionConflict) as error:
        world.note(type(error).__name__)
        await transaction.abort()
        return None
    if ending == STALL:
        transaction._timer.cancel()  # as in a client that is suspended
    if unload:
        await world.admin.topics.unload(full(subscription.topic))
    if ending == ABORT:
        await transaction.abort()
        return False
    if times_out:
        await asyncio.sleep(SHORT_TIMEOUT_S)  # on a slow machine, the commit may still succeed
    try:
        await transaction.commit()
    except TransactionAborted:
        if ending == COMMIT:
            raise
        return False
    return True
