"""Every column of the entry format survives each way of copying a message, or is listed as
dropped on purpose."""

from collections.abc import Awaitable, Callable
from dataclasses import fields
from typing import Any

import pytest
from crc32c import crc32c

from broker.selector import parse_filter
from broker.topic.forwarding.redrive import Redrive
from broker.topic.schedule.interface import ScheduleResult
from magnetar.cluster_names import CLUSTERS_PROPERTY
from magnetar.entry import (
    Attribute,
    Columns,
    EntryView,
    Flag,
    Provenance,
    encode_batch,
    encode_provenance,
    parse_prefix,
    parse_provenance,
    select,
)
from magnetar.entry.headers import encode_headers
from magnetar.entry.layout import COLUMNS, Column
from magnetar.receiving.picked_view import PickedView
from magnetar.runtime.clock import SystemClock
from tests.broker.dead_lettering import DEAD, DeadLetterSource, dead_letters
from tests.broker.redriving import REQUEST, messages
from tests.broker.topic.replication.clusters import clusters
from tests.broker.topic.schedule.scheduled import HOUR_MS, pass_time, place_of, until_stored
from tests.broker.world import TOPIC, Node, Publisher, Subscriber, world
from tests.support.waiting import eventually

Message = tuple[EntryView, int]

PAYLOADS = [b"other", b"followed"]
"""The tests follow the second message, so that a copy from the wrong index is noticed."""
DUE_MS = SystemClock().wall_ms() + 24 * HOUR_MS
SAMPLES: dict[str, list[Any]] = {
    "checksums": [crc32c(payload) for payload in PAYLOADS],
    "sequence_ids": [3, 8],
    "event_times_ms": [11, 12],
    "deliver_at_ms": [DUE_MS + 1_000 * HOUR_MS, DUE_MS],
    "expires_after_ms": [2_000 * HOUR_MS, 3_000 * HOUR_MS],
    "partition_keys": ["p0", "p1"],
    "ordering_keys": ["o0", "o1"],
    "tags": ["red", "green"],
    "provenance": [encode_provenance(Provenance("first", number, 5)) for number in (40, 41)],
    "properties": [{CLUSTERS_PROPERTY: "east"}, {"size": "9"}],
    "attributes": [Attribute.BINARY_PARTITION_KEY, Attribute.BINARY_ORDERING_KEY],
    "priorities": [1, 2],
    "schema_versions": [4, 5],
    "headers": [encode_headers([(b"h", value)]) for value in (None, b"\xff")],
    "envelopes": [b"\x03first", b"\x03second"],
}

ALREADY_DUE = {"deliver_at_ms": "only messages that are due are in the log"}
RENUMBERED = {"sequence_ids": "the broker numbers its batch; the provenance has the producer's id"}
NO_EXPIRY = {"expires_after_ms": "a dead letter must not expire before it is examined"}
OTHER_SCHEMAS = {"schema_versions": "each topic numbers its own schemas"}


def batch(*, delayed: bool = False) -> bytes:
    columns = Columns(**SAMPLES)
    if not delayed:
        columns.deliver_at_ms = None
    return encode_batch("p", 3, PAYLOADS, publish_time_ms=1, columns=columns)


async def publish(node: Node, *, delayed: bool = False) -> Publisher:
    publisher = await Publisher.open(node, "p")
    publisher.session.publish(batch(delayed=delayed))
    await eventually(lambda: bool(publisher.receipts))
    assert publisher.receipts[0].error is None
    return publisher


async def selected() -> Message:
    return EntryView(select(EntryView(batch(delayed=True)), [1])), 0


async def filtered() -> Message:
    async with world() as made:
        node = await made.broker()
        subscriber = await Subscriber.open(node, filter=parse_filter("green", ""))
        await publish(node)
        await subscriber.receive(1)
        [delivery] = subscriber.deliveries
        return PickedView(parse_prefix(delivery.entry)[1], delivery.picked), 1


async def fire(node: Node) -> Message:
    await pass_time(node, 48 * HOUR_MS)
    await until_stored(node, 1)
    [message] = await messages(node)
    return message


async def delayed() -> Message:
    async with world() as made:
        node = await made.broker()
        await publish(node, delayed=True)
        return await fire(node)


