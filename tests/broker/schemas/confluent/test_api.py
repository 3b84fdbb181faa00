"""Confluent's API over HTTP: subjects, ids, references, settings and permissions."""

import asyncio
import json

import aiohttp
import pytest

from broker.schemas.confluent import registration, subjects
from magnetar import Client
from magnetar.errors import IncompatibleSchema
from magnetar.schema import AvroSchema, StringSchema
from metadata.schema_ids import SchemaIdRepository
from tests.broker.access.guarded import access, bearer, client, prepare
from tests.broker.schemas.confluent.conftest import Api, body, reference
from tests.broker.schemas.samples import V0, V1, info, record
from tests.metadata.backups import copy_of
from tests.support.cluster import ANY_PORT, ClusterOnDisk

BREAKING = record(id="long", grams="int")
ADDRESS = {**record("Address", city="string"), "namespace": "geo"}


async def stored(made):
    nodes = await copy_of(made.store.open_session())
    return {path: one for path, one in nodes.items() if path.startswith(("/schema", "/policies"))}


async def test_a_topics_subject_has_the_versions_of_both_apis(api, sdk):
    await sdk.admin.schemas.upload("t", info(V0))
    second = await api.register("t-value", V1)
    first = await api.register("t-value", V0)

    assert await api.get("subjects/t-value/versions") == [1, 2]
    assert [one.version for one in await sdk.admin.schemas.list("t")] == [0, 1]
    assert (await sdk.admin.schemas.upload("t", info(V1))).version == 1
    assert (await api.get("subjects/t-value/versions/1"))["id"] == first != second
    latest = {"subject": "t-value", "version": 2, "id": second, **body(V1)}
    for name in ("latest", "-1", "2"):
        assert await api.get(f"subjects/t-value/versions/{name}") == latest
    assert await api("POST", "subjects/t-value", body(V1, references=[])) == latest
    assert await api.get(f"schemas/ids/{first}") == body(V0)
    assert await api.get(f"schemas/ids/{first}/schema") == V0
    assert await api.get("subjects/t-value/versions/2/schema") == V1
    assert await api.get("schemas?latestOnly=true") == [latest]


async def test_a_type_that_confluent_lacks_is_hidden_but_protected(api, sdk):
    await sdk.admin.schemas.upload("t", StringSchema().schema_info())

    assert await api.get("subjects") == []
    assert await api.register("t-value", V0) == -409
    assert "STRING" in api.message


async def test_equal_content_has_one_id_in_all_subjects(api):
    spelled = {"fields": [{"type": {"type": "string"}, "name": "city"}], "type": "record"}
    text, address = await api.register("t-key", '"string"'), await api.register("a%2Fb", ADDRESS)

    assert await api.register("other", {"type": "string"}) == text
    assert await api.register("other2", {**spelled, "name": "geo.Address"}) == address
    assert await api.get("subjects/other2/versions/1/schema") == ADDRESS
    assert await api.register("other3", {**ADDRESS, "doc": "changed"}) not in (text, address)
    assert await api.get("subjects?subjectPrefix=:*:&limit=2") == ["a/b", "other"]
    assert await api.get("subjects?subjectPrefix=other&offset=1") == ["other2", "other3"]
    assert await api.get(f"schemas/ids/{text}/subjects") == ["other", "t-key"]
    assert (await api.get(f"schemas/ids/{address}/versions"))[0] == {"subject": "a/b", "version": 1}


async def test_concurrent_registrations_at_two_brokers_agree(made, api):
    async with made.broker("b2") as other:
        schemas = [record(f"R{number}") for number in range(8)]
        ids = await asyncio.gather(
            *(one.register(s["name"], s) for s in schemas for one in (api, Api(other)))
        )

    assert ids[::2] == ids[1::2] and len({*ids}) == 8
    for schema, schema_id in zip(schemas, ids[::2], strict=True):
        assert await api.get(f"schemas/ids/{schema_id}") == body(schema)
        assert await api.get(f"subjects/{schema['name']}/versions") == [1]


