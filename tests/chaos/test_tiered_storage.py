"""A topic is offloaded to SeaweedFS while its owner and the store are killed.

Then each protocol reads it, and a topic with the same messages that stayed on the bookies.
"""

import asyncio
from contextlib import ExitStack, closing
from hashlib import sha256
from itertools import islice
from random import Random

import confluent_kafka
import pika
import pulsar
import pytest

from magnetar import InitialPosition, MessageId, sync
from magnetar.errors import NotFound
from magnetar.scheduled_id import parse_any_id
from metadata import paths
from metadata.topics import all_topics
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from server.local.processes import stop
from server.security import Security
from tests.broker.protocols.pulsar.cluster import EARLIEST, SILENT
from tests.broker.protocols.rocketmq.raw import connected
from tests.chaos.mqtt_device import Device
from tests.chaos.seaweedfs import BUCKET, SeaweedFs
from tests.programs import needs
from tests.s3_server import KEYS
from tests.support.waiting import eventually_blocking

MIB = 1 << 20
COLD, WARM = "cold", "warm"
LEDGERS, ENTRIES, BATCH, MESSAGE_BYTES = 3, 150, 4, 16 << 10
"""A ledger is a multipart upload of two parts."""
COUNT = LEDGERS * ENTRIES * BATCH
CACHE_BYTES = 6 * MIB
LIMIT_S = 180

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), needs("micromamba")]


def id_of(one: pulsar.MessageId) -> tuple[int, int, int]:
    return one.ledger_id(), one.entry_id(), one.batch_index()


def fields_of(one: MessageId) -> tuple[int, int, int]:
    return one.ledger_id, one.entry_id, one.batch_index


def publish(cluster, topic: str, payloads: list[bytes]) -> list[tuple[int, int, int]]:
    """Send batches of a fixed size, and return the ids."""
    ids = []
    with closing(pulsar.Client(cluster.pulsar_url, logger=SILENT)) as client:
        producer = client.create_producer(
            topic,
            batching_enabled=True,
            batching_max_messages=BATCH,
            batching_max_publish_delay_ms=1_000 * LIMIT_S,
            block_if_queue_full=True,
        )
        for number, payload in enumerate(payloads):
            producer.send_async(
                payload,
                lambda _result, one: ids.append(id_of(one)),
                properties={"number": str(number)},
                partition_key=f"key/{number // BATCH}",
                event_timestamp=number + 1,
            )
        eventually_blocking(lambda: len(ids) == len(payloads), timeout_s=LIMIT_S, pause_s=0.1)
    return ids


def mqtt_device(cluster, topic: str):
    device = Device([*cluster.mqtt_ports.values()], "reader")
    device.client.username_pw_set(f"public/default/{topic}/any")
    return closing(device)


def amqp_connection(cluster):
    return pika.BlockingConnection(pika.URLParameters(f"{cluster.amqp_url()}?heartbeat=0"))


# Each reader returns a tuple for each message: its bytes, its id or offset, and other fields.


def read_sdk(cluster, topic):
    with sync.Client(cluster.service_url) as client:
        consumer = client.subscribe(topic, "sdk", initial_position=InitialPosition.Earliest)
        found = [consumer.receive(1_000 * LIMIT_S) for _ in range(COUNT)]
    return [(x.data, fields_of(x.message_id), dict(x.properties)) for x in found]


def read_pulsar(cluster, topic):
    with closing(pulsar.Client(cluster.pulsar_url, logger=SILENT)) as client:
        consumer = client.subscribe(topic, "pulsar", **EARLIEST)
        found = [consumer.receive(1_000 * LIMIT_S) for _ in range(COUNT)]
        return [
            (x.data(), id_of(x.message_id()), x.partition_key(), x.event_timestamp()) for x in found
        ]


def read_kafka(cluster, topic):
    settings = {"bootstrap.servers": cluster.kafka_servers, "group.id": "kafka", "check.crcs": True}
    with closing(confluent_kafka.Consumer(settings | {"enable.auto.commit": False})) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        found = consumer.consume(COUNT, LIMIT_S)
        return [(x.value(), x.offset(), x.key(), x.headers(), x.error()) for x in found]


def read_amqp(cluster, topic):
    with amqp_connection(cluster) as connection:
        channel = connection.channel()
        found = islice(channel.consume(topic, auto_ack=True, inactivity_timeout=LIMIT_S), COUNT)
        return [(body, x.delivery_tag, x.routing_key, fields.headers) for x, fields, body in found]


def read_mqtt(cluster, topic):
    with mqtt_device(cluster, topic) as device:
        device.until(lambda: len(device.messages) >= COUNT)
    return [(one.payload, one.topic, one.qos) for one in device.messages]


def read_rocketmq(cluster, topic):
    async def read():
        async with connected(f"{LOOPBACK}:{cluster.rocketmq_ports['broker-1']}") as raw:
            return await raw.take(topic, COUNT + 1, ack=True)

    # Only the messages of one key are in order.
    found = sorted(asyncio.run(read()), key=lambda one: int(one.user_properties["number"]))
    return [
        (x.body, fields_of(parse_any_id(x.system_properties.message_id)), dict(x.user_properties))
        for x in found
    ]


READERS = (read_pulsar, read_sdk, read_kafka, read_amqp, read_mqtt, read_rocketmq)


