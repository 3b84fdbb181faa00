"""The operations that continue or wait while the metadata service has no quorum (M8)."""

import asyncio

from broker.settings import BrokerLimits
from magnetar import Client, ConsumerType
from tenants.policies import TopicPolicies
from tests.broker.served import served
from tests.broker.world import TOPIC, Publisher, Subscriber, positions_of, settle, world
from tests.support.waiting import eventually


async def pass_through(publisher, subscriber, count):
    for _ in range(count):
        received = len(subscriber.payloads)
        payload = b"%40000d" % received
        await publisher.publish(payload)
        assert (await subscriber.receive(received + 1))[received:] == [payload]
        assert await subscriber.acknowledge(*positions_of(subscriber.deliveries[-1:])) is None


async def through_an_outage(**settings):
    """Messages pass while maintenance runs. Returns the topic's record from before and after."""
    async with world() as made:
        node = await made.broker(**settings)
        clients = await Publisher.open(node), await Subscriber.open(node, shared=True)
        topic = await node.topic()
        await pass_through(*clients, 2)
        before = topic.log.managed.record

        node.session.suspend()
        node.session.silence_s = lambda: 30.0
        maintenance = asyncio.create_task(node.broker.parts.maintenance.maintain(topic))
        await settle()
        await pass_through(*clients, 20)

        del node.session.silence_s
        node.session.resume()
        await maintenance
        await node.broker.parts.maintenance.maintain(topic)
        await pass_through(*clients, 2)
        return before, topic.log.managed.record


async def test_a_full_ledger_takes_more_and_is_rolled_afterwards():
    before, after = await through_an_outage(policies=TopicPolicies(max_ledger_entries=5))

    assert after.last_ledger_id > before.last_ledger_id


async def test_a_consumed_ledger_takes_more_and_is_deleted_afterwards():
    before, after = await through_an_outage(policies=TopicPolicies(roll_consumed_bytes=65_536))

    assert after.oldest_ledger > before.oldest_ledger


async def test_the_state_ledger_takes_more_and_is_compacted_afterwards():
    before, after = await through_an_outage(limits=BrokerLimits(state_ledgers=0))

    assert after.state_ledgers[0] > before.state_ledgers[0]


async def test_clients_join_a_loaded_topic_and_wait_for_another_without_an_error():
    async with world() as made, served(made) as broker, Client(broker.url) as client:
        await (await client.subscribe(TOPIC, "s", consumer_type=ConsumerType.Shared)).close()
        await (await client.create_producer(TOPIC)).send(b"before")
        broker.node.session.suspend()

        waiting = asyncio.ensure_future(client.create_producer("another"))
        await (await client.create_producer(TOPIC)).send(b"during")
        consumer = await client.subscribe(TOPIC, "s", consumer_type=ConsumerType.Shared)
        for payload in (b"before", b"during"):
            message = await consumer.receive()
            assert message.data == payload
            await consumer.acknowledge(message)
        assert not waiting.done()

        broker.node.session.resume()
        await (await waiting).send(b"after")


async def test_an_owner_whose_session_ended_unnoticed_completes_nothing_and_joins_again():
    async with world() as made:
        old, new = await made.broker("b1"), await made.broker("b2")
        publisher, subscriber = await Publisher.open(old), await Subscriber.open(old, shared=True)
        await publisher.publish(b"kept")
        await subscriber.receive(1)
        incarnation = old.broker.incarnation
        old.session.suspend()
        await made.ground.embedded.end_session(old.session.session_id)
        await eventually(lambda: new.broker.directory.get("b1") is None)
        successor = await Subscriber.open(new, shared=True)

        publisher.session.publish(publisher.batch(b"fenced"))
        assert await subscriber.acknowledge(*positions_of(subscriber.deliveries)) is not None
        await eventually(lambda: bool(publisher.ended))
        old.session.expire()
        await eventually(lambda: old.broker.serving and old.broker.incarnation != incarnation)

        await (await Publisher.open(new)).publish(b"next")
        assert await successor.receive(2) == [b"kept", b"next"]
        assert all(receipt.error for receipt in publisher.receipts[1:])