async def test_refusals_have_confluents_codes_and_change_nothing(made, node, api):
    await api.register("s", V0)
    before, new = await stored(made), "subjects/n/versions"
    for method, path, given, code in [
        ("GET", "subjects/none/versions/latest", None, 40401),
        ("POST", "subjects/none", body(V0), 40401),
        ("DELETE", "subjects/none", None, 40401),
        ("GET", "subjects/s/versions/2", None, 40402),
        ("POST", "subjects/s", body(V1), 40403),
        ("GET", "schemas/ids/7", None, 40403),
        ("GET", f"schemas/ids/{'9' * 30}", None, 40403),
        ("DELETE", "subjects/s?permanent=true", None, 40405),
        ("DELETE", "subjects/s/versions/1?permanent=true", None, 40407),
        ("DELETE", "subjects/s/versions/", None, 42202),
        ("GET", "config/s", None, 40408),
        ("GET", "mode/s", None, 40409),
        ("POST", "subjects/s/versions", body(BREAKING), 409),
        ("POST", new, {}, 42201),
        ("POST", new, {"schema": V0}, 42201),
        ("POST", new, body("{"), 42201),
        ("POST", new, body('"\ud800"'), 42201),
        ("POST", new, body({"type": "record"}), 42201),
        ("POST", new, body(record(a="Unknown")), 42201),
        ("POST", new, body("[" * 5_000), 42201),
        ("POST", new, body(f'"{"x" * 300_000}"'), 42201),
        ("POST", new, body(V0, schemaType="XML"), 42201),
        ("POST", new, body({"type": 3}, schemaType="JSON"), 42201),
        ("POST", new, body({"$ref": "other.json"}, schemaType="JSON"), 42201),
        ("POST", new, body("message {", schemaType="PROTOBUF"), 42201),
        ("POST", new, body("AAAA", schemaType="PROTOBUF"), 42201),
        ("POST", new, body(V0, references=[reference("none")]), 42201),
        ("POST", new, body(V0, references=[3]), 42201),
        ("POST", new, body({}, schemaType="JSON", references=[reference("s")]), 42201),
        ("POST", new, body(V0, ruleSet={"domainRules": [{"name": "encrypt"}]}), 42201),
        ("POST", new, body(V1, id=5), 42205),
        ("POST", new, [], 400),
        ("POST", new, body("x" * (2 << 20)), 413),
        ("GET", "subjects/s/versions/0", None, 42202),
        ("PUT", "config", {"compatibility": "SIDEWAYS"}, 42203),
        ("PUT", "config/s", {"compatibility": "NONE", "alias": "t"}, 42203),
        ("PUT", "mode", {"mode": 1}, 42204),
        ("PUT", "mode", {"mode": "IMPORT"}, 42205),
        ("POST", "subjects/a%00b/versions", body(V0), 42208),
        ("POST", "subjects/:.context:s/versions", body(V0), 42208),
        ("GET", "subjects?deleted=maybe", None, 400),
        ("GET", "associations/resources/-/t", None, 404),
        ("PUT", "subjects", {}, 405),
    ]:
        assert await api(method, path, given) == code, (method, path, api.message)
    assert await Api(node, "public/none").register("s", V0) == -404
    async with aiohttp.request("POST", f"{api.url}/{new}", data=json.dumps(body(V0))) as text:
        assert text.status == 415

    assert await stored(made) == before


async def test_soft_and_permanent_deletion(api):
    first, second = await api.register("s", V0), await api.register("s", V1)
    await api.register("kept", V1)

    assert await api("DELETE", "subjects/s/versions/latest") == 2
    assert await api("DELETE", "subjects/s/versions/2") == 40406
    assert await api.get("subjects/s/versions/2") == 40402
    assert (await api.get("subjects/s/versions/2?deleted=true"))["id"] == second
    assert await api("DELETE", "subjects/s") == [1]
    assert await api("DELETE", "subjects/s") == 40404
    assert await api.get("subjects") == ["kept"]
    assert await api.get("subjects?deletedOnly=true") == ["s"]
    assert await api.get(f"schemas/ids/{first}") == body(V0)
    assert await api.register("s", V0) == first
    assert await api.get("subjects/s/versions") == [3]

    assert await api.purge("s") == [1, 2, 3]
    assert await api.get("subjects?deleted=true") == ["kept"]
    assert await api.get(f"schemas/ids/{first}") == 40403
    assert await api.get(f"schemas/ids/{second}") == body(V1)
    await api("PUT", "mode/import", {"mode": "IMPORT"})
    assert await api.register("import", BREAKING, id=first) == -42205
    assert await api.register("s", BREAKING) > second
    assert await api.get("subjects/s/versions") == [1]
    assert await api.register("again", V0) == first
    assert await api.get(f"schemas/ids/{first}") == body(V0)


