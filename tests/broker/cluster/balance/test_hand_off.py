"""Hand-offs between broker cores, which call each other directly."""

import asyncio
from unittest.mock import patch

import pytest

from broker.api.requests import SYSTEM, Access, AccessMode, ConsumerEvent
from magnetar.errors import ConnectionFailed, ResourceInUse, TopicMoved
from tenants.administration import TenantAdministration
from tests.broker.cluster.balance.acquainted import pair
from tests.broker.world import (
    TOPIC,
    Node,
    Publisher,
    Subscriber,
    positions_of,
    settle,
    world,
)
from tests.support.waiting import eventually


async def test_the_successor_continues_where_the_owner_stopped() -> None:
    async with world() as made:
        old, new = await pair(made)
        consumer, producer = await Subscriber.open(old), await Publisher.open(old, "p")
        await producer.publish(b"a", b"b")
        await consumer.receive(2)
        await new.broker.balancer.expect(TOPIC)
        # Reading ahead has not fenced the owner, and what follows it is not missed.
        assert await consumer.acknowledge(*positions_of(consumer.deliveries, b"a")) is None
        producer.session.publish(producer.batch(b"c"))

        await old.broker.balancer.hand_off(TOPIC, "b2")

        assert [receipt.error for receipt in producer.receipts] == [None, None]
        for (ended,) in (producer.ended, consumer.ended):
            assert isinstance(ended, TopicMoved) and ended.owner_address == str(new.broker.address)
        await eventually(lambda: new.broker.registry.get(TOPIC) is not None)  # without any client
        epoch = producer.session.producer_epoch
        assert (await Publisher.open(new, "p", epoch)).next_sequence_id == 3
        again = await Subscriber.open(new)
        assert await again.receive(2) == [b"b", b"c"]
        assert not any(one.redelivery_count or one.suspects for one in again.deliveries)


async def test_a_reserved_ledger_id_is_dropped_if_the_owner_has_rolled_since() -> None:
    async with world() as made:
        old, new = await pair(made)
        producer = await Publisher.open(old)
        await new.broker.balancer.expect(TOPIC)
        before = await producer.publish(b"a")

        await old.broker.registry.unload(await old.topic(), new.broker.directory.all()[1])

        assert (await (await Publisher.open(new)).publish(b"b")).ledger_id > before.ledger_id


async def test_the_successor_opens_a_ledger_ahead_and_drops_it_if_nobody_writes() -> None:
    async with world() as made:
        old, new = await pair(made)
        await Subscriber.open(old, permits=0)
        await (await Publisher.open(old)).publish(b"a")

        await old.broker.balancer.hand_off(TOPIC, "b2")

        log = (await new.topic()).log.managed
        await eventually(lambda: [one.entries for one in log.record.ledgers] == [1, -1])
        await new.broker.balancer.hand_off(TOPIC, "b1")
        assert [one.entries for one in log.record.ledgers] == [1]
        await (await Publisher.open(old)).publish(b"b")
        assert await (await Subscriber.open(old)).receive(2) == [b"a", b"b"]


async def test_the_epoch_of_a_hand_off_serves_one_load() -> None:
    async with world() as made:
        old, new = await pair(made)
        await Publisher.open(old)
        await old.broker.balancer.hand_off(TOPIC, "b2")

        first = await new.topic()
        first.abandon()

        assert (first.log.epoch, (await new.topic()).log.epoch) == (2, 3)


async def test_a_grant_lapses_if_another_broker_took_the_topic_before_the_load() -> None:
    async with world() as made:
        old, new = await pair(made)
        await Publisher.open(old)
        await new.broker.balancer.expect(TOPIC)
        with patch.object(
            new.broker.registry, "check_capacity", side_effect=ConnectionFailed("full")
        ) as refusal:
            await old.broker.registry.unload(await old.topic(), new.broker.directory.all()[1])
            await eventually(lambda: refusal.called)
        await old.take()
        await (await Publisher.open(old)).publish(b"a")

        await new.take()

        topic = new.broker.registry.get(TOPIC)
        assert topic is not None and (topic.log.epoch, topic.log.end_ordinal) == (4, 1)


