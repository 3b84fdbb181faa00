"""When a worker crashes, only the messages that it was handling count as failed."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from magnetar import Client, Consumer, ConsumerType, DeadLetterPolicy, InitialPosition
from magnetar.errors import AlreadyClosed
from magnetar.message import Message
from magnetar.topic import TopicName
from tenants.policies import TopicPolicies
from tests.broker.dead_lettering import dead_payloads
from tests.broker.served import Served, served
from tests.broker.world import Publisher, Subscriber, world
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

SOON = TopicPolicies(consumer_return_ms=50)
MAX_DELIVERIES = 3
POISON = b"poison"
GOOD = [b"job-%d" % number for number in range(40)]
JOBS = [*GOOD[:7], POISON, *GOOD[7:]]


class Killed(Exception):
    """The process ends here."""


def kill(consumer: Any) -> None:
    """As SIGKILL does: not even what was acknowledged is sent any more."""
    members = getattr(consumer, "_members", None)
    for link in [consumer] if members is None else members.links.values():
        link._task.cancel()
        link._finish(AlreadyClosed("killed"))


def handle(message: Message, done: list[bytes]) -> None:
    if message.data == POISON:
        raise Killed
    done.append(message.data)


async def one_by_one(consumer: Consumer, done: list[bytes]) -> None:
    while True:
        message = await consumer.receive()
        handle(message, done)
        await consumer.acknowledge(message)


async def without_waiting(consumer: Consumer, done: list[bytes]) -> None:
    while True:
        message = await consumer.receive()
        handle(message, done)
        consumer.acknowledge(message)


async def many_at_once(consumer: Consumer, done: list[bytes]) -> None:
    while True:
        for message in await consumer.receive_many(25):
            handle(message, done)
            consumer.acknowledge(message)


async def several_workers(consumer: Consumer, done: list[bytes]) -> None:
    await asyncio.gather(*(one_by_one(consumer, done) for _ in range(5)))


Work = Callable[[Consumer, list[bytes]], Awaitable[None]]
WORK: list[Work] = [one_by_one, without_waiting, many_at_once, several_workers]


def all_settled(broker: Served) -> bool:
    """Return whether every job is acknowledged or stored as a dead letter."""
    return not any(
        topic.state.subscriptions["s"].backlog.messages
        for topic in broker.node.broker.registry.all()
        if not topic.name.endswith("-dead")
    )


async def a_life(
    broker: Served,
    work: Work,
    done: list[bytes],
    kind: ConsumerType,
    topic: str = "orders",
) -> bool:
    """Run a worker until it is killed or no job is left, and return whether it was killed."""
    async with Client(broker.url) as client:
        consumer = await client.subscribe(
            topic,
            "s",
            consumer_type=kind,
            initial_position=InitialPosition.Earliest,
            dead_letter_policy=DeadLetterPolicy(MAX_DELIVERIES),
        )

        async def work_until_killed() -> None:
            try:
                await work(consumer, done)
            except Killed:
                kill(consumer)

        working = asyncio.create_task(work_until_killed())
        await eventually(lambda: working.done() or all_settled(broker), pause_s=0.005)
        if working.cancel():
            await asyncio.wait([working])
            return False
        await working
        return True


async def lives_until_done(
    broker: Served, work: Work, kind: ConsumerType = ConsumerType.Shared, topic: str = "orders"
) -> int:
    """How many of them were killed before all good jobs were done."""
    done: list[bytes] = []
    deaths = 0
    while await a_life(broker, work, done, kind, topic):
        deaths += 1
        assert deaths <= MAX_DELIVERIES + 1
    assert set(done) == set(GOOD)
    return deaths


async def publish(broker: Served, topic: str = "orders", *, batching: bool = False) -> None:
    async with Client(broker.url) as client:
        producer = await client.create_producer(topic, batching_enabled=batching)
        for job in JOBS:
            producer.send(job, partition_key=job.decode())
        await producer.flush()


@pytest.mark.parametrize("work", WORK, ids=lambda work: work.__name__)
async def test_a_message_that_kills_its_worker_is_the_only_dead_letter(work: Work) -> None:
    async with world() as made, served(made, policies=SOON) as broker:
        await publish(broker)

        assert await lives_until_done(broker, work) == MAX_DELIVERIES + 1

        assert await dead_payloads(broker.node) == [POISON]


@pytest.mark.parametrize("batching", [False, True])
@pytest.mark.parametrize(
    "kind",
    [ConsumerType.Exclusive, ConsumerType.Failover, ConsumerType.KeyShared, ConsumerType.Shared],
)
async def test_whatever_the_type_of_the_subscription(kind: ConsumerType, batching: bool) -> None:
    async with world() as made, served(made, policies=SOON) as broker:
        await publish(broker, batching=batching)

        assert await lives_until_done(broker, many_at_once, kind) == MAX_DELIVERIES + 1

        assert await dead_payloads(broker.node) == [POISON]


@pytest.mark.parametrize("work", [many_at_once, several_workers], ids=lambda work: work.__name__)
async def test_with_the_partitions_of_a_topic(work: Work) -> None:
    async with world() as made, served(made, policies=SOON) as broker:
        await broker.node.broker.catalog.create_topic(TopicName.parse("parts"), 4)
        await publish(broker, "parts")

        assert await lives_until_done(broker, work, topic="parts") == MAX_DELIVERIES + 1

        assert await dead_payloads(broker.node, "persistent://public/default/parts-s-dead") == [
            POISON
        ]


async def test_with_handlers_of_which_several_run_at_a_time() -> None:
    async with world() as made, served(made, policies=SOON) as broker:
        await publish(broker)
        done: list[bytes] = []
        deaths = 0
        while len(set(done)) < len(GOOD):
            async with Client(broker.url) as client:
                ended = asyncio.Event()

                @client.on(
                    "orders",
                    "s",
                    consumer_type=ConsumerType.KeyShared,
                    concurrency=4,
                    stop_timeout_s=0,
                    initial_position=InitialPosition.Earliest,
                    dead_letter_policy=DeadLetterPolicy(MAX_DELIVERIES),
                )
                async def work(
                    message: Message, client: Client = client, ended: asyncio.Event = ended
                ) -> None:
                    await asyncio.sleep(0.002)
                    if ended.is_set():
                        await asyncio.Event().wait()  # the process is gone
                    if message.data == POISON:
                        ended.set()
                        (listener,) = client._all_listeners()._bound
                        kill(listener.consumer)
                        await asyncio.Event().wait()
                    done.append(message.data)

                await client.start_listeners()
                await eventually(lambda ended=ended: ended.is_set() or all_settled(broker))
                deaths += ended.is_set()
                assert deaths <= MAX_DELIVERIES + 1
                (listener,) = client._all_listeners()._bound
                for task in list(listener._running):
                    task.cancel()

        assert deaths == MAX_DELIVERIES + 1
        assert await dead_payloads(broker.node) == [POISON]


async def test_a_lost_connection_of_a_0_1_client_makes_no_dead_letter_the_first_time() -> None:
    """Such a client does not report which messages its application has received."""
    async with world() as made:
        node = await made.broker("b1")
        options = {"shared": True, "max_deliveries": 1}
        consumer = await Subscriber.open(node, **options)
        await (await Publisher.open(node, "p")).publish(b"job")
        await consumer.receive(1)

        consumer.session.connection_lost()
        consumer = await Subscriber.open(node, **options)

        assert await consumer.receive(1) == [b"job"]
        assert consumer.deliveries[0].redelivery_count == 0
        consumer.session.connection_lost()
        subscription = (await node.topic()).state.subscriptions["s"]
        await eventually(lambda: subscription.backlog.messages == 0)
        assert await dead_payloads(node) == [b"job"]
