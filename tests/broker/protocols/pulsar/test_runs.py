"""Runs are encoded once for all consumers, and their keys and acknowledgements are read cheaply."""

import pytest

from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.message_ids import acknowledged_position
from broker.protocols.pulsar.runs import COPIED_BYTES, RunEncoder, entry_ids_of
from broker.topic.log.entry_keys import keys_of
from broker.topic.log.stored_entry import StoredEntry
from magnetar.entry import Prefix, encode_prefix, parse_header
from tests.broker.protocols.pulsar.connecting import TOPIC, broker
from tests.broker.protocols.pulsar.raw import connected
from tests.client.entry.pulsar_batches import batch, foreign, single


async def test_consumers_with_other_ids_and_epochs_get_their_own_frames(monkeypatch):
    encoded = []
    encode = RunEncoder._encode
    monkeypatch.setattr(RunEncoder, "_encode", lambda x, y: encoded.extend(y) or encode(x, y))
    epochs = {1: None, 2: None, 300: 7, (1 << 64) - 1: (1 << 64) - 1}
    values = [b"small", bytes(COPIED_BYTES), b""]
    async with broker() as (node, _), connected(node.pulsar_address) as client:
        await client.open_producer(TOPIC)
        client.publish(b"opens the ledger")
        await client.expect("send_receipt")
        for number, epoch in epochs.items():
            own = {"consumer_id": number, "consumer_epoch": epoch, "initial_position": 0}
            await client.subscribe(TOPIC, subscription=f"s{number}", **own)

        for value in values:
            client.publish(value)
        received = [await client.receive() for _ in range(len(values) * len(epochs))]

    for number, epoch in epochs.items():
        own = [(body, payloads) for body, payloads in received if body.consumer_id == number]
        assert [(x.message_id.entry_id, *y) for x, y in own] == [*enumerate(values, 1)]
        assert {(x.HasField("consumer_epoch"), x.consumer_epoch) for x, _ in own} == {
            (epoch is not None, epoch or 0)
        }
    assert len(encoded) == len(values) * (len(epochs) - 1)  # the first two share theirs


@pytest.mark.parametrize("kind", [0, 1], ids=["individual", "cumulative"])
@pytest.mark.parametrize("command", ["close", "statistics", "unsubscribe"])
async def test_a_command_follows_the_acknowledgements_without_a_receipt(monkeypatch, command, kind):
    monkeypatch.setattr("broker.topic.subscriptions.write_timer.INTERVAL_S", 1e12)
    monkeypatch.setattr("broker.topic.subscriptions.write_timer.COLLECT_S", 1e12)
    async with broker() as (node, _), connected(node.pulsar_address) as client:
        await client.open_producer(TOPIC)
        await client.subscribe(TOPIC)
        client.publish(b"done")
        body, _ = await client.receive()
        (topic,) = node.broker.registry.all()
        subscription = topic.subscription_named("s")

        client.send("ack", consumer_id=1, type=kind, message_ids=[body.message_id])
        client.send("ping")
        await client.next("pong")
        assert subscription.progress.cursor.floor == 0

        if command == "close":
            await client.request("close_consumer", stream_id=1)
            assert subscription.durable_floor == 1
        elif command == "statistics":
            stats = await client.request("get_consumer_stats", "consumer_stats", consumer_id=1)
            assert (stats.unacknowledged, stats.backlog) == (0, 0)
        else:
            await client.request("unsubscribe", consumer_id=1)
            assert not topic.collect_timer._due


@pytest.mark.parametrize(
    ("ids", "is_read"),
    [
        ([(5, 9), (5, 0), (5, 9)], True),
        ([(5, 1), (6, 1)], False),
        ([(5, 1), (5, 1 << 61)], False),
        ([((1 << 64) - 1, 1)], False),
        ([(5, 1), (5, None)], False),
        ([(5, 1), (5, 2, [6])], False),
        ([], False),
    ],
)
def test_only_ids_of_whole_entries_in_one_ledger_are_read_as_columns(ids, is_read):
    names = "ledger_id", "entry_id", "pending"
    request = pb.Ack(message_ids=[dict(zip(names, one, strict=False)) for one in ids])

    found = entry_ids_of(request)

    assert (found is not None) == is_read
    assert found is None or [*found] == [*map(acknowledged_position, request.message_ids)]


KEYS = [
    {},
    {"partition_key": b"k"},
    {"partition_key": b""},
    {"partition_key": b"\xff"},
    {"partition_key": b"k", "null_partition_key": True},
    {"partition_key": b"k", "ordering_key": b"o"},
    {"ordering_key": b""},
]


@pytest.mark.parametrize(
    "sent",
    [
        *(single(b"v", **fields) for fields in KEYS),
        *(batch([(b"v", fields)], partition_key=b"of the batch") for fields in KEYS),
        *(batch([(b"v", fields) for fields in KEYS], compression=codec) for codec in range(5)),
        single(b"v", partition_key=b"k", chunks=2),
    ],
)
def test_keys_are_those_of_the_converted_batch(sent, monkeypatch):
    stored = foreign(*sent)
    entry = StoredEntry(
        1, 0, 0, parse_header(stored).count, 1, encode_prefix(Prefix(0, 1, 0)) + stored
    )
    expected = entry.view().keys()
    monkeypatch.delattr("magnetar.entry.pulsar.to_columns")

    assert keys_of(entry) == (expected and [*expected])
