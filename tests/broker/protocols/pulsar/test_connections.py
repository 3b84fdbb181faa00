"""Bad input, limits and flow control of a connection."""

from random import Random

import aiohttp
import pytest

from broker.api.requests import AccessMode
from broker.protocols.pulsar.errors import PulsarCode
from broker.protocols.pulsar.frames import encode
from broker.settings import PulsarLimits
from magnetar import Client, InitialPosition
from magnetar.entry.pulsar import split
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK, free_port
from tests.broker.protocols.pulsar.connecting import TOPIC, broker, refusal
from tests.broker.protocols.pulsar.raw import Refused, connected
from tests.client.entry.pulsar_batches import framed, single
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually


async def test_a_malformed_frame_closes_only_its_connection():
    before_login = [
        b"GET / HTTP/1.1\r\n\r\n",
        (1 << 20).to_bytes(4, "big") + bytes(4),
        encode("lookup"),
    ]
    after_login = [b"\x7f" + bytes(7), b"\0\0\0\5\0\0\0\1\xff", encode("connect"), encode("topics")]
    async with broker() as (node, _), connected(node.pulsar_address) as healthy:
        for frame in (*before_login, *after_login):
            async with connected(node.pulsar_address, frame in after_login) as client:
                client.writer.write(frame)
                await client.until_closed()

        await healthy.open_producer(TOPIC)


async def test_batches_and_commands_that_arrive_together_are_handled_in_order(monkeypatch):
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        await client.open_producer(TOPIC)
        await client.open_producer(TOPIC, producer_id=2)
        frames = []
        with monkeypatch.context() as patch:
            patch.setattr(client.writer, "write", frames.append)
            client.publish(b"before the close", 0)
            client.send("close_producer", stream_id=1, request_id=9)
            client.publish(b"after the close", 1)
            client.publish(b"before the invalid frame", 0, producer_id=2)

        client.writer.write(b"".join(frames) + b"\x7f" + bytes(7))
        await client.until_closed()

        async with await sdk.subscribe(
            TOPIC, "all", initial_position=InitialPosition.Earliest
        ) as consumer:
            values = [(await consumer.receive()).value for _ in range(2)]
        assert values == [b"before the close", b"before the invalid frame"]


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"messages": 1_000}, PulsarCode.NOT_ALLOWED),
        ({"transaction_low": 1}, PulsarCode.NOT_ALLOWED),
        ({"transaction_high": 1}, PulsarCode.NOT_ALLOWED),
        ({"marker_type": 21}, PulsarCode.NOT_ALLOWED),
        ({"properties": [{"key": b"large", "value": bytes(2_000)}]}, PulsarCode.NOT_ALLOWED),
        (None, PulsarCode.CHECKSUM),
    ],
)
async def test_after_a_refused_batch_no_later_one_is_stored(fields, code):
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        await sdk.admin.topics.create(TOPIC)
        await sdk.admin.policies.set({"max_message_size_bytes": 1_024}, topic=TOPIC)
        await client.open_producer(TOPIC)

        client.publish(b"first", 0)
        if fields is None:
            client.send("send", framed(*single(b"x")) + b"!", producer_id=1, sequence_id=1)
        else:
            client.publish(b"x", 1, **fields)
        client.publish(b"third", 2)
        await client.next("close_producer")

        [(_, receipt, _), (_, error, _)] = client.unread
        assert (receipt.sequence_id, error.sequence_id, error.code) == (0, 1, code)
        assert (await sdk.admin.topics.stats(TOPIC)).messages == 1


async def test_what_is_not_supported_is_refused_and_creates_nothing():
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        codes = [
            await refusal(client.subscribe(TOPIC, type=9)),
            await refusal(client.subscribe(TOPIC, type=0, key_shared={"mode": 1})),
            await refusal(client.subscribe(TOPIC, subscription="")),
            await refusal(client.open_producer("no://such/name")),
            await refusal(client.open_producer(TOPIC, access_mode=9)),
        ]

        assert set(codes) == {PulsarCode.NOT_ALLOWED}
        missing = client.request("get_partitions", "partitions", topic=TOPIC, may_create=False)
        assert await refusal(missing) is PulsarCode.TOPIC_NOT_FOUND
        assert not (await sdk.admin.topics.list("public/default")).topics


