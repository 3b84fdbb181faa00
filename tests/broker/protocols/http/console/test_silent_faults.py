"""The console leads to the cause of faults for which no client gets an error."""

import asyncio
from contextlib import closing

import pulsar
import pytest

from magnetar import ConsumerType
from magnetar.mqtt_filters import filter_grant_topic
from tests.broker.protocols.http.console.protocol_clients import Device, on_channel
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import WAIT_MS, World, namespace_of, tenant_of
from tests.broker.protocols.http.rest.world import token_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def codes(world: World) -> set[str]:
    found = await world.client.admin.diagnose()
    return {one.code for one in found} & {"filtered"}


@pytest.mark.parametrize(
    ("protocol", "partitions", "payloads"),
    [("pulsar", 0, ""), ("sdk", 0, "same"), ("sdk", 2, "same")],
)
async def test_the_page_of_a_topic_counts_what_deduplication_has_dropped(
    all_ports: World, protocol: str, partitions: int, payloads: str
) -> None:
    world, admin = all_ports, all_ports.client.admin
    topic = await world.topic(partitions=partitions)
    await admin.policies.set({"deduplication": True}, topic=topic)

    def with_pulsar(name: str, text: str) -> None:
        address, login = world.nodes[0].pulsar_address, pulsar.AuthenticationToken(token_of("root"))
        with closing(pulsar.Client(f"pulsar://{address}", authentication=login)) as client:
            producer = client.create_producer(topic, producer_name=name)
            for row in range(1, 5):
                producer.send(f"{text} {row}".encode(), sequence_id=row)
            producer.close()

    async def run(name: str, text: str) -> None:
        if protocol == "pulsar":
            return await asyncio.to_thread(with_pulsar, name, text)
        async with await world.client.create_producer(topic, name) as producer:
            for row in range(1, 5):
                await producer.send(f"{text} {row}".encode(), sequence_id=row)

    for _ in range(2):
        await run("replay", "monday")
    (replayed,) = (await admin.topics.stats(topic)).duplicates
    assert (replayed.messages, replayed.payloads) == (4, payloads)
    async with world.visitor(tenant_of(topic)) as owner:
        assert "has dropped 4 messages" in (await owner.get("topic", topic=topic)).text


async def test_a_misspelled_tag_is_named_until_the_filter_has_it(world: World, user: User) -> None:
    topic, admin = await world.topic(partitions=2), world.client.admin
    options = {"consumer_type": ConsumerType.Shared}

    async def skipped() -> int:
        return (await admin.subscriptions.stats(topic, "points")).filtered_messages

    async with await world.client.subscribe(topic, "points", tags="PAID", **options):
        await world.publish(topic, "a", "b", "c", tag="<i>CREATED")
        await eventually(skipped, 3)
        assert await codes(world) == set()

        await world.publish(topic, "d", "e", tag="Paid")
        await eventually(skipped, 5)
        await user.sign_in(world, tenant_of(topic))
        await user.sees("skips messages with the tag 'Paid', because its filter asks for 'PAID'")
        await user.sees("2 messages counted as acknowledged")
        await user.follow("Open the subscription")
        await user.sees("resembles PAID")
        await user.sees("<i>CREATED")
        await admin.permissions.grant("reader", ["consume"], topic=topic)
        async with world.visitor("reader") as reader:
            page = await reader.until("Paid", "subscription", topic=topic, subscription="points")
            assert "CREATED" not in page.text

    async with await world.client.subscribe(topic, "points", tags="PAID || Paid", **options):
        await eventually(lambda: codes(world), set())


async def test_a_subscription_shows_the_messages_that_are_not_acknowledged(
    world: World, user: User
) -> None:
    topic = await world.topic()
    await world.publish(topic, "first", "<b>poison", "third")
    async with await world.client.subscribe(
        topic, "billing", consumer_type=ConsumerType.Shared
    ) as consumer:
        for _ in range(3):
            if b"poison" not in (message := await consumer.receive(WAIT_MS)).data:
                await consumer.acknowledge(message)
        await eventually(lambda: world.backlog(topic), 1)
        names = {"topic": topic, "subscription": "billing"}
        await user.sign_in(world, tenant_of(topic), "subscription", **names)
        await user.follow("Show the oldest messages of the backlog")
        await user.sees("The backlog has 1 message, of which consumers hold 1.")
        await user.sees("<b>poison")
    async with world.visitor(tenant_of(await world.topic())) as stranger:
        assert (await stranger.get("backlog", **names)).status == 403


async def test_a_queue_shows_the_messages_that_are_not_acknowledged(all_ports: World) -> None:
    namespace = namespace_of(await all_ports.topic())

    def work(channel) -> None:
        channel.queue_declare("labels", durable=True)
        for body in (b"printed", b"locker"):
            channel.basic_publish("", "labels", body)
        channel.basic_ack(channel.basic_get("labels")[0].delivery_tag)

    await asyncio.to_thread(on_channel, all_ports, namespace, work)
    names = {"topic": f"persistent://{namespace}/labels", "subscription": "queue"}
    async with all_ports.visitor(namespace.split("/")[0]) as owner:
        queue = await owner.get("queue", namespace=namespace, name="labels")
        assert any(one.startswith("backlog?") for one in queue.links)
        page = await owner.until("The queue has 1 ready", "backlog", **names)
        assert "locker" in page.text and "printed" not in page.text


async def test_a_device_shows_its_refused_publishes(all_ports: World) -> None:
    world, admin = all_ports, all_ports.client.admin
    topic = await world.topic("mqtt")
    await admin.permissions.grant("meter", ["produce"], topic=filter_grant_topic("north/#", topic))
    device = Device(world, namespace_of(topic), "meter-14")
    device.client.username_pw_set(f"{namespace_of(topic)}/mqtt/meter", f"token:{token_of('meter')}")
    async with device, world.visitor(tenant_of(topic)) as owner:
        device.client.publish("south/reading", b"1")
        await owner.until("its messages to that MQTT topic reach no subscriber", "./")
        refusal = "may not produce on the MQTT topic 'south/reading'"
        await owner.until(refusal, "device", topic=topic, name="meter-14")
