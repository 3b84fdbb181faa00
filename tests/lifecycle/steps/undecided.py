"""A backup is taken while a transaction is open and delayed messages wait, and is restored."""

from functools import partial

from magnetar import Client, ScheduleOutcome, Transaction
from magnetar.errors import TransactionAborted
from tests.lifecycle.checks import check_all, check_backlog, check_standby
from tests.lifecycle.model import Topic
from tests.lifecycle.reading import check_readable
from tests.lifecycle.sites import Site
from tests.lifecycle.steps.backing_up import back_up_running
from tests.lifecycle.steps.publishing import DAY_S, release_delayed
from tests.lifecycle.steps.registry import open_topics, step
from tests.lifecycle.steps.restoring import back_up, restorable, restore, restore_at_once
from tests.lifecycle.steps.transactions import TIMEOUT_S
from tests.lifecycle.verdict import MANUAL, Violation, repeat_check, require
from tests.lifecycle.world import World, full

Outputs = list[tuple[str, list[int]]]
"""The names of topics, each with messages that a transaction has sent to it."""


@step(4, lambda world: open_topics(world) if restorable(world) else [])
async def restore_undecided(world: World, topic: Topic) -> None:
    site = world.standby if world.standby and world.chance(0.2) else world.active
    for other in open_topics(world):
        await release_delayed(world, other)  # or the transaction would hold them back
    await check_readable(world)
    delayed = world.new_messages(topic, 3)
    for days, number in enumerate(delayed, 1):
        await world.send(await world.producer(topic), number, deliver_after=days * DAY_S)
    topic.delayed.update(delayed)
    topic.once_delayed.update(delayed)
    if world.standby:
        await check_standby(world)
    async with world.reader_client() as client:
        transaction = client.transaction(TIMEOUT_S)
        outputs = await _send(world, client, transaction)
        await world.publish(topic, 2)
        world.note(f"backs up {site}")
        await world.random.choice((back_up, back_up_running))(world, site)
        outputs += await _send(world, client, transaction)
        if not world.standby:
            await restore_at_once(world, site)
            await _commit_wholly_or_not_at_all(world, transaction, outputs)
            return
        if world.chance(0.8):
            await _commit(world, transaction, outputs)
        else:
            await transaction.abort()
    await _cancel_and_postpone(world, topic)
    for other in open_topics(world):
        other.ahead_of_refill |= {number for number in other.sent if number > delayed[-1]}
    times_ms = await _delivery_times_ms(world.active, topic)
    await restore(world, site, partial(_check_both_sites, world, topic, times_ms))
    world.backups.pop(site, None)


async def _send(world: World, client: Client, transaction: Transaction) -> Outputs:
    outputs = []
    for topic in open_topics(world):
        numbers = world.new_messages(topic, world.random.randint(2, 5))
        world.uncommitted.update(numbers)
        outputs.append((topic.name, numbers))
        async with await client.create_producer(full(topic), send_timeout_millis=0) as producer:
            await world.send_and_wait(producer, numbers, transaction=transaction)
    return outputs


async def _commit(world: World, transaction: Transaction, outputs: Outputs) -> None:
    await transaction.commit()
    world.note("commits")
    for name, numbers in outputs:
        world.uncommitted.difference_update(numbers)
        world.model.confirm(world.model.topics[name], numbers)


async def _commit_wholly_or_not_at_all(
    world: World, transaction: Transaction, outputs: Outputs
) -> None:
    result = "succeeded"
    try:
        await _commit(world, transaction, outputs)
    except TransactionAborted:
        result = "failed"
    try:
        await check_all(world)
        await check_readable(world)
    except Violation as violation:
        raise Violation(f"a commit {result} after a restore", str(violation)) from None


async def _cancel_and_postpone(world: World, topic: Topic) -> None:
    schedule = world.admin.schedule
    page = await schedule.list(full(topic))
    first, second, _ = sorted(page.messages, key=lambda message: message.deliver_at_ms)
    outcomes = (
        await schedule.cancel(full(topic), first.scheduled_id),
        await schedule.move(full(topic), second.scheduled_id, second.deliver_at_ms + 3_600_000),
    )
    expected = ScheduleOutcome.CANCELLED, ScheduleOutcome.MOVED
    require(outcomes == expected, MANUAL, f"a cancellation and a move returned {outcomes}")
    cancelled = min(topic.delayed)
    topic.delayed.remove(cancelled)
    world.uncommitted.add(cancelled)


async def _delivery_times_ms(site: Site, topic: Topic) -> list[int]:
    page = await site.admin.schedule.list(full(topic))
    return sorted(message.deliver_at_ms for message in page.messages)


async def _check_both_sites(world: World, topic: Topic, times_ms: list[int]) -> None:
    """Check that the restored site gets what its peer knows, and takes nothing from it."""

    async def check_times(site: Site) -> None:
        found = await _delivery_times_ms(site, topic)
        require(found == times_ms, MANUAL, f"{site} delays {topic} until {found}, not {times_ms}")

    try:
        await check_standby(world)
        for site in world.sites:
            await repeat_check(partial(check_times, site))
            for subscription in world.model.subscriptions:
                await repeat_check(partial(check_backlog, world, subscription, site))
    except Violation as violation:
        raise Violation("a restore has changed an outcome", str(violation)) from None
