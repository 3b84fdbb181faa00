"""Typed messages: the schemas, and their use by every kind of producer and consumer."""

import subprocess
import sys
import threading
from dataclasses import dataclass
from datetime import date
from enum import Enum

import pytest
from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp
from pydantic import BaseModel, Field, computed_field

from magnetar import DeadLetterPolicy, InitialPosition, ProducerInterceptor
from magnetar.errors import InvalidArgument, InvalidPayload, NotSupported
from magnetar.schema import (
    AvroSchema,
    BytesSchema,
    JsonSchema,
    ProtobufNativeSchema,
    Schema,
    StringSchema,
    decoded,
    encoded,
)
from magnetar.sync import THREAD, Client

WAIT_MS = 30_000
EARLIEST = InitialPosition.Earliest


@dataclass
class Line:
    item: str
    count: int


@dataclass
class Delivery:
    day: date
    lines: list[Line]


class Order(BaseModel):
    order_id: int = Field(alias="orderId")


class Strict(BaseModel, extra="forbid"):
    count: int

    @computed_field
    def double(self) -> int:
        return 2 * self.count


class Size(Enum):
    SMALL = "S"


class Reversed(Schema[bytes]):
    def encode(self, obj):
        return obj[::-1]

    def decode(self, data):
        return data[::-1]


LINE = {
    "type": "record",
    "name": "Line",
    "fields": [{"name": "item", "type": "string"}, {"name": "count", "type": "int"}],
}


@pytest.mark.parametrize(
    ("schema", "value", "payload"),
    [
        (BytesSchema(), b"\xff", b"\xff"),
        (StringSchema(), "größe", "größe".encode()),
        (StringSchema(), "", b""),
        (JsonSchema(), None, b"null"),
        (JsonSchema(dict), {"ö": [1]}, '{"ö":[1]}'.encode()),
        (JsonSchema(Order), Order(orderId=7), b'{"orderId":7}'),
        (JsonSchema(list[Line]), [Line("a", 1)], b'[{"item":"a","count":1}]'),
        (
            JsonSchema(Delivery),
            Delivery(date(2026, 1, 2), [Line("a", 1)]),
            b'{"day":"2026-01-02","lines":[{"item":"a","count":1}]}',
        ),
        (JsonSchema(Strict), Strict(count=1), b'{"count":1}'),
        (AvroSchema(Size, {"type": "enum", "name": "Size", "symbols": ["S"]}), Size.SMALL, b"\x00"),
        (ProtobufNativeSchema(Duration), Duration(seconds=3), b"\x08\x03"),
        (AvroSchema(None, LINE), {"item": "a", "count": 1}, b"\x02a\x02"),
        (AvroSchema(Line, LINE), Line("a", 1), b"\x02a\x02"),
    ],
)
def test_payloads_are_plain(schema, value, payload):
    assert encoded(schema, value) == payload
    assert decoded(schema, payload) == value


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        (BytesSchema(), 3),
        (StringSchema(), b"bytes"),
        (StringSchema(), "\ud800"),
        (JsonSchema(), float("nan")),
        (JsonSchema(), {1}),
        (JsonSchema(dict), []),
        (JsonSchema(Order), Line("a", 1)),
        (JsonSchema(Line), Line("a", "many")),
        (ProtobufNativeSchema(Duration), Timestamp(seconds=3)),
        (AvroSchema(None, LINE), {"item": "a"}),
        (AvroSchema(None, LINE), {"item": "a", "count": 1.5}),
        (AvroSchema(None, LINE), {"item": "a", "count": 1, "misspelt": 2}),
        (Reversed(), "text"),
    ],
)
def test_a_value_of_another_type_is_refused(schema, value):
    with pytest.raises(InvalidArgument, match="cannot encode this"):
        encoded(schema, value)