async def test_the_limits_of_connections_and_streams():
    limits = PulsarLimits(max_connections=1, max_streams=1, max_requests=1)
    async with broker(pulsar=limits) as (node, _), connected(node.pulsar_address) as client:
        async with connected(node.pulsar_address, log_in=False) as second:
            assert await refusal(second.log_in()) is PulsarCode.TOO_MANY_REQUESTS
            await second.until_closed()
        await client.subscribe(TOPIC)

        assert await refusal(client.open_producer(TOPIC)) is PulsarCode.NOT_ALLOWED
        await client.request("close_consumer", stream_id=1)
        await client.open_producer(TOPIC)


@pytest.mark.parametrize("log_in", [False, True])
async def test_a_silent_client_is_disconnected_and_frees_its_subscription(log_in):
    async with (
        broker(pulsar=PulsarLimits(keep_alive_s=0.5)) as (node, sdk),
        connected(node.pulsar_address, log_in) as client,
    ):
        if log_in:
            await client.subscribe(TOPIC)

        await client.until_closed()

        await sdk.subscribe(TOPIC, "s")


async def test_a_backlog_quota_does_not_block_the_acknowledgements_of_the_same_connection(
    monkeypatch,
):
    monkeypatch.setattr("broker.protocols.pulsar.producers.MAX_PAUSE_S", 0.05)
    async with (
        broker(pulsar=PulsarLimits(pending_bytes=4_096)) as (node, sdk),
        connected(node.pulsar_address) as client,
    ):
        await client.subscribe(TOPIC)
        await sdk.admin.policies.set({"backlog_quota_bytes": 5_000}, topic=TOPIC)
        payloads, received, confirmed, closes = [b"%1000d" % n for n in range(30)], [], 0, 0

        def send_unconfirmed() -> None:
            for number in range(confirmed, len(payloads)):
                client.publish(payloads[number], number)

        await client.open_producer(TOPIC)
        send_unconfirmed()
        for _ in range(10_000):
            client.unread.appendleft(
                command := await client.next("send_receipt", "close_producer", "deliver")
            )
            if command[0] == "deliver":
                body, [payload] = await client.receive()
                received.append(payload)
                client.send("ack", consumer_id=1, message_ids=[body.message_id])
                if len(received) == len(payloads):
                    break
            elif client.unread.popleft()[0] == "send_receipt":
                confirmed += 1
            else:
                closes += 1
                await client.open_producer(TOPIC)
                send_unconfirmed()

        assert received == payloads and closes


async def test_a_throttled_producer_that_is_paused_gets_its_receipts_and_is_closed(monkeypatch):
    monkeypatch.setattr("broker.protocols.pulsar.producers.MAX_PAUSE_S", 0.01)
    async with (
        broker(pulsar=PulsarLimits(pending_bytes=4_096)) as (node, sdk),
        connected(node.pulsar_address) as client,
    ):
        await client.subscribe(TOPIC)
        await client.open_producer(TOPIC)
        topic = node.broker.registry.get(TOPIC)
        [session] = topic.publishing.producers.values()
        await sdk.admin.policies.set({"publish_rate_bytes": 10}, topic=TOPIC)
        await eventually(lambda: session.is_limited)
        for number in range(8):
            client.publish(bytes(1_000), number)
        await eventually(lambda: session.barred)

        await sdk.admin.policies.set({"publish_rate_bytes": 1 << 30}, topic=TOPIC)

        assert (await client.expect("send_receipt")).sequence_id == 0
        await client.next("close_producer")
        assert topic.log.next_ordinal == 1


async def test_a_backlog_quota_that_rejects_closes_the_producer_and_refuses_it():
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        await client.open_producer(TOPIC)
        policies = {"backlog_quota_bytes": 500, "backlog_quota_policy": "producer_reject"}
        await sdk.admin.policies.set(policies, topic=TOPIC)

        async def is_closed():
            client.publish(bytes(1_000))
            return (await client.next("send_receipt", "close_producer"))[0] == "close_producer"

        await eventually(is_closed)
        assert await refusal(client.open_producer(TOPIC)) is PulsarCode.QUOTA_EXCEEDED


