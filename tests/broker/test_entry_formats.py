"""Batches of version 2 work with every feature, and a client that cannot read them is refused."""

import grpc
import pytest
from crc32c import crc32c

from broker.selector import parse_filter
from magnetar.entry import Attribute, EntryView, Formats, parse_header, parse_prefix
from magnetar.errors import NotSupported
from magnetar.runtime.clock import SystemClock
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.broker_pb2_grpc import BrokerStub
from tests.broker.dead_lettering import DeadLetterSource, dead_letters
from tests.broker.redriving import messages
from tests.broker.served import served
from tests.broker.topic.replication.clusters import clusters
from tests.broker.topic.schedule.scheduled import HOUR_MS, pass_time, until_stored
from tests.broker.world import TOPIC, Publisher, Subscriber, world
from tests.client.entry.pulsar_batches import batch, foreign
from tests.support.waiting import eventually

SENT = batch(
    [
        (b"red one", {"properties": [{"key": b"color", "value": b"red"}]}),
        (b"", {"partition_key": b"\xff", "null_value": True}),
    ],
    compression=4,
)


async def published(publisher: Publisher, encoded: bytes):
    expected = len(publisher.receipts) + 1
    publisher.session.publish(encoded)
    await eventually(lambda: len(publisher.receipts) == expected)
    return publisher.receipts[-1]


async def test_a_foreign_batch_is_delivered_unchanged_unless_a_filter_cuts_it():
    async with world() as made:
        node = await made.broker()
        subscriber = await Subscriber.open(node)
        filtered = await Subscriber.open(node, "f", filter=parse_filter("", "color = 'red'"))
        await published(await Publisher.open(node, "p"), foreign(*SENT))

        assert await subscriber.receive(2) == [b"red one", b""]
        assert await filtered.receive(1) == [b"red one"]
        assert parse_prefix(subscriber.deliveries[0].entry)[1] == foreign(*SENT)


@pytest.mark.parametrize("formats", [0, Formats.EXTENDED | Formats.PULSAR])
@pytest.mark.parametrize("is_pull", [False, True])
async def test_a_consumer_that_cannot_read_all_formats_is_told_to_upgrade(formats, is_pull):
    opening = pb.OpenConsumer(
        topic=TOPIC, subscription="s", consumer_name="c", durable=True, entry_formats=formats
    )
    async with world() as made, served(made) as server:
        topic = await server.node.topic()
        async with grpc.aio.insecure_channel(server.address) as channel:
            stub = BrokerStub(channel)
            if is_pull:
                reply = await stub.Receive(pb.ReceiveRequest(consumer=opening, max_messages=1))
            else:
                reply = await stub.Consume([pb.ConsumeRequest(open=opening)]).read()

        assert reply.error.code == pb.NOT_SUPPORTED
        assert reply.error.message.endswith("upgrade the SDK to release 0.7 or newer")
        assert not [*topic.subscription_names()]


async def test_a_batch_of_an_unknown_protocol_is_refused():
    unknown = bytearray(foreign(*SENT))
    unknown[-parse_header(unknown).stored_bytes] = 9
    unknown[:4] = crc32c(unknown[4:]).to_bytes(4, "little")
    async with world() as made:
        node = await made.broker()
        receipt = await published(await Publisher.open(node, "p"), bytes(unknown))

        assert isinstance(receipt.error, NotSupported)
        assert not await messages(node)


async def test_a_batch_without_deduplication_neither_counts_nor_is_taken_for_a_duplicate():
    async with world() as made:
        node = await made.broker()
        publisher = await Publisher.open(node, "p")
        for ids in (None, (0, 1), None, (0, 1)):
            assert (await published(publisher, foreign(*SENT, ids=ids))).error is None

        assert len(await messages(node)) == 6
        assert (await Publisher.open(node, "p")).session.last_sequence_id == 1


async def test_a_peer_gets_a_foreign_batch_unchanged_and_search_finds_it():
    async with clusters("east", "west") as (east, west):
        producer = await east.client.create_producer(TOPIC, producer_name="p")
        await producer.send_batch(foreign(*SENT, ids=(0, 1)))
        await east.drained()

        first, second = await west.messages()
        assert (first.data, first.entry.view.converted) == (b"red one", True)
        assert second.is_null
        found = east.client.admin.messages.search(TOPIC, contains=b"red o")
        assert [one.data async for page in found for one in page.messages] == [b"red one"]


MIXED = {"schema_versions": [1, 1, 2, 2, 2], "attributes": [0, 0, 0, Attribute.OPAQUE, 0]}


def batch_sizes(found: list[tuple[EntryView, int]]) -> list[int]:
    return [view.count for view, index in found if not index]


async def test_due_messages_share_an_entry_only_with_those_of_their_schema_version():
    async with world() as made:
        node = await made.broker()
        publisher = await Publisher.open(node, "p")
        due_ms = [SystemClock().wall_ms() + HOUR_MS] * 5
        await published(publisher, publisher.batch(*[b"x"] * 5, deliver_at_ms=due_ms, **MIXED))
        await pass_time(node, 2 * HOUR_MS)
        await until_stored(node, 5)

        assert batch_sizes(await messages(node)) == [2, 1, 1, 1]


async def test_dead_letters_share_an_entry_only_with_those_of_their_schema_version():
    async with world() as made:
        node = await made.broker()
        publisher = await Publisher.open(node, "p")
        receipt = await published(publisher, publisher.batch(*[b"x"] * 5, **MIXED))
        source = await DeadLetterSource.open(node)
        await source.give(receipt.ledger_id, receipt.entry_id, 0b11111)
        await source.wait_done()

        assert batch_sizes(await dead_letters(node)) == [2, 1, 1, 1]