async def test_an_id_survives_a_deletion_that_races_with_its_registration(api, monkeypatch):
    schema_id, remove = await api.register("a", V0), SchemaIdRepository.remove

    async def late(*arguments):
        assert await api.register("b", V0) == schema_id
        await remove(*arguments)

    monkeypatch.setattr(SchemaIdRepository, "remove", late)
    await api.purge("a")

    assert await api.get(f"schemas/ids/{schema_id}") == body(V0)


async def test_a_topic_keeps_its_numbers_and_its_ids_outlive_it(api, sdk):
    await (await sdk.create_producer("t", schema=AvroSchema(None, V0))).close()
    await api.purge("t-value")
    await api("PUT", "mode/t-value", {"mode": "IMPORT"})
    assert await api.register("t-value", V1, id=9, version=1) == -42205
    assert await api.register("t-value", V1, id=9) == 9
    assert await api.get("subjects/t-value/versions") == [2]

    await sdk.admin.topics.delete("t")

    assert await api.get("subjects") == []
    assert await api.get("schemas/ids/9") == body(V1)


async def test_ids_belong_to_their_namespace_and_are_deleted_with_it(made, node, api, sdk):
    await sdk.admin.namespaces.create("public/other")
    schema_id = await Api(node, "public/other").register("s", V0)
    assert await api.get(f"schemas/ids/{schema_id}") == 40403

    await sdk.admin.namespaces.delete("public/other")

    assert not [path for path, value in (await stored(made)).items() if "schema" in path and value]


async def test_the_level_is_the_policy_and_otherwise_backward(api, sdk):
    check = "compatibility/subjects/t-value/versions"
    assert await api("POST", f"{check}/latest", body(V0)) == {"is_compatible": True}
    await api.register("t-value", BREAKING)
    assert await api.get("config") == {"compatibilityLevel": "BACKWARD"}
    assert await api("POST", check, body(V0)) == {"is_compatible": True}

    assert await api("PUT", "config", {"compatibility": "full"}) == {"compatibility": "FULL"}
    refusal = await api("POST", f"{check}/1?verbose=true", body(V0))
    assert not refusal["is_compatible"]
    assert "version 1 cannot read its messages: field 'grams'" in refusal["messages"][0]
    assert await api("POST", f"{check}/2", body(V0)) == 40402
    assert await api.get("config/t-value?defaultToGlobal=true") == {"compatibilityLevel": "FULL"}

    for subject in ("t-value", "t-key"):  # the second one does not exist yet
        await api("PUT", f"config/{subject}", {"compatibility": "NONE"})
        assert await api.register(subject, '"int"') > 0 < await api.register(subject, V0)
        assert await api("DELETE", f"config/{subject}") == {"compatibilityLevel": "NONE"}
        assert await api.register(subject, '"string"') == -409

    await api("PUT", "config/u-value", {"compatibility": "FORWARD"})
    await sdk.admin.schemas.upload("u", info(V0))
    await sdk.admin.schemas.upload("u", info(BREAKING))
    with pytest.raises(IncompatibleSchema, match="forward"):
        await sdk.admin.schemas.upload("u", info(V0 | {"fields": []}))