@pytest.mark.parametrize(
    ("schema", "payload", "reason"),
    [
        (StringSchema(), b"\xff", "utf-8"),
        (JsonSchema(), b"", "Expecting value"),
        (JsonSchema(), b"[" * 100_000, "(recursion|Stack overflow).* while decoding"),
        (JsonSchema(dict), b"[]", "expected dict"),
        (JsonSchema(Line), b'{"item":"a"}', "count"),
        (ProtobufNativeSchema(Duration), b"\xff", "parsing"),
        (AvroSchema(None, LINE), b"", "EOFError"),
        (AvroSchema(None, LINE), b"\x02a\x02\x02", "1 bytes follow"),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_a_payload_that_does_not_decode_gives_the_reason(schema, payload, reason):
    with pytest.raises(InvalidPayload, match=reason):
        decoded(schema, payload)


@pytest.mark.parametrize("kind", [dict, Line])
def test_json_may_have_a_byte_order_mark_and_new_fields(kind):
    assert decoded(JsonSchema(kind), b'\xef\xbb\xbf{"item": "a", "count": 1, "new": 2}\r\n')


def test_an_invalid_schema_is_refused_where_it_is_written(monkeypatch):
    for make in (
        lambda: JsonSchema(threading.Event),
        lambda: ProtobufNativeSchema(Line),
        lambda: AvroSchema(None, {"type": "nothing"}),
    ):
        with pytest.raises(InvalidArgument):
            make()
    monkeypatch.setitem(sys.modules, "pydantic", None)
    assert JsonSchema(dict).decode(b"{}") == {}
    with pytest.raises(NotSupported, match=r"pip install 'magnetar\[json\]'"):
        JsonSchema(Line)


@pytest.mark.parametrize("partitions", [0, 2])
@pytest.mark.parametrize("way", ["plain", "interceptor", "router"])
@pytest.mark.parametrize("blocking", [False, True])
def test_every_producer_encodes_exactly_once(url, partitions, way, blocking):
    seen = []

    class Watching(ProducerInterceptor):
        def before_send(self, topic, message):
            seen.append(message.content)
            return message

    options = {
        "plain": {},
        "interceptor": {"interceptors": [Watching()]},
        "router": {"message_router": lambda message, _: seen.append(message.content) or 0},
    }[way] | {"schema": Reversed()}

    async def send(client):
        async with client.create_producer("t", **options) as producer:
            await producer.send(b"a1")
            producer.send(b"b2")
            with pytest.raises(InvalidArgument):
                await producer.send_many([b"never", 1])
            await producer.send_many([b"c3", b"d4"])

    with Client(url) as client:
        client.admin.topics.create("t", partitions=partitions)
        consumer = client.subscribe("t", "s")
        if blocking:
            with client.create_producer("t", **options) as producer:
                producer.send(b"a1")
                producer.send_async(b"b2")
                with pytest.raises(InvalidArgument):
                    producer.send_many([b"never", 1])
                producer.send_many([b"c3", b"d4"])
        else:
            THREAD.run(send(client._client))

        payloads = [b"1a", b"2b", b"3c", b"4d"]
        assert client.admin.subscriptions.stats("t", "s").backlog_messages == 4
        assert sorted(consumer.receive(WAIT_MS).value for _ in range(4)) == payloads
        assert seen == (
            payloads if way == "interceptor" or (way == "router" and partitions) else []
        )


@pytest.mark.parametrize("partitions", [0, 2])
@pytest.mark.parametrize("kind", ["consumer", "keyed consumer", "reader", "puller"])
def test_a_bad_payload_fails_alone_in_every_consumer(url, partitions, kind):
    options = {"schema": JsonSchema(Line), "initial_position": EARLIEST}
    with Client(url) as client:
        client.admin.topics.create("t", partitions=partitions)
        client.admin.subscriptions.create("t", "keeps")
        payloads = [b'{"item":"a","count":1}', b"{", b'{"item":"b","count":2}']
        client.create_producer("t").send_many(payloads, partition_key="k").result()
        if kind == "reader":
            reader = client.create_reader("t", schema=options["schema"])
            first, bad, last = (reader.read_next(WAIT_MS) for _ in payloads)
        elif kind == "puller":
            first, bad, last = client.create_puller("t", "s", **options).pull(3, WAIT_MS)
        else:
            consumer = client.subscribe("t", "s", hold_failed_keys=kind != "consumer", **options)
            first, bad, last = (consumer.receive(WAIT_MS) for _ in payloads)

    with pytest.raises(InvalidPayload, match="Invalid JSON"):
        _ = bad.value
    assert (first.value, bad.data, last.value) == (Line("a", 1), b"{", Line("b", 2))
    assert first.value is first.value


def test_a_handlers_bad_payload_becomes_a_dead_letter_with_the_reason(url):
    handled = threading.Event()
    with Client(url) as client:
        dead = client.subscribe("dead", "s")

        @client.on("t", "s", schema=StringSchema(), dead_letter_policy=DeadLetterPolicy(1, "dead"))
        def handle(message):
            if message.value == "good":
                handled.set()

        client.start_listeners()
        client.create_producer("t").send_many([b"\xff", b"good"])

        assert "InvalidPayload: StringSchema cannot" in str(dead.receive(WAIT_MS).properties)
        assert handled.wait(WAIT_MS / 1000)


def test_mistaken_arguments_are_refused(url):
    with Client(url) as client:
        for call in (client.create_producer, client.create_reader):
            with pytest.raises(InvalidArgument, match="give an instance"):
                call("t", schema=StringSchema)
        with pytest.raises(InvalidArgument, match="give an instance"):
            client.subscribe("t", "s", schema=Line)
        with pytest.raises(InvalidArgument, match="a list of messages"):
            client.create_producer("t", schema=StringSchema()).send_many("text")


TYPED = """
from dataclasses import dataclass
from typing import assert_type

import magnetar
from magnetar import sync
from magnetar.schema import JsonSchema, StringSchema

@dataclass
class Order:
    number: int

async def use(client: magnetar.Client, blocking: sync.Client) -> None:
    consumer = await client.subscribe("t", "s", schema=JsonSchema(Order))
    assert_type((await consumer.receive()).value, Order)
    async for message in consumer:
        assert_type(message.value, Order)
        consumer.acknowledge(message)
    reader = await client.create_reader("t", schema=StringSchema())
    assert_type((await reader.read_next()).value, str)
    for one in blocking.subscribe("t", "s", schema=StringSchema()):
        assert_type(one.value, str)
    assert_type(blocking.create_puller("t", "s", schema=StringSchema()).pull()[0].value, str)
    producer = await client.create_producer("t", schema=JsonSchema(Order))
    producer.send(Order(1))
    producer.send(b"")  # type: ignore[arg-type]
    (await client.create_producer("t")).send("text")  # type: ignore[arg-type]
    blocking.create_producer("t", schema=StringSchema()).send_async(1)  # type: ignore[arg-type]
"""


@pytest.mark.extended
def test_mypy_knows_the_types_of_values():
    done = subprocess.run(
        [sys.executable, "-m", "mypy", "-c", TYPED], capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stdout
