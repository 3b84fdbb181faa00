"""Open transactions in the console, the SDK, the command line and REST, on two brokers."""

import asyncio
import shlex
from pathlib import Path

import aiohttp
import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from broker.api.internal_topics import TRANSACTION_TOPICS
from broker.protocols.rpc.administration.transaction_calls import TransactionCalls
from magnetar import Client, ConsumerType
from magnetar.admin.pages import PageRequest
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    OperationTimeout,
    ResourceNotFound,
    TransactionAborted,
    Unauthorized,
)
from magnetar.runtime.clock import SystemClock
from tests.broker.protocols.http.console.transacting import (
    DIALOG,
    client_of,
    command,
    kafka_login,
    loaded,
)
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import WAIT_MS, World, namespace_of, tenant_of
from tests.broker.protocols.http.rest.world import Rest, token_of
from tests.broker.protocols.mqtt import raw as mqtt
from tests.broker.protocols.pulsar import raw as pulsar
from tests.broker.protocols.pulsar.transacting import Transaction as PulsarTransaction
from tests.broker.protocols.rocketmq import raw as rocketmq
from tests.programs import needs
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended
HOSTILE = "<b>nightly</b> & co"


async def kafka_transaction(world: World, topic: str, group: str = "") -> Producer:
    """Publish a message to `orders` in a transaction, and commit the group's offset 1 in it."""

    def begin() -> Producer:
        login = kafka_login(world, topic)
        producer = Producer(
            login | {"transactional.id": HOSTILE, "transaction.timeout.ms": 800_000}
        )
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce("orders", b"open", partition=0)
        assert not producer.flush(30)
        if group:
            consumer = Consumer(login | {"group.id": group})
            offsets = [TopicPartition("orders", 0, 1)]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 30)
            consumer.close()
        return producer

    return await asyncio.to_thread(begin)


async def sdk_transaction(client: Client, *topics: str):
    transaction = client.transaction(800)
    for topic in topics:
        await (await client.create_producer(topic)).send(b"open", transaction=transaction)
    return transaction


async def listed(client: Client, **filters):
    return (await client.admin.transactions.list(**filters)).transactions


@pytest.fixture
def pass_time(monkeypatch):
    """Returns a function that sets the brokers' wall clocks two minutes ahead."""
    wall_ms = SystemClock.wall_ms
    return lambda: monkeypatch.setattr(SystemClock, "wall_ms", lambda x: wall_ms(x) + 120_000)


@needs("chromedriver")
async def test_doctor_leads_to_a_kafka_transaction_and_its_abort_frees_the_consumers(
    all_ports: World, user: User, pass_time
) -> None:
    world = all_ports
    topic, foreign = await world.topic(partitions=2), await world.topic()
    consumer = await world.client.subscribe(topic, "billing")
    producer = await kafka_transaction(world, topic, "etl")
    await sdk_transaction(world.client, foreign)
    await world.publish(f"{topic}-partition-0", "later")
    pass_time()

    await user.sign_in(world, tenant_of(topic), "subscription", topic=topic, subscription="billing")
    await user.sees("An open transaction holds this subscription back")
    await user.follow("Open the transaction")
    await user.sees(f"Kafka {tenant_of(topic)} 2 minutes 13 minutes open")
    await user.follow("Overview")
    await user.sees("it holds back 2 messages from subscription 'billing'")
    await user.sees("with offsets of consumer group 'etl'")
    assert "too slow" not in await user.browser.text()
    await user.follow("Open the transaction", "//li[contains(., 'with offsets')]")
    await user.sees("the offsets of a group")
    await user.follow("Transactions")
    await user.sees(HOSTILE)
    assert tenant_of(foreign) not in await user.browser.text()
    assert await user.browser.run("return document.querySelectorAll('tbody tr, b b').length") == 1
    await user.press("Abort")
    await user.sees("the producer is fenced", DIALOG)
    await user.press("Abort transaction", DIALOG)
    await user.sees("No transaction is open")

    assert (await consumer.receive(WAIT_MS)).data == b"later"
    with pytest.raises(KafkaException, match=r"(?i)fenced"):
        await asyncio.to_thread(producer.commit_transaction, 30)
    group = Consumer(kafka_login(world, topic) | {"group.id": "etl"})
    (offset,) = await asyncio.to_thread(group.committed, [TopicPartition("orders", 0)], 30)
    await asyncio.to_thread(group.close)
    assert offset.error is None and offset.offset < 0
    assert len(await listed(world.client)) == 1