async def test_an_import_keeps_ids_and_versions(api):
    await api("PUT", "mode", {"mode": "IMPORT"})

    assert await api.register("s", BREAKING, id=100_002, version=5) == 100_002
    for _ in range(2):
        assert await api.register("s", V0, id=1, version=2) == 1
    assert await api.register("twin", V0, id=3, version=1) == 3
    assert await api.register("s", V1, id=1, version=6) == -42205
    assert await api.register("s", V1, id=4, version=5) == -42205
    assert await api.register("s", V1) == -42205
    assert await api.get("schemas/ids/4") == 40403

    await api("PUT", "mode", {"mode": "READWRITE"})
    assert [await api.register(name, V0) for name in ("s", "twin", "new")] == [1, 3, 1]
    fresh = await api.register("s", V1)
    assert await api.get("subjects/s/versions") == [2, 5, 6]

    await api("PUT", "mode/s?force=true", {"mode": "IMPORT"})
    assert await api.register("s", '"int"', id=fresh + 1) == fresh + 1
    assert await api.register("new2", '"long"') > fresh + 1


async def test_a_deleted_schema_is_imported_with_another_id(api):
    old = await api.register("s", V0)
    await api("DELETE", "subjects/s")
    await api("PUT", "mode", {"mode": "IMPORT"})

    assert await api.register("s", V0, id=23) == 23
    assert (await api.get("subjects/s/versions/latest"))["id"] == 23
    assert await api.get(f"schemas/ids/{old}") == await api.get("schemas/ids/23") == body(V0)


async def test_a_record_that_is_used_twice_is_found_in_javas_spelling(api):
    value = {**record("Value", id="long"), "namespace": "db"}
    written = {
        **record("Envelope", before=["null", value], after=["null", "db.Value"]),
        "namespace": "db",
    }
    by_java = record(
        "db.Envelope", before=["null", record("Value", id="long")], after=["null", "Value"]
    )

    schema_id = await api.register("s", written)

    assert (await api("POST", "subjects/s", body(by_java)))["id"] == schema_id


async def test_read_only_modes(api):
    known = await api.register("s", V0)
    await api("PUT", "mode", {"mode": "READONLY"})

    assert await api.register("s", V0) == known
    assert await api.register("s", V1) == -42205
    assert await api("DELETE", "subjects/s") == 42205
    assert await api("PUT", "config", {"compatibility": "NONE"}) == 42205
    await api("PUT", "mode/s", {"mode": "READWRITE"})
    assert await api.register("s", V1) > 0
    await api("PUT", "mode", {"mode": "READONLY_OVERRIDE"})
    assert await api("DELETE", "subjects/s") == 42205


async def test_avro_references(api, sdk):
    await api.register("geo.Address", ADDRESS)
    to_address = [reference("geo.Address")]
    await api.register("Shop", record("Shop", at="geo.Address"), references=to_address)
    both = record(shop="Shop", to=["null", "geo.Address"])
    references = [*to_address, reference("Shop")]

    schema_id = await api.register("t-value", both, references=references)

    assert await api.get(f"schemas/ids/{schema_id}") == body(both, references=references)
    assert schema_id in await api.get("subjects/geo.Address/versions/1/referencedby")
    whole = record(shop=record("Shop", at=ADDRESS), to=["null", "geo.Address"])
    assert (await api("POST", "subjects/t-value", body(whole)))["id"] == schema_id
    await (await sdk.subscribe("t", "s", schema=AvroSchema(None, whole))).close()

    await api("PUT", "config/geo.Address", {"compatibility": "NONE"})
    await api.register("geo.Address", {**record("Address", city="int"), "namespace": "geo"})
    changed = [reference("geo.Address", version=2)]
    assert await api.register("Shop", record("Shop", at="geo.Address"), references=changed) == -409

    assert await api("DELETE", "subjects/Shop") == 42206
    await api("DELETE", "subjects/t-value")
    assert await api.purge("Shop") == 42206
    await api.purge("t-value")
    assert await api.purge("Shop") == [1]