@pytest.mark.extended
async def test_a_consumer_that_reads_late_gets_everything():
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        await client.subscribe(TOPIC)
        producer = await sdk.create_producer(TOPIC)
        for number in range(40):
            await producer.send(bytes([number]) * (1 << 20))
        assert (await sdk.admin.subscriptions.stats(TOPIC, "s")).consumers[
            0
        ].delivered_messages < 40

        assert [(await client.receive())[1][0][0] for _ in range(40)] == [*range(40)]


async def test_statistics_and_the_console_name_the_protocol():
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        await client.open_producer(TOPIC)
        await client.subscribe(TOPIC, consumer_name="c")

        stats = await sdk.admin.topics.stats(TOPIC)
        own = await client.request("get_consumer_stats", "consumer_stats", consumer_id=1)

        assert (
            stats.producers[0].protocol == stats.subscriptions[0].consumers[0].protocol == "pulsar"
        )
        assert (own.consumer_name, own.type, own.permits) == ("c", "Exclusive", 1_000)
        page = f"http://{node.admin_address}/console/topic?topic={TOPIC}"
        async with aiohttp.request("GET", page) as response:
            assert (await response.text()).count("<td>pulsar</td>") == 2


@pytest.mark.parametrize("port", [None, 0])
async def test_http_lookup_names_the_pulsar_port_only_if_it_is_open(port):
    async with broker(pulsar_port=port) as (node, _):
        url = f"http://{node.admin_address}/lookup/v2/topic/persistent/public/default/t"
        async with aiohttp.request("GET", url) as response:
            found = await response.json()

        own = f"magnetar://{node.address}"
        assert found["nativeUrl"] == own
        assert found["brokerUrl"] == (own if port is None else f"pulsar://{node.pulsar_address}")


async def test_a_listener_has_its_own_address():
    listeners = {"outside": Address("broker.example", 16_650)}
    async with (
        broker(pulsar_listeners=listeners) as (node, _),
        connected(node.pulsar_address) as client,
    ):

        def lookup(listener: str):
            return client.request("lookup", "lookup_result", topic=TOPIC, listener=listener)

        assert (await lookup("Outside")).url == "pulsar://broker.example:16650"
        assert await refusal(lookup("other")) is PulsarCode.NOT_ALLOWED


async def test_the_clients_of_a_listener_s_port_need_not_name_it():
    listeners, port = {"outside": Address("broker.example", 16_650)}, free_port()
    async with (
        broker(pulsar_listeners=listeners, listener_ports={port: ("pulsar", "outside")}) as (
            node,
            _,
        ),
        connected(node.pulsar_address) as inside,
        connected(Address(LOOPBACK, port)) as outside,
    ):
        found = [await x.request("lookup", "lookup_result", topic=TOPIC) for x in (inside, outside)]

        assert [x.url for x in found] == [
            f"pulsar://{x}" for x in (node.pulsar_address, *listeners.values())
        ]


async def test_a_message_above_the_announced_size_comes_in_chunks_of_which_the_last_counts():
    large = Random(1).randbytes(6 << 20)
    async with broker() as (node, sdk), connected(node.pulsar_address, log_in=False) as client:
        max_bytes = (await client.log_in()).max_message_bytes
        await sdk.admin.policies.set({"max_message_size_bytes": 8 << 20}, topic=TOPIC)
        await client.subscribe(TOPIC, 1)
        await (await sdk.create_producer(TOPIC)).send(large)

        (_, early, first), (_, last, second) = [await client.next("deliver") for _ in range(2)]

        assert max(len(first), len(second)) <= max_bytes
        assert b"".join(split(one)[1] for one in (first, second)) == large
        for delivered, backlog in ((early, 1), (last, 0)):
            await client.acknowledge(delivered.message_id)
            assert (await sdk.admin.subscriptions.stats(TOPIC, "s")).backlog_messages == backlog


@pytest.mark.parametrize("kind", [1, 2], ids=["shared", "failover"])
async def test_a_higher_priority_level_gets_only_what_the_lower_one_cannot_take(kind):
    async with broker() as (node, _), connected(node.pulsar_address) as client:
        await client.subscribe(TOPIC, 9, type=kind, consumer_id=1, priority_level=5)
        await client.subscribe(TOPIC, 2, type=kind, consumer_id=2, priority_level=1)
        await client.open_producer(TOPIC)
        for _ in range(3):
            client.publish(b"x")

        assert [(await client.receive())[0].consumer_id for _ in range(2)] == [2, 2]
        if kind == 2:
            await client.request("close_consumer", stream_id=2)
        assert (await client.receive())[0].consumer_id == 1