async def test_producers_go_on_while_shared_consumers_finish_their_messages() -> None:
    async with world() as made:
        old, new = await pair(made)
        working = await Subscriber.open(old, shared=True)
        await Subscriber.open(old, shared=True, permits=0)
        producer = await Publisher.open(old)
        await producer.publish(b"a")
        await working.receive(1)

        moving = asyncio.ensure_future(old.broker.balancer.hand_off(TOPIC, "b2"))
        await eventually(lambda: ConsumerEvent.STANDS_BY in working.events)
        await producer.publish(b"b")
        await settle()
        assert working.payloads == [b"a"]
        assert await working.acknowledge(*positions_of(working.deliveries)) is None
        await moving

        assert await (await Subscriber.open(new, shared=True)).receive(1) == [b"b"]


@pytest.mark.parametrize("ending", ["acknowledged", "closed", "absence expired"])
async def test_a_hand_off_goes_on_once_no_message_is_in_flight(ending: str) -> None:
    async with world() as made:
        old, _ = await pair(made, settle_s=600)
        working = await Subscriber.open(old, shared=True)
        idle = await Subscriber.open(old, shared=True, permits=0)
        await (await Publisher.open(old)).publish(b"a")
        await working.receive(1)
        (subscription,) = (await old.topic()).durable_subscriptions()
        moving = asyncio.ensure_future(old.broker.balancer.hand_off(TOPIC, "b2"))
        await eventually(lambda: ConsumerEvent.STANDS_BY in working.events)

        if ending == "acknowledged":
            await working.acknowledge(*positions_of(working.deliveries))
        elif ending == "closed":
            working.session.close()
        else:
            idle.session.close()
            working.session.connection_lost()
            await settle()
            subscription.absences.expire_all()

        async with asyncio.timeout(10):
            await moving


async def test_a_consumer_that_never_finishes_neither_blocks_nor_counts_as_failed() -> None:
    async with world() as made:
        old, new = await pair(made, settle_s=0.01)
        stuck = await Subscriber.open(old, shared=True)
        await Subscriber.open(old, shared=True, permits=0)
        await (await Publisher.open(old)).publish(b"a")
        await stuck.receive(1)

        await old.broker.balancer.hand_off(TOPIC, "b2")

        again = await Subscriber.open(new, shared=True)
        assert await again.receive(1) == [b"a"]
        assert not again.deliveries[0].redelivery_count and not again.deliveries[0].suspects


async def test_a_worker_that_died_just_before_leaves_its_messages_as_suspects() -> None:
    async with world() as made:
        old, new = await pair(made, settle_s=0.01)
        options = {"shared": True, "reports_begun": True, "max_deliveries": 2}
        dead = await Subscriber.open(old, **options)
        await (await Publisher.open(old)).publish(b"a")
        await dead.receive(1)
        dead.session.connection_lost()

        await old.broker.balancer.hand_off(TOPIC, "b2")

        again = await Subscriber.open(new, **options)
        assert await again.receive(1) == [b"a"]
        assert again.deliveries[0].suspects and not again.deliveries[0].redelivery_count


async def test_a_topic_stays_undisturbed_if_the_target_refuses_or_is_down() -> None:
    async with world() as made:
        old, new = await pair(made)
        producer = await Publisher.open(old)
        await new.broker.balancer.drain(True)
        with pytest.raises(ResourceInUse, match="draining"):
            await old.broker.balancer.hand_off(TOPIC, "b2")
        new.broker.crash()
        with pytest.raises(ConnectionFailed):
            await old.broker.balancer.hand_off(TOPIC, "b2")

        await producer.publish(b"a")
        assert not producer.ended


async def test_a_topic_that_waits_for_a_silent_former_owner_does_not_move() -> None:
    async with world() as made:
        old, _ = await pair(made)
        await Publisher.open(old)
        (await old.topic()).dispatch_guard.hold_back(600)
        with pytest.raises(ResourceInUse, match="may still be serving"):
            await old.broker.balancer.hand_off(TOPIC, "b2")