async def test_the_command_of_doctor_releases_acknowledgements(
    world: World, tmp_path: Path, pass_time
) -> None:
    topic = await world.topic()
    await world.publish(topic, "input")
    consumer = await world.client.subscribe(topic, "billing", consumer_type=ConsumerType.Shared)
    transaction = world.client.transaction(800)
    await consumer.acknowledge(await consumer.receive(WAIT_MS), transaction=transaction)
    assert await world.client.admin.diagnose(topic) == ()
    pass_time()

    (finding,) = await world.client.admin.diagnose(topic)
    assert "with acknowledgements of subscription 'billing'" in finding.problem
    words, role = shlex.split(finding.command)[1:], tenant_of(topic)
    shown = await command(world, role, tmp_path, "admin", "transactions", "list")
    assert finding.subject.name in shown.stdout and "orders" in shown.stdout
    assert (await command(world, role, tmp_path, *words)).exit_code  # it asks first
    assert (await command(world, role, tmp_path, *words, "--yes")).exit_code == 0

    assert (await consumer.receive(WAIT_MS)).data == b"input"
    with pytest.raises(TransactionAborted):
        await transaction.commit()
    with pytest.raises(InvalidArgument, match="already aborted"):
        await world.client.admin.transactions.abort(
            finding.subject.name, namespace=finding.subject.namespace
        )


async def test_doctor_blames_no_group_queue_or_device_that_waits(
    all_ports: World, pass_time, monkeypatch
) -> None:
    world, admin = all_ports, all_ports.client.admin
    monkeypatch.setattr("broker.service.doctor.hold_rules.MQTT_BACKLOG_MESSAGES", 1)
    topic = await world.topic(partitions=2)
    await admin.subscriptions.delete(topic, "billing")
    await admin.policies.set({"retention_minutes": 60}, topic=topic)
    await world.publish(f"{topic}-partition-0", "before")
    await admin.queues.create("jobs")
    queue = (await admin.queues.get("jobs")).queue.topic
    options = {
        "group.id": "etl",
        "isolation.level": "read_committed",
        "auto.offset.reset": "earliest",
    }
    member = Consumer(kafka_login(world, topic) | options)
    member.subscribe(["orders"])
    login = {"user": "x", "password": f"token:{token_of('root')}"}

    async with mqtt.connected(world.nodes[0].mqtt_address, "lamp", **login) as lamp:
        await lamp.subscribe("#")
        await sdk_transaction(world.client, f"{topic}-partition-0", queue, "mqtt")
        first = await asyncio.to_thread(member.poll, 60)
        await asyncio.to_thread(member.commit, first, asynchronous=False)
        pass_time()

        async def effects() -> list[str]:
            found = await admin.diagnose()
            assert {x.subject.kind for x in found if x.code == "transaction_open"} == {
                "transactions"
            }
            return sorted(one.effect for one in found if one.severity != "note")

        held = ("MQTT session 'lamp'", "consumer group 'etl'", "its queue")
        await eventually(effects, [f"it holds back 1 message from {one}" for one in held])
    await asyncio.to_thread(member.close)


async def test_a_committed_transaction_is_refused_with_its_outcome(all_ports: World) -> None:
    world, admin = all_ports, all_ports.client.admin
    topic = await world.topic(partitions=1)
    producer = await kafka_transaction(world, topic)
    transaction = await sdk_transaction(world.client, topic)
    rows = await listed(world.client)
    await asyncio.to_thread(producer.commit_transaction, 30)
    await transaction.commit()

    assert sorted(one.protocol for one in rows) == ["grpc", "kafka"]
    for one in rows:
        with pytest.raises(InvalidArgument, match=f"{one.id} is already committed"):
            await admin.transactions.abort(one.id, namespace=one.namespace)
    for name in (HOSTILE, "0" * 16, "orders@scheduled:1:1:0:0", "a@scheduled:"):
        with pytest.raises(ResourceNotFound, match="no open transaction"):
            await admin.transactions.abort(name, namespace=namespace_of(topic))


async def test_a_list_loads_nothing_and_an_abort_follows_the_coordinator(
    world: World, pass_time
) -> None:
    topic, admin = await world.topic(), world.client.admin
    transaction = world.client.transaction(800)
    async with await world.client.create_producer(topic) as producer:
        await producer.send(b"open", transaction=transaction)
    (row,) = await listed(world.client)
    (coordinator,) = (one for one in loaded(world) if one.split("/")[-1] in TRANSACTION_TOPICS)
    await admin.topics.unload(topic)
    await admin.topics.unload(coordinator)
    pass_time()

    await eventually(lambda: listed(world.client), (row,))
    async with world.visitor("root") as visitor:
        await visitor.until(row.id, "transactions")
        assert "no consumer" not in (await visitor.until(f"{row.id}' has been open", "")).text
    assert not loaded(world)

    owner = (await admin.topics.stats(coordinator)).owner
    await asyncio.gather(
        admin.brokers.drain(owner), admin.transactions.abort(row.id, namespace=row.namespace)
    )
    with pytest.raises(TransactionAborted):
        await transaction.commit()
    await world.publish(topic, "later")
    assert [one.data for one in await admin.subscriptions.peek(topic, "billing", 5)] == [b"later"]


