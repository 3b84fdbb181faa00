"""What Confluent's serializers write is shown and searched as JSON."""

from __future__ import annotations

import asyncio
import json

import pytest
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from google.protobuf.descriptor_pb2 import DescriptorProto
from google.protobuf.struct_pb2 import ListValue, Struct
from typer.testing import CliRunner

from broker.schemas.decoding import MAX_UNKNOWN_IDS
from magnetar import InitialPosition
from magnetar.cli.app import app
from magnetar.confluent_prefix import id_prefix
from metadata.schema_ids import SchemaIdRepository
from tests.broker.access.guarded import access, bearer, client, prepare
from tests.broker.schemas.confluent.conftest import Api
from tests.broker.schemas.confluent.test_clients import Kafka, avro
from tests.broker.schemas.samples import V0, V1

ORDER = b"\x02"
"""`{"id": 1}` in the schema V0."""


async def found(sdk, topic="t", **conditions):
    pages = sdk.admin.messages.search(topic, **conditions)
    return [one async for page in pages for one in page.messages]


async def publish(sdk, topic, *payloads):
    async with await sdk.create_producer(topic) as producer:
        await (await producer.send_many(payloads))


@pytest.mark.extended
async def test_avro_values_and_keys_are_shown_and_searched(node, sdk):
    kafka, far = Kafka(node), "Zürich " * 20  # its length makes the key invalid UTF-8
    await kafka.produce(avro(V0), {"id": 1}, "Prague")
    await kafka.produce(avro(V1), {"id": 2, "note": "fragile"}, far)
    await sdk.admin.subscriptions.create("t", "s", InitialPosition.Earliest)

    first, second = await found(sdk)

    assert (first.decoded, first.decoded_key) == ('{"id": 1}', '"Prague"')
    assert json.loads(second.decoded) == {"id": 2, "note": "fragile"}
    assert json.loads(second.decoded_key) == far
    assert id_prefix(first.schema_id) + ORDER == first.data
    assert await found(sdk, where="body.id = 2") == [second] == await found(sdk, key=far)
    assert await found(sdk, key="Prague") == [first]
    assert await found(sdk, key="Pra") == []
    assert await sdk.admin.messages.get("t", first.message_id) == first
    assert (await sdk.admin.messages.trace("t", second.message_id)).message == second
    assert [*await sdk.admin.subscriptions.peek("t", "s", 2)] == [first, second]

    async def run(*words):
        arguments = [*words, "--url", f"magnetar://{node.address}"]
        return (await asyncio.to_thread(CliRunner().invoke, app, arguments)).stdout

    assert await run("search", "t", "--key", "Prague") == '{"id": 1}\n'
    line = json.loads(await run("search", "t", "--key", "Prague", "--json"))
    assert (line["decoded"], line["decoded_key"]) == ('{"id": 1}', '"Prague"')
    shown = await run("admin", "messages", "get", "t", str(first.message_id))
    assert '{"id": 1}' in shown and '"Prague"' in shown


@pytest.mark.extended
@pytest.mark.parametrize(
    "value, shown",
    [
        (Struct(fields={"a": {"bool_value": True}}), {"fields": {"a": {"bool_value": True}}}),
        (ListValue(values=[{"number_value": 1}]), {"values": [{"number_value": 1}]}),
        (DescriptorProto.ReservedRange(start=3, end=5), {"start": 3, "end": 5}),
    ],
    ids=["first", "third", "nested"],
)
async def test_protobuf_is_decoded_as_the_type_that_its_indexes_name(node, sdk, value, shown):
    await Kafka(node).produce(lambda registry: ProtobufSerializer(type(value), registry), value)

    assert [json.loads(one.decoded) for one in await found(sdk)] == [shown]


@pytest.mark.extended
async def test_json_is_shown_without_its_prefix(node, sdk):
    text = json.dumps({"title": "R", "type": "object"})
    await Kafka(node).produce(lambda registry: JSONSerializer(text, registry), {"place": "roof"})

    (one,) = await found(sdk, where="body.place = 'roof'")

    assert one.decoded.encode() == one.data[5:]


async def test_a_payload_that_only_looks_like_one_stays_as_it_is(api, sdk, monkeypatch):
    order = id_prefix(await api.register("t-value", V0))
    text = 'syntax = "proto3"; message A { int32 a = 1; }'
    proto = id_prefix(await api.register("p", text, schemaType="PROTOBUF"))
    document = id_prefix(await api.register("j", {"type": "object"}, schemaType="JSON"))
    others = [order, order + ORDER + b"more", document + b"{", proto + b"\x02\x08", proto]
    others += [proto + b"\0\x10\x01", *map(id_prefix, range(1, 5 * MAX_UNKNOWN_IDS))]
    await publish(sdk, "t", *others, order + ORDER)
    read, lookups = SchemaIdRepository.read, []
    monkeypatch.setattr(SchemaIdRepository, "read", lambda *all: lookups.append(1) or read(*all))
    monkeypatch.setattr("broker.service.administration.search.partition_scan.SEARCH_STEP_S", 60)

    messages = await found(sdk)

    assert [one.data for one in messages] == [*others, order + ORDER]
    assert [one.decoded for one in messages] == [None] * len(others) + ['{"id": 1}']
    assert len(lookups) == MAX_UNKNOWN_IDS + 3


async def test_an_id_decodes_only_what_the_caller_may_read(made):
    async with made.broker("b1", access=access()) as node:
        await prepare(node)
        sales, elsewhere = (Api(node, x, bearer("root")) for x in ("shop/sales", "public/default"))
        own, secret = await sales.register("t-value", V0), await sales.register("u-value", '"int"')
        await elsewhere("PUT", "mode", {"mode": "IMPORT"})
        assert await elsewhere.register("t-value", '"long"', id=7) == 7
        async with client(node, "root") as root:
            await root.admin.policies.set({"retention_minutes": -1})
            await publish(root, "shop/sales/t", *(id_prefix(x) + ORDER for x in (own, secret, 7)))
            await root.admin.permissions.grant("reader", ["consume"], topic="shop/sales/t")
            by_root = await found(root, "shop/sales/t")
        async with client(node, "reader") as reader:
            by_reader = await found(reader, "shop/sales/t")
            assert await found(reader, "shop/sales/t", where="body = 1") == []

        assert [one.decoded for one in by_root] == ['{"id": 1}', "1", None]
        assert [one.decoded for one in by_reader] == ['{"id": 1}', None, None]
        assert not node.broker.access.refusals.latest()