async def test_topics_are_listed_by_kind():
    async with broker() as (node, _), connected(node.pulsar_address) as client:
        await client.open_producer(TOPIC, 1)
        await client.open_producer(f"non-{TOPIC}", 2)

        for mode, expected in enumerate(([TOPIC], [f"non-{TOPIC}"], [f"non-{TOPIC}", TOPIC])):
            found = await client.request(
                "get_topics", "topics", namespace="public/default", mode=mode
            )
            assert found.topics == expected
        assert not (await client.request("get_topics", "topics", namespace="no/such")).topics


@pytest.mark.parametrize("version", ["Pulsar-Java-v4", "Pulsar Go 0.20"])
async def test_a_terminated_topic_ends_producers_and_consumers_that_understand_it(version):
    async with (
        broker() as (node, sdk),
        connected(node.pulsar_address, client_version=version) as client,
    ):
        await client.open_producer(TOPIC)
        await client.subscribe(TOPIC)
        await sdk.admin.topics.terminate(TOPIC)

        client.publish(b"x")

        await client.next("close_producer")
        assert await refusal(client.open_producer(TOPIC)) is PulsarCode.TOPIC_TERMINATED
        assert [one[0] for one in client.unread] == ([] if "Go" in version else ["end_of_topic"])


async def test_a_broker_without_the_port_is_named_by_lookups_and_the_doctor():
    async with (
        InProcessCluster() as made,
        made.broker("b1", pulsar_port=0) as node,
        made.broker("b2") as other,
        Client(f"magnetar://{node.address}") as sdk,
        connected(node.pulsar_address) as client,
    ):

        async def is_diagnosed():
            return [one for one in await sdk.admin.diagnose() if one.code == "protocol_missing"]

        await eventually(is_diagnosed)
        with pytest.raises(Refused, match=f"{other.address}, does not serve Pulsar"):
            for number in range(50):
                await client.request("get_partitions", "partitions", topic=f"t{number}")
                await client.request("lookup", "lookup_result", topic=f"t{number}")


async def test_the_console_shows_the_compaction_of_a_topic():
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        await client.open_producer(TOPIC)
        client.publish(b"x", partition_key=b"k")
        await client.expect("send_receipt")
        await sdk.admin.topics.compact(TOPIC)

        async def is_shown():
            page = f"http://{node.admin_address}/console/topic?topic={TOPIC}"
            async with aiohttp.request("GET", page) as response:
                return "Compaction: <b>success</b>" in await response.text()

        await eventually(is_shown)


async def test_a_producer_that_a_quota_refuses_fences_nobody():
    async with broker() as (node, sdk), connected(node.pulsar_address) as client:
        await client.open_producer(TOPIC, access_mode=AccessMode.EXCLUSIVE)
        await sdk.admin.subscriptions.create(TOPIC, "s")
        client.publish(bytes(3000))
        await client.expect("send_receipt")
        quota = {"backlog_quota_bytes": 1000, "backlog_quota_policy": "producer_reject"}
        await sdk.admin.policies.set(quota, topic=TOPIC)
        await eventually(node.broker.registry.get(TOPIC).publish_gate.quota_refusal)

        opening = client.open_producer(TOPIC, 2, access_mode=AccessMode.EXCLUSIVE_WITH_FENCING)

        assert await refusal(opening) is PulsarCode.QUOTA_EXCEEDED
        assert len((await sdk.admin.topics.stats(TOPIC)).producers) == 1


async def test_a_producer_fences_another_of_the_same_name():
    fields = {"producer_name": "leader", "access_mode": AccessMode.EXCLUSIVE_WITH_FENCING}
    async with (
        broker() as (node, _),
        connected(node.pulsar_address) as former,
        connected(node.pulsar_address) as successor,
    ):
        epoch = (await former.open_producer(TOPIC, **fields)).topic_epoch

        assert (await successor.open_producer(TOPIC, **fields)).topic_epoch > epoch

        await former.expect("close_producer")
        returning = former.open_producer(TOPIC, topic_epoch=epoch, **fields)
        assert await refusal(returning) is PulsarCode.PRODUCER_FENCED