async def test_a_tenant_sees_and_aborts_only_its_own(all_ports: World) -> None:
    world = all_ports
    own, foreign = await world.topic(), await world.topic()
    namespace = namespace_of(own)
    await world.client.admin.permissions.grant("app", ["consume"], namespace=namespace)
    await sdk_transaction(world.client, foreign)
    (hidden,) = await listed(world.client)
    both = await sdk_transaction(world.client, foreign, own)
    login = {"auth_method": "token", "auth_data": token_of("root").encode()}

    async with (
        pulsar.connected(world.nodes[0].pulsar_address, **login) as raw,
        client_of(world, tenant_of(own)) as boss,
        client_of(world, "app") as consumer,
        aiohttp.ClientSession(
            headers={"Authorization": f"Bearer {token_of(tenant_of(own))}"}
        ) as http,
    ):
        of_pulsar = await PulsarTransaction.begin(raw, own)
        found = await boss.admin.transactions.list(page=PageRequest(sort="-age"))
        shared, alone = found.transactions
        assert (found.page.total, shared.protocol, alone.protocol) == (2, "grpc", "pulsar")
        assert tenant_of(foreign) not in repr(found) and alone.topics == (own,)
        assert await listed(boss, tenant=tenant_of(foreign)) == ()
        assert (shared.user, alone.user) == ("root", "root")
        assert [one.user for one in await listed(consumer)] == ["", ""]
        assert await listed(consumer, page=PageRequest("root")) == ()
        with pytest.raises(Unauthorized):
            await consumer.admin.transactions.abort(alone.id, namespace=namespace)
        with pytest.raises(Unauthorized, match="ask a superuser"):
            await boss.admin.transactions.abort(shared.id, namespace=namespace)
        with pytest.raises(ResourceNotFound):
            await boss.admin.transactions.abort(hidden.id, namespace=namespace)

        rest = Rest(world.nodes[1], http)
        status, page = await rest("GET", "transactions?search=PULSAR")
        assert (status, page["page"]["matching"]) == (200, 1)
        assert page["transactions"][0]["id"] == alone.id
        assert (await rest("POST", f"transactions/{namespace}/{alone.id}/abort"))[0] == 204
        assert (await rest("POST", f"transactions/{namespace}/{alone.id}/abort"))[0] == 412
        with pytest.raises(pulsar.Refused, match="aborted"):
            await of_pulsar.commit()
    await both.commit()


async def test_a_half_message_is_listed_diagnosed_and_rolled_back(
    all_ports: World, pass_time
) -> None:
    world, admin = all_ports, all_ports.client.admin
    async with rocketmq.connected(world.nodes[0].rocketmq_address, key=token_of("root")) as raw:
        kept, dropped = await raw.send_half("t", b"kept"), await raw.send_half("t", b"dropped")
        rows = sorted(await listed(world.client), key=lambda one: one.id)
        await raw.end("t", kept)
        pass_time()

        (finding,) = (x for x in await admin.diagnose() if x.code == "transaction_open")
        assert rows[1].transactional_id in finding.problem and rows[1].id in finding.command
        async with world.visitor("root") as visitor:
            page = await visitor.get(
                "transactions", **{"transactions-filter": finding.subject.name}
            )
            question = await visitor.submit(page, "abort-transaction")
            assert "No transaction is open" in (await visitor.confirm(question)).text

        with pytest.raises(InvalidArgument, match="already committed"):
            await admin.transactions.abort(rows[0].id)
        with pytest.raises(rocketmq.Refused, match="rolled back"):
            await raw.end("t", dropped)
        assert rocketmq.bodies(await raw.take("t")) == [b"kept"]


async def test_a_broker_that_does_not_list_is_named(world: World, monkeypatch) -> None:
    topic, admin = await world.topic(), world.client.admin
    transaction = await sdk_transaction(world.client, topic)
    (row,) = await listed(world.client)
    serve = TransactionCalls.ListTransactions

    async def unless_forwarded(self, request, reply):
        if request.forwarded:
            raise OperationTimeout("it is too busy")
        await serve(self, request, reply)

    with monkeypatch.context() as patch:
        patch.setattr(TransactionCalls, "ListTransactions", unless_forwarded)
        assert "b2" in (await admin.transactions.list()).page.unanswered
        with pytest.raises(ConnectionFailed, match="broker b2 may have it"):
            await admin.transactions.abort("nightly", namespace=row.namespace)
    await transaction.commit()