def places(cluster, topic: str) -> list[str]:
    """Return where each ledger is, from the topic's record and the ledger's own."""

    async def place(store, ledger_id) -> str:
        try:
            await store.get(paths.ledger(ledger_id))
        except NotFound:
            return "store"
        return "bookies"

    async def read():
        async with Security().session(cluster.metadata_url, None) as store:
            [record] = [one async for one in all_topics(store) if one.name.endswith(f"/{topic}")]
            return [await place(store, one.ledger_id) for one in record.ledgers[:LEDGERS]]

    return asyncio.run(read())


def owner(cluster) -> str:
    return asyncio.run(cluster.owner_of(COLD))


def kill_the_owner_during_an_upload(cluster, store) -> None:
    name = owner(cluster)
    uploads = eventually_blocking(store.unfinished_uploads, timeout_s=LIMIT_S, pause_s=0.1)
    cluster.kill(name)
    cluster.start_again(name)
    assert uploads <= store.unfinished_uploads(), "the upload had ended before the kill"


def kill_the_store_during_an_upload(cluster, store, client) -> None:
    old, name = store.unfinished_uploads(), owner(cluster)
    uploads = eventually_blocking(
        lambda: store.unfinished_uploads() - old, timeout_s=LIMIT_S, pause_s=0.1
    )
    store.kill()
    eventually_blocking(
        lambda: "offloading was postponed" in cluster.children[name].log_end(10_000),
        timeout_s=LIMIT_S,
        pause_s=0.1,
    )
    cluster.restart(*{*cluster.broker_names} - {name})
    for topic in (COLD, WARM):
        with client.create_producer(topic) as producer:
            producer.send(b"while the store is down", properties={"number": str(COUNT)})
    store.start()
    assert not uploads & {*store.keys()}, "the upload had ended before the kill"


def comparable(found, ids) -> list[tuple]:
    """Replace the bytes by a digest, and the id that a producer got by the message's number."""
    numbers = {one: number for number, one in enumerate(ids)}
    return [
        (sha256(body).digest(), numbers.get(at, at), *more) for body, at, *more in found[:COUNT]
    ]


def test_every_protocol_reads_the_same_from_the_store_as_from_the_bookies(
    tmp_path, no_aws_variables
):
    random = Random(1)
    payloads = [random.randbytes(MESSAGE_BYTES) for _ in range(COUNT)]
    keys = tmp_path / "keys"
    keys.write_text(f"aws_access_key_id={KEYS.key_id}\naws_secret_access_key={KEYS.secret}\n")
    with ExitStack() as stack:
        store = stack.enter_context(closing(SeaweedFs(tmp_path / "seaweedfs")))
        store.start()
        cluster = ProcessCluster(
            tmp_path / "cluster",
            bookies=1,
            policies=dict.fromkeys(["ensemble_size", "write_quorum", "ack_quorum"], "1")
            | {
                "max_ledger_entries": str(ENTRIES),
                "retention_minutes": "-1",
                "retention_bytes": "-1",
            },
            broker_options=[
                f"--object-store=s3://{BUCKET}/magnetar",
                f"--object-store-endpoint={store.endpoint}",
                f"--object-store-credentials={keys}",
                "--set=offload.rate_bytes=3MiB",
                f"--set=offload.cache_bytes={CACHE_BYTES}",
                "--set=internal.offload.retry_max_s=1",
                "--set=offload.sweep_interval_s=5",
                "--set=maintenance_interval_s=1",
            ],
            **dict.fromkeys(["pulsar", "kafka", "amqp", "mqtt", "rocketmq"], True),
        )
        stack.enter_context(cluster)
        client = stack.enter_context(sync.Client(cluster.service_url))
        ids = {}
        for topic in (COLD, WARM):
            client.admin.topics.create(topic)
            with amqp_connection(cluster) as connection:
                connection.channel().queue_declare(topic, durable=True)
            with mqtt_device(cluster, topic) as device:
                device.subscribe("#", 1)
            ids[topic] = publish(cluster, topic, payloads)
        assert [at[1:] for at in ids[COLD]] == [at[1:] for at in ids[WARM]]

        at_once = {"offload_threshold_bytes": 0, "offload_deletion_lag_ms": 0}
        client.admin.policies.set(at_once, topic=COLD)
        kill_the_owner_during_an_upload(cluster, store)
        kill_the_store_during_an_upload(cluster, store, client)
        eventually_blocking(
            lambda: places(cluster, COLD) == ["store"] * LEDGERS, timeout_s=LIMIT_S, pause_s=0.1
        )
        assert places(cluster, WARM) == ["bookies"] * LEDGERS
        stop(cluster.children[name] for name in cluster.broker_names)
        cluster.start_again(*cluster.broker_names)

        for read in READERS:
            found, sent_bytes = {}, {}
            for topic in (COLD, WARM):
                client.admin.topics.unload(topic)
                before = store.sent_bytes()
                messages = read(cluster, topic)
                sent_bytes[topic] = store.sent_bytes() - before
                assert [one[0] for one in messages[:COUNT]] == payloads, (read.__name__, topic)
                found[topic] = comparable(messages, ids[topic])
            print(f"{read.__name__}: {COUNT} messages; bytes from the store: {sent_bytes}")
            assert found[COLD] == found[WARM], read.__name__
            assert sent_bytes[COLD] >= COUNT * MESSAGE_BYTES - CACHE_BYTES, read.__name__

        for topic in (COLD, WARM):
            client.admin.topics.delete(topic, force=True)
        eventually_blocking(lambda: len(store.keys()) == 1, timeout_s=LIMIT_S, pause_s=0.1)
        print("the bucket has", store.keys())
        assert "/marker-" in store.keys()[0]
        logs = "".join(child.log.read_text() for child in cluster.children.values())
        assert KEYS.secret not in logs and "Traceback" not in logs
