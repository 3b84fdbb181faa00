"""Faults that begin at a client."""

import signal
from typing import Final

from magnetar import Client, Consumer, ConsumerType, Message
from magnetar.admin.admin import Admin
from tests.chaos.faults.signals import killed
from tests.chaos.site import Site
from tests.chaos.waiting import LIMIT_S, require
from tests.chaos.workload.history import Kind, payload_of

HOLES: Final = 20_000


async def consumer_trouble(site: Site) -> None:
    """Consumers hang and crash; an owner is killed with 20,000 holes in the acknowledgements."""
    name, consumers = next(iter(site.workload.consumers.items()))

    async def unacknowledged(admin: Admin) -> int:
        count = (await admin.subscriptions.stats("ordered", name)).unacknowledged_messages
        return count if count >= 10 else 0

    with site.fault("consumer crash") as fault:
        consumers.signal(signal.SIGSTOP)
        held = await site.observe("the consumers hold messages", unacknowledged)
        consumers.kill()
        fault.proof = f"they held {held} unacknowledged messages of one topic"
        site.workload.start_consumers(name)
        site.transfers.start()
    async with site.client() as client:
        await _kill_owner_of_holes(site, client, "holes")


async def _kill_owner_of_holes(site: Site, client: Client, topic: str) -> None:
    async def subscribe() -> Consumer:
        return await client.subscribe(topic, "half", consumer_type=ConsumerType.Shared)

    async with await subscribe() as consumer, await client.create_producer(topic) as producer:
        await (await producer.send_many([b"%d" % number for number in range(2 * HOLES)]))
        messages = await _receive(consumer, 2 * HOLES)
        await consumer.acknowledge_many([messages[even] for even in range(0, 2 * HOLES, 2)])
    async with killed(site, await site.owner(topic)), await subscribe() as consumer:
        backlog = (await client.admin.subscriptions.stats(topic, "half")).backlog_messages
        require(backlog == HOLES, f"{HOLES} holes became a backlog of {backlog}")
        again = await _receive(consumer, HOLES)
        require(all(number % 2 for number in again), "acknowledged messages came again")
    await client.admin.topics.delete(topic, force=True)


async def _receive(consumer: Consumer, count: int) -> dict[int, Message]:
    messages: dict[int, Message] = {}
    while len(messages) < count:
        message = await consumer.receive(int(LIMIT_S * 1000))
        messages[int(message.data)] = message
    return messages


async def drop_one_message(site: Site) -> None:
    """One confirmed message is removed from the cluster on purpose. The run must fail."""
    topic, message = "delayed", "dropped 0"
    with site.fault("drop") as fault:
        async with site.client() as client:
            producer = await client.create_producer(topic)
            site.workload.history.record(Kind.SENT, topic, message)
            receipt = await producer.send(payload_of(message), deliver_after=LIMIT_S)
            site.workload.history.record(Kind.CONFIRMED, topic, message)
            fault.proof = f"cancelling it gave {await producer.cancel(receipt)}"
