"""A consumer that reconnects after a lost link keeps its messages, and no failure counts."""

import asyncio
from dataclasses import replace
from typing import Any

import pytest

from broker.api.requests import ConsumerEvent, MessagePosition, SubscriptionKind
from magnetar import Client, ConsumerType, InitialPosition
from magnetar.errors import ConnectionFailed, OperationTimeout
from magnetar.receiving import negative_acknowledgements
from tenants.policies import TopicPolicies
from tests.broker.dead_lettering import dead_payloads
from tests.broker.redeliveries import next_owner, subscription_of
from tests.broker.served import served
from tests.broker.world import Node, Publisher, Subscriber, positions_of, settle, world
from tests.support.waiting import eventually

RETURN_MS = 250
SHORT = TopicPolicies(consumer_return_ms=RETURN_MS)
SHARED, EXCLUSIVE, FAILOVER, KEY_SHARED = (
    SubscriptionKind.SHARED,
    SubscriptionKind.EXCLUSIVE,
    SubscriptionKind.FAILOVER,
    SubscriptionKind.KEY_SHARED,
)


async def join(node: Node, kind: SubscriptionKind = SHARED, **options: object) -> Subscriber:
    return await Subscriber.open(node, kind=kind, reports_begun=True, **options)


async def come_back(
    node: Node, before: Subscriber, *unacknowledged: bytes, kind: SubscriptionKind = SHARED
) -> Subscriber:
    positions = (
        [
            MessagePosition(one.ledger_id, one.entry_id, batch_mask=1 << one.batch_index)
            for one in positions_of(before.deliveries, *unacknowledged)
        ]
        if unacknowledged
        else []
    )
    return await join(
        node, kind, return_token=before.session.return_token, unacknowledged=positions
    )


@pytest.mark.parametrize("kind", [SHARED, EXCLUSIVE, FAILOVER, KEY_SHARED])
async def test_a_consumer_that_comes_back_keeps_its_unacknowledged_messages(
    kind: SubscriptionKind,
) -> None:
    async with world() as made:
        node = await made.broker(policies=SHORT)
        first = await join(node, kind)
        publisher = await Publisher.open(node)
        for payload in (b"a", b"b", b"c"):
            await publisher.publish(payload)
        await first.receive(3)

        first.session.connection_lost()
        again = await come_back(node, first, b"a", kind=kind)

        assert await again.receive(2) == [b"b", b"c"]
        assert [one.redelivery_count for one in again.deliveries] == [0, 0]
        assert not any(one.suspects for one in again.deliveries)
        await asyncio.sleep(2 * RETURN_MS / 1000)
        assert again.payloads == [b"b", b"c"]  # and not what is in hand
        assert again.session.unacknowledged == 3
        await again.acknowledge(*positions_of(first.deliveries))
        assert (await subscription_of(node)).backlog.messages == 0


async def test_others_get_its_messages_after_a_set_time_and_as_suspects() -> None:
    async with world() as made:
        node = await made.broker(policies=SHORT)
        first = await join(node)
        publisher = await Publisher.open(node)
        await publisher.publish(b"a", b"b")
        await first.receive(2)
        first.session.connection_lost()
        other = await join(node)
        await settle()
        assert other.payloads == []

        await other.receive(2)

        [delivery] = other.deliveries
        assert (delivery.redelivery_count, delivery.suspects) == (0, b"\x03")


async def test_a_second_loss_counts_what_was_begun_and_nothing_else() -> None:
    async with world() as made:
        node = await made.broker(policies=replace(SHORT, consumer_return_ms=0))
        publisher = await Publisher.open(node)
        consumer = await join(node, max_deliveries=2)
        for payload in (b"a", b"b", b"c"):
            await publisher.publish(payload)
        for deaths in range(3):
            await consumer.receive(3)
            chances = {one.last_chance for one in consumer.deliveries}
            assert chances == {False} if deaths < 2 else {False, True}
            consumer.session.begin(positions_of(consumer.deliveries, b"b"))
            consumer.session.connection_lost()
            consumer = await join(node, max_deliveries=2)

        assert await consumer.receive(2) == [b"a", b"c"]
        assert {one.redelivery_count for one in consumer.deliveries} == {0}
        await eventually(lambda: dead_payloads(node), [b"b"])


