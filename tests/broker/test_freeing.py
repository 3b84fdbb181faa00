"""Closed topics, sessions and connections are freed while the cycle collector is off.

If one stays, something still refers to it, or a new cycle needs a call of `free_when_unused`.
"""

import weakref
from contextlib import ExitStack, suppress
from datetime import timedelta

import pytest

from broker.features.groups.feature import Groups
from broker.features.mqtt.feature import Mqtt
from broker.features.queues.feature import Queues
from broker.features.transactions.feature import TransactionFeature
from broker.protocols.amqp.connection import AmqpConnection
from broker.protocols.kafka.connection import KafkaConnection
from broker.protocols.mqtt.connection import MqttConnection
from broker.protocols.pulsar.connection import PulsarConnection
from broker.protocols.rpc.consumer_stream import ConsumerStream
from broker.protocols.rpc.producer_stream import ProducerStream
from broker.topic.topic import Topic
from magnetar import AuthenticationToken
from magnetar.errors import CorruptRecord, NotOwner
from metadata.brokers import AMQP, KAFKA, MQTT
from serverlib.runtime.cycles import breaking_cycles
from tests.broker.access.guarded import KEY, SECRET, access
from tests.broker.freeing import SESSIONS, TOPICS, assert_freed, no_collector, watch
from tests.broker.protocols.pulsar.cluster import running_cluster
from tests.broker.topic.replication import clusters as replicated
from tests.broker.world import TOPIC, Publisher, Subscriber, positions_of, world
from tests.ports.case import BOTH, Case, denied
from tests.ports.drivers import DRIVERS, WAIT_S

__all__ = ["no_collector"]

CONNECTIONS = AmqpConnection, KafkaConnection, MqttConnection, PulsarConnection
STREAMS = ConsumerStream, ProducerStream


@pytest.fixture
async def made():
    with breaking_cycles():
        async with world() as running:
            yield running


async def use(node, topic: str = TOPIC) -> tuple[Publisher, Subscriber]:
    subscriber = await Subscriber.open(node, topic=topic, shared=True)
    publisher = await Publisher.open(node, topic=topic)
    await publisher.publish(b"a", b"b")
    await subscriber.receive(2)
    await subscriber.acknowledge(*positions_of(subscriber.deliveries, b"a"))
    return publisher, subscriber


@pytest.mark.parametrize("end", ["unloaded", "deleted", "moved", "taken", "failed"])
async def test_a_closed_topic_is_freed(made, end):
    node = await made.broker()
    await use(node)
    topic = await node.topic()
    watched = watch(*TOPICS)

    match end:
        case "unloaded":
            await node.broker.registry.unload(topic)
        case "deleted":
            await topic.mark_deleted()
        case "moved":
            await made.broker("b2")
            await node.broker.registry.unload(topic, node.broker.directory.get("b2"))
        case "taken":
            await (await made.broker("b2")).take()
        case "failed":
            topic.fail(CorruptRecord("damaged"))
    del topic

    assert len(watched) == len(TOPICS)
    await assert_freed(watched)


async def test_a_topic_that_fails_with_batches_in_flight_and_held_is_freed(made):
    node = await made.broker()
    publisher = (await use(node))[0]
    topic = await node.topic()
    publisher.session.publish(publisher.batch(b"in flight"))
    publisher.session.publish(publisher.batch(b"held", deliver_at_ms=[1 << 42]))
    assert publisher.session.held
    watched = watch(*TOPICS)

    topic.fail(CorruptRecord("damaged"))
    del publisher, topic

    await assert_freed(watched)


async def test_a_non_persistent_topic_is_freed(made):
    node = await made.broker()
    await use(node, f"non-{TOPIC}")

    await node.broker.registry.unload_all()

    await assert_freed(watch(*TOPICS))


async def test_a_topic_that_fails_to_load_is_freed(made, monkeypatch):
    async def load(topic):
        watched.extend(watch(*TOPICS))
        raise CorruptRecord("damaged")

    watched = []
    monkeypatch.setattr(Topic, "load", load)
    with suppress(CorruptRecord):
        await (await made.broker()).topic()

    assert watched
    await assert_freed(watched)


async def test_sessions_and_subscriptions_are_freed_while_their_topic_stays(made):
    node = await made.broker()
    for client in await use(node):
        client.session.close()
    del client

    await (await node.topic()).delete_subscription("s")

    await assert_freed(watch(*SESSIONS))
    await use(node)


async def test_a_late_caller_that_has_only_a_part_gets_a_retryable_error(made):
    node = await made.broker()
    await use(node)
    fetcher = (await node.topic()).open_fetcher()
    other = weakref.ref(await node.topic(f"{TOPIC}-2"))
    await node.broker.registry.unload(await node.topic())
    await node.broker.registry.unload_all()
    await assert_freed([other])

    with pytest.raises(NotOwner):
        await fetcher.read(0, 1)

    del fetcher
    await assert_freed(watch(*TOPICS))


@pytest.mark.extended
async def test_a_replicated_topic_is_freed():
    with breaking_cycles():
        async with replicated.clusters("east", "west") as (east, west):
            async with await east.client.create_producer(replicated.TOPIC) as producer:
                await producer.send(b"a")
            await east.drained()
            watched = watch(*TOPICS)

            for cluster in east, west:
                (await cluster.topic()).abandon()

            await assert_freed(watched)


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    async def call(function, *arguments):
        function(*arguments)

    (secrets_key := tmp_path / "secrets.key").write_text("k" * 32)
    monkeypatch.setenv("CLUSTER_KEY", SECRET)
    ports = dict.fromkeys(("kafka_port", "amqp_port", "mqtt_port", "rocketmq_port"), 0)
    with running_cluster(access=access(secrets_key=str(secrets_key)), **ports) as running:
        stack = ExitStack()
        running.run(call(stack.enter_context, breaking_cycles()))
        yield running
        running.run(call(stack.close))


@pytest.mark.extended
@pytest.mark.parametrize("port", DRIVERS)
def test_the_connections_and_features_of_a_port_are_freed(cluster, port):
    async def unload_all():
        await assert_freed(watch(*CONNECTIONS))
        assert watch({KAFKA: Groups, MQTT: Mqtt, AMQP: Queues}.get(port, TransactionFeature))
        watched = watch(*TOPICS, *STREAMS, *cluster.nodes[0].broker.parts.features.features)
        for node in cluster.nodes:
            await node.broker.registry.unload_all()
        await assert_freed(watched)

    root = cluster.sdk_client(authentication=AuthenticationToken(KEY.sign({"sub": "root"})))
    case = Case(cluster, root, port, WAIT_S)
    with case.stack:
        denied(case.publishes)
        case.grant(*BOTH)
        case.soon_allowed(case.publishes)
        case.consumes()
        with root.create_producer(case.full("other")) as producer:
            producer.send(b"later", deliver_after=timedelta(hours=1))
            with root.transaction() as transaction:
                producer.send(b"a", transaction=transaction)

    cluster.run(unload_all())
