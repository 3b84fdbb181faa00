"""Transactions publish to all topics and acknowledge in one, and stay open across other steps."""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress

from magnetar import Message, Transaction
from magnetar.errors import TransactionAborted
from tests.lifecycle.checks import ALL, check_all
from tests.lifecycle.model import BY_PATTERN, Subscription
from tests.lifecycle.sites import ROOT_TOKEN
from tests.lifecycle.steps.operating import move_topics, restart_broker, restart_site, unload
from tests.lifecycle.steps.publishing import release_delayed
from tests.lifecycle.steps.registry import STEPS, open_subscriptions, open_topics, step
from tests.lifecycle.steps.topics import grow, recreate_topic, resize
from tests.lifecycle.verdict import MANUAL, listed, repeat_check, require, require_eventually
from tests.lifecycle.workers import Stream, Worker
from tests.lifecycle.world import World, full, number_of, path

TIMEOUT_S = 900


def _inputs(world: World) -> list[Subscription]:
    return [one for one in open_subscriptions(world) if one.name != BY_PATTERN]


@step(2, _inputs)
async def commit(world: World, subscription: Subscription) -> None:
    await _transact(world, subscription, commits=True)


@step(2, _inputs)
async def abort(world: World, subscription: Subscription) -> None:
    await _transact(world, subscription, commits=False)


@step(2, _inputs)
async def abort_as_operator(world: World, subscription: Subscription) -> None:
    await _transact(world, subscription, commits=False, by_operator=True)


@step(5, _inputs)
async def interrupt_transaction(world: World, subscription: Subscription) -> None:
    """Take another step while a transaction is open, and then commit or abort it."""
    others = [unload, move_topics, restart_broker, restart_site, grow, resize]
    if not world.standby:  # else the step waits for replication, which waits for the transaction
        others.append(recreate_topic)
    other = world.random.choice([one for one in others if STEPS[one.__name__].targets(world)])
    target = world.random.choice(STEPS[other.__name__].targets(world))

    async def interrupt() -> None:
        world.note(f"meanwhile {other.__name__} {target}")
        world.in_transaction = True
        await other(world, target)
        world.in_transaction = False

    leaves = other is recreate_topic or world.chance(0.3)
    await _transact(world, subscription, interrupt, commits=world.chance(0.6), leaves=leaves)


async def _transact(
    world: World,
    subscription: Subscription,
    interrupt: Callable[[], Awaitable[None]] | None = None,
    *,
    commits: bool,
    leaves: bool = False,
    by_operator: bool = False,
) -> None:
    """With `leaves`, the consumer and the producers are closed while the transaction is open."""
    worker = await _worker_with_messages(world, subscription)
    inputs = [*worker.unacknowledged]
    world.note(f"acknowledges {listed(map(number_of, inputs))}")
    world.take(worker, inputs)
    world.workers.remove(worker)
    async with worker.client as client, AsyncExitStack() as opened:
        opened.push_async_callback(client.consumer.close)
        transaction, outputs = client.transaction(TIMEOUT_S), []
        for topic in open_topics(world):
            numbers = world.new_messages(topic, world.random.randint(1, 8))
            world.uncommitted.update(numbers)
            outputs.append((topic, numbers))
            producer = await client.create_producer(full(topic), send_timeout_millis=0)
            opened.push_async_callback(producer.close)
            await world.send_and_wait(producer, numbers, transaction=transaction)
        await client.consumer.acknowledge_many(inputs, transaction=transaction)
        if leaves:
            await opened.aclose()
        await check_all(world)
        if interrupt is not None:
            await interrupt()
        world.note("commits" if commits else "aborts")
        if commits:
            # What went to a deleted topic must not appear in its successor.
            outputs = [one for one in outputs if world.model.topics.get(one[0].name) is one[0]]
            world.uncommitted.difference_update(*(numbers for _, numbers in outputs))
            await transaction.commit()
            for topic, numbers in outputs:
                world.model.confirm(topic, numbers)
            subscription.owed -= set(map(number_of, inputs))
            if any(one is subscription for one in world.model.subscriptions):
                await repeat_check(lambda: _check_acknowledged(world, subscription, inputs))
        else:
            world.model.failures.update((subscription.name, number_of(one)) for one in inputs)
            await (_abort_as_operator(world, transaction) if by_operator else transaction.abort())
    await check_all(world)


async def _abort_as_operator(world: World, transaction: Transaction) -> None:
    listed = (await world.admin.transactions.list()).transactions
    found = [one for one in listed if one.state == "open" and one.timeout_ms == TIMEOUT_S * 1000]
    require(len(found) == 1, MANUAL, f"one transaction is open, but the list has {listed}")
    await world.admin.transactions.abort(found[0].id, namespace=found[0].namespace)
    with suppress(TransactionAborted):
        await transaction.commit()
        require(False, MANUAL, "a transaction was committed after an operator's abort")


async def _worker_with_messages(world: World, subscription: Subscription) -> Worker:
    """Return the subscription's only worker, which may also publish."""
    await world.leave(world.workers_of(subscription))
    for topic in open_topics(world):
        await release_delayed(world, topic)  # or the transaction would hold them back
    options = subscription.options or world.draw_options()
    worker = await world.join(subscription.topic, subscription.name, options, Stream, ROOT_TOKEN)
    await world.publish(subscription.topic, 4)
    await check_all(world)

    async def has_messages() -> bool:
        await worker.fetch()
        return bool(worker.unacknowledged)

    await require_eventually(has_messages, f"{worker} has a message")
    return worker


async def _check_acknowledged(
    world: World, subscription: Subscription, inputs: list[Message]
) -> None:
    backlog = await world.admin.subscriptions.peek(*path(subscription), ALL)
    left = {one.message_id for one in backlog}
    numbers = [number_of(one) for one in inputs if one.message_id in left]
    require(not numbers, MANUAL, f"{subscription} still has {listed(numbers)} after the commit")