async def delayed_in_a_run() -> Message:
    async with world() as made:
        node = await made.broker()
        await publish(node, delayed=True)
        schedule = (await node.topic()).schedule
        schedule.reduce()
        await eventually(lambda: bool(schedule.core.runs))
        return await fire(node)


async def rescheduled() -> Message:
    async with world() as made:
        node = await made.broker()
        [receipt] = (await publish(node, delayed=True)).receipts
        schedule = (await node.topic()).schedule
        assert await schedule.move(place_of(receipt, 1), DUE_MS + 1) is ScheduleResult.MOVED
        return await fire(node)


async def dead_letter(node: Node) -> Message:
    [receipt] = (await publish(node)).receipts
    source = await DeadLetterSource.open(node)
    await source.give(receipt.ledger_id, receipt.entry_id, 0b10)
    await source.wait_done()
    [message] = await dead_letters(node)
    return message


async def dead_lettered() -> Message:
    async with world() as made:
        return await dead_letter(await made.broker())


async def redriven() -> Message:
    async with world() as made:
        node = await made.broker()
        await dead_letter(node)
        await Redrive(await node.topic(DEAD), REQUEST, node.clock, lambda _progress: None).run()
        return (await messages(node))[len(PAYLOADS)]


async def replicated() -> Message:
    """The first message stays in `east`, so the batch is rebuilt for `west`."""
    async with clusters("east", "west") as (east, west):
        producer = await east.client.create_producer(TOPIC, producer_name="p")
        await producer.send_batch(batch())
        await east.drained()
        [message] = await west.messages()
        return message.entry.view, message.index


DROPPED: dict[Callable[[], Awaitable[Message]], dict[str, str]] = {
    selected: {},
    filtered: ALREADY_DUE,
    delayed: ALREADY_DUE | RENUMBERED,
    delayed_in_a_run: ALREADY_DUE | RENUMBERED,
    rescheduled: ALREADY_DUE | RENUMBERED,
    dead_lettered: ALREADY_DUE | RENUMBERED | NO_EXPIRY | OTHER_SCHEMAS,
    redriven: ALREADY_DUE | RENUMBERED | NO_EXPIRY | OTHER_SCHEMAS,
    replicated: ALREADY_DUE | OTHER_SCHEMAS,
}
"""For each way of copying a message, the columns that it drops and why."""


def survived(column: Column, view: EntryView, index: int) -> bool:
    found, sent = view.value(column, index), SAMPLES[column.name][1]
    if column.flag == Flag.SEQUENCE_IDS:  # consecutive ids need no column
        return bool(view.sequence_id(index) == sent)
    if found is not None and column.flag == Flag.PROPERTIES:  # a broker may add its own
        return bool(sent.items() <= found.items())
    if found is not None and column.flag == Flag.PROVENANCE:
        return parse_provenance(found)._replace(scheduled=None) == parse_provenance(sent)
    return bool(found == sent)


def test_the_table_has_every_column_of_the_format() -> None:
    flags = {value for name, value in vars(Flag).items() if name.isupper()}
    others = {Flag.LENGTHS, Flag.DERIVED, Flag.FOREIGN, Flag.NO_DEDUPLICATION, Flag.TRANSACTION}
    names = sorted(column.name for column in COLUMNS)

    assert sorted(column.flag for column in COLUMNS) == sorted(flags - others)
    assert sorted(field.name for field in fields(Columns)) == names
    assert sorted(SAMPLES) == names


@pytest.mark.parametrize("column", COLUMNS, ids=lambda column: column.name)
def test_a_column_is_decoded_as_it_was_encoded(column: Column) -> None:
    first, second = SAMPLES[column.name]

    assert len({repr(first), repr(second), repr(column.default)}) == 3
    assert EntryView(batch(delayed=True)).values(column, [0, 1]) == [
        first,
        second,
    ]


@pytest.mark.parametrize("copy", DROPPED)
async def test_a_copy_lacks_only_the_columns_that_are_dropped_on_purpose(
    copy: Callable[[], Awaitable[Message]],
) -> None:
    view, index = await copy()

    assert view.header.flags & Flag.DERIVED
    assert view.payload(index) == PAYLOADS[1]
    assert {column.name for column in COLUMNS if not survived(column, view, index)} == set(
        DROPPED[copy]
    )