async def test_only_the_leader_moves_and_only_topics_that_rested_and_lose_nothing() -> None:
    async with world() as made:
        leader, busy = await pair(made, min_load=0, trigger_delay_s=0, cooldown_s=600)
        for name, messages in {"volatile": 5, "durable": 4}.items():
            await Subscriber.open(busy, topic=name, durable=name == "durable", permits=0)
            await (await Publisher.open(busy, topic=name)).publish(*[b"x"] * messages)
        await leader.broker.balancer.leader.balance()
        busy.clock.ahead_s += 600
        await busy.broker.balancer.leader.balance()
        assert len(busy.broker.registry) == 2
        assert len((await busy.broker.balancer.load()).movable) == 1

        await leader.broker.balancer.leader.balance()

        assert [one.name.rpartition("/")[2] for one in busy.broker.registry.all()] == ["volatile"]


async def test_slow_moves_overlap_up_to_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("broker.cluster.balance.leader.HEAD_START_S", 0)
    async with world() as made:
        leader, busy = await pair(
            made, min_load=0, trigger_delay_s=0, cooldown_s=0, max_concurrent_moves=2
        )
        for number in range(8):
            await (await Publisher.open(busy, topic=f"orders-{number}")).publish(b"x")
        started = []
        finish = asyncio.Event()

        async def slow_hand_off(topic: str, _target_id: str) -> None:
            started.append(topic)
            await finish.wait()

        monkeypatch.setattr(busy.broker.balancer, "hand_off", slow_hand_off)

        balancing = asyncio.create_task(leader.broker.balancer.leader.balance())
        await eventually(lambda: len(started) > 1)
        await settle()
        at_once = len(started)
        finish.set()
        await balancing

        assert at_once == 2 < len(started)


async def test_the_leader_lets_no_waiting_producer_overtake_shared_ones() -> None:
    async with world() as made:
        node, _ = await pair(made, cooldown_s=0)
        shared, queued = await Publisher.open(node), asyncio.Event()
        await shared.publish(b"a")
        waiting = asyncio.ensure_future(
            Publisher.open(
                node, "w", access=Access(AccessMode.WAIT_FOR_EXCLUSIVE, waiting=queued.set)
            )
        )
        await queued.wait()
        assert not (await node.broker.balancer.load()).movable

        shared.session.close()
        await waiting
        assert (await node.broker.balancer.load()).movable


async def owners(node: Node, namespace: str) -> set[str]:
    """Where new topics of both kinds go."""
    return {
        (await node.broker.lookup(SYSTEM, f"{kind}://{namespace}/t{number}")).owner_address
        for kind in ("persistent", "non-persistent")
        for number in range(10)
    }


async def test_a_drained_broker_is_empty_and_leaves_the_hash() -> None:
    async with world() as made:
        old, new = await pair(made, call_timeout_s=8)  # a refused drain waits for a quarter of it
        producer = await Publisher.open(old)
        assert len(await owners(old, "public/default")) == 2

        assert await old.broker.balancer.drain(True) == 0

        await eventually(lambda: new.broker.balancer.leader.elected)
        assert isinstance(producer.ended[0], TopicMoved)
        for node in (old, new):
            assert await owners(node, "public/default") == {str(new.broker.address)}
        with pytest.raises(ResourceInUse, match="no other broker"):
            await new.broker.balancer.drain(True)


async def test_an_isolation_policy_moves_topics_and_places_new_ones() -> None:
    async with world() as made:
        old, new = await pair(made, interval_s=0.01)
        producer = await Publisher.open(old)

        await TenantAdministration(old.session).change_namespace_policies(
            "public", "default", {"primary_brokers": "*2"}
        )

        await eventually(
            lambda: bool(producer.ended) and new.broker.registry.get(TOPIC) is not None
        )
        assert await owners(old, "public/default") == {str(new.broker.address)}


async def test_namespaces_of_an_anti_affinity_group_get_different_brokers() -> None:
    async with world() as made:
        one, other = await pair(made)
        tenants = TenantAdministration(one.session)
        for name in ("x", "y"):
            await tenants.create_namespace("public", name)
            await tenants.change_namespace_policies("public", name, {"anti_affinity_group": "g"})

        assert (await owners(one, "public/x")).isdisjoint(await owners(other, "public/y"))