async def test_json_references_are_compared(api):
    kind, outer = {"schemaType": "JSON"}, {"properties": {"a": {"$ref": "part.json"}}}
    await api("PUT", "config/part", {"compatibility": "NONE"})
    for name in ("string", "integer"):
        await api.register("part", {"$ref": "#/$defs/x", "$defs": {"x": {"type": name}}}, **kind)
    first, second = ([reference("part.json", "part", number)] for number in (1, 2))

    assert await api.register("s", outer, references=first, **kind) > 0
    assert await api.register("s", outer, references=second, **kind) == -409
    assert "field 'a' is written as string" in api.message


async def test_limits(api, monkeypatch):
    monkeypatch.setattr("broker.schemas.registry.MAX_VERSIONS", 1)
    await api.register("s", V0)
    assert await api.register("s", V1) == -42201
    monkeypatch.setattr(registration, "MAX_SUBJECTS_IN_BUCKET", 0)
    assert await api.register("other", V0) == -42201


async def test_each_call_needs_its_permission(made):
    async with made.broker("b1", access=access()) as node, client(node, "boss") as admin:
        await prepare(node)
        await admin.admin.permissions.grant("reader", ["consume"], topic="shop/sales/t")
        await admin.admin.permissions.grant("writer", ["produce"], topic="shop/sales/t")
        boss, app, reader, writer, stranger = (
            Api(node, "shop/sales", bearer(role))
            for role in ("boss", "app", "reader", "writer", "stranger")
        )
        own, other = await writer.register("t-value", V0), await app.register("any", V1)
        key = await writer.register("t-key", '"int"')

        assert await Api(node, "shop/sales").get(f"schemas/ids/{own}") == 40101
        for path in (f"schemas/ids/{own}", "schemas/ids/1", "subjects", "config", "mode/t-value"):
            assert await stranger.get(path) == 40301
        for path in (own, key, f"{own}?subject=t-value"):
            assert "schema" in await reader.get(f"schemas/ids/{path}")
        for path in (f"schemas/ids/{other}?subject=t-value", "subjects/any/versions"):
            assert await reader.get(path) == 40301
        await app.register("any", V0)
        assert await reader.get(f"schemas/ids/{own}/subjects") == ["t-value"]
        assert await reader.register("t-value", V1) == -40301
        assert await writer.register("u-value", V1) == -40301
        assert await writer.register("t-value", V1, references=[reference("any")]) == -40301
        assert await app("DELETE", "subjects/any") == 40301
        assert await app("PUT", "config", {"compatibility": "NONE"}) == 40301
        await boss("PUT", "mode/new", {"mode": "IMPORT"})
        assert await app.register("new", V0, id=7) == -40301

        await admin.admin.policies.set({"schema_auto_update": False}, namespace="shop/sales")
        assert await app.register("t-value", V1) == -42205
        assert await boss.register("t-value", V1) == other == await app.register("t-value", V1)


async def test_an_id_follows_the_clock_so_a_lost_counter_repeats_none(made, api, monkeypatch):
    monkeypatch.setattr(subjects, "FIRST_ID_S", 1_000_000_000)
    lost = await api.register("s", V0)

    async def always():
        return True

    await SchemaIdRepository(made.store.open_session(), "public", "default").delete_all(always)
    monkeypatch.setattr(subjects, "FIRST_ID_S", 1_000_000_000 - 1)  # a second later

    assert await api.register("other", V1) > lost > 1


@pytest.mark.extended
async def test_ids_that_a_restore_lost_are_not_given_to_other_schemas(tmp_path):
    async with ClusterOnDisk(tmp_path, admin_listen=ANY_PORT) as cluster:
        async with Client(cluster.service_url) as sdk:
            api = Api(next(iter(cluster.brokers.values())))
            kept = await api.register("s", V0)
            backup = await cluster.backup()
            lost = [await api.register(f"s{n}", record(f"R{n}")) for n in range(200)]
            await (await sdk.create_producer("t")).send(b"makes the restore noticeable")

        await cluster.restore(backup, crash=False)

        api = Api(next(iter(cluster.brokers.values())))
        assert await api.register("s", V1) > max(lost)
        assert await api.get(f"schemas/ids/{kept}") == body(V0)
        assert await api.get(f"schemas/ids/{lost[0]}") == 40403