@pytest.mark.parametrize("positions_per_request", [10_000, 5])
async def test_a_consumer_that_leaves_in_order_gives_back_at_once(
    positions_per_request: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        negative_acknowledgements, "MAX_POSITIONS_PER_REQUEST", positions_per_request
    )
    policies = TopicPolicies(consumer_return_ms=600_000)  # a lost consumer would keep its messages
    async with world() as made, served(made, policies=policies) as broker:
        async with Client(broker.url) as client, Client(broker.url) as other:
            producer = await client.create_producer("orders", batching_enabled=False)
            for number in range(20):
                producer.send(b"%d" % number)
            await producer.flush()
            options: dict[str, Any] = {
                "consumer_type": ConsumerType.Shared,
                "initial_position": InitialPosition.Earliest,
            }
            first = await client.subscribe("orders", "s", **options)
            await first.acknowledge(await first.receive(5_000))
            await eventually(lambda: first._queue.count == 19)  # type: ignore[attr-defined]

            await first.close()

            second = await other.subscribe("orders", "s", **options)
            async with asyncio.timeout(30):
                rest = [await second.receive() for _ in range(19)]
        assert {message.redelivery_count for message in rest} == {0}
        assert not any(message.entry.suspects for message in rest)


@pytest.mark.parametrize("kind", [EXCLUSIVE, SubscriptionKind.BROADCAST])
async def test_who_takes_the_place_of_an_only_consumer_need_not_wait_for_it(
    kind: SubscriptionKind,
) -> None:
    async with world() as made:
        node = await made.broker()
        first = await join(node, kind, consumer_name="m")
        publisher = await Publisher.open(node)
        await publisher.publish(b"a")
        await first.receive(1)
        first.session.connection_lost()
        await publisher.publish(b"b")

        second = await join(node, kind, consumer_name="m")

        assert await second.receive(2) == [b"a", b"b"]


async def test_nobody_takes_the_place_of_the_active_one_while_it_may_come_back() -> None:
    async with world() as made:
        node = await made.broker(policies=SHORT)
        publisher = await Publisher.open(node)
        active, standby = await join(node, FAILOVER), await join(node, FAILOVER)
        await publisher.publish(b"a")
        await active.receive(1)

        active.session.connection_lost()
        await publisher.publish(b"b")
        again = await come_back(node, active, b"a", kind=FAILOVER)
        assert await again.receive(1) == [b"b"]
        assert standby.payloads == []
        assert again.events == [ConsumerEvent.BECAME_ACTIVE]

        again.session.connection_lost()
        assert await standby.receive(2) == [b"a", b"b"]


async def test_who_comes_back_before_its_end_was_noticed_takes_its_own_place() -> None:
    async with world() as made:
        node = await made.broker()
        first = await join(node, EXCLUSIVE)
        publisher = await Publisher.open(node)
        await publisher.publish(b"a")
        await first.receive(1)

        again = await come_back(node, first, b"a", kind=EXCLUSIVE)

        assert isinstance(first.ended[0], ConnectionFailed)
        assert again.session.unacknowledged == 1


@pytest.mark.parametrize("compacted", [False, True])
async def test_the_next_owner_of_the_topic_knows_the_suspects(compacted: bool) -> None:
    async with world() as made:
        node = await made.broker("b1", replace(SHORT, consumer_return_ms=0))
        first = await join(node)
        publisher = await Publisher.open(node)
        await publisher.publish(b"a", b"b", b"c")
        await first.receive(3)
        await first.acknowledge(*positions_of(first.deliveries, b"b"))
        first.session.connection_lost()
        second = await next_owner(made, node, compacted=compacted)

        again = await join(second)
        await again.receive(2)

        assert [one.suspects for one in again.deliveries] == [b"\x05"]


async def test_a_consumer_of_an_older_release_is_treated_as_ever() -> None:
    async with world() as made:
        node = await made.broker()
        publisher = await Publisher.open(node)
        old = await Subscriber.open(node, shared=True)
        await publisher.publish(b"a")
        await old.receive(1)

        old.session.connection_lost()
        other = await Subscriber.open(node, shared=True)
        await other.receive(1)

        [delivery] = other.deliveries
        assert (delivery.redelivery_count, delivery.suspects) == (1, b"")


async def test_the_sdk_goes_on_with_its_job_after_a_cut() -> None:
    async with (
        world() as made,
        served(made) as broker,
        Client(broker.url) as client,
        Client(broker.url) as other,
    ):
        producer = await client.create_producer("orders", batching_enabled=False)
        options: dict[str, Any] = {
            "consumer_type": ConsumerType.Shared,
            "initial_position": InitialPosition.Earliest,
        }
        worker: Any = await client.subscribe("orders", "s", **options)
        await producer.send(b"long job")
        job = await worker.receive(5_000)
        bystander = await other.subscribe("orders", "s", **options)
        for _ in range(4):
            before = worker._stream
            before.close()
            await eventually(
                lambda before=before: (  # type: ignore[misc]
                    worker._stream not in (None, before)
                )
            )
            with pytest.raises(OperationTimeout):
                await bystander.receive(50)

        await worker.acknowledge(job)

        assert (await subscription_of(broker.node)).backlog.messages == 0


@pytest.mark.parametrize("counted", [True, False])
async def test_what_fails_while_the_next_link_opens_comes_again(counted: bool) -> None:
    async with world() as made, served(made) as broker, Client(broker.url) as client:
        producer = await client.create_producer("orders", batching_enabled=False)
        worker: Any = await client.subscribe(
            "orders",
            "s",
            consumer_type=ConsumerType.Shared,
            initial_position=InitialPosition.Earliest,
            negative_ack_redelivery_delay_ms=10,
        )
        await producer.send(b"job")
        unacknowledged = [await worker.receive(5_000)]
        say_what_is_in_hand = worker._first_frame

        def first_frame(relay: bool) -> bytes:
            frame: bytes = say_what_is_in_hand(relay)
            while unacknowledged:
                if counted:
                    worker.negative_acknowledge(unacknowledged.pop())
                else:
                    worker.give_back([unacknowledged.pop()])
            return frame

        worker._first_frame = first_frame
        worker._stream.close()

        again = await worker.receive(5_000)

        assert (again.data, again.redelivery_count) == (b"job", int(counted))


async def test_who_never_heard_that_it_came_back_comes_again() -> None:
    """The answer to its opening was lost with the link."""
    async with world() as made:
        node = await made.broker(policies=SHORT)
        first = await join(node)
        publisher = await Publisher.open(node)
        await publisher.publish(b"a")
        await first.receive(1)
        first.session.connection_lost()
        unheard = await come_back(node, first, b"a")
        unheard.session.connection_lost()

        again = await come_back(node, first, b"a")

        await asyncio.sleep(2 * RETURN_MS / 1000)
        assert (again.payloads, again.session.unacknowledged) == ([], 1)


async def test_a_consumer_that_is_away_when_its_topic_is_unloaded_counts_as_lost() -> None:
    async with world() as made:
        node = await made.broker()
        first = await join(node)
        await (await Publisher.open(node)).publish(b"a")
        await first.receive(1)
        first.session.connection_lost()

        await node.broker.unload(await node.topic())

        again = await join(node)
        assert await again.receive(1) == [b"a"] and again.deliveries[0].suspects
