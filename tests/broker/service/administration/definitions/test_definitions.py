"""The import of a real RabbitMQ's export, what it leaves out or refuses, and the export."""

import asyncio
import json
import logging
from base64 import b64encode
from copy import deepcopy
from hashlib import sha256

import pytest
from typer.testing import CliRunner

from broker.service.administration.definitions.reader import read_definitions
from magnetar.admin.acl_values import PatternPermission
from magnetar.admin.exchange_values import QueueDefaults
from magnetar.cli.app import app
from magnetar.errors import InvalidArgument, MagnetarError, Unauthorized
from tests.broker.access.conftest import made
from tests.broker.access.guarded import access, client, prepare
from tests.broker.peers.sites import sites
from tests.broker.service.administration.definitions import installation
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

__all__ = ["made"]

SHOP = "public/shop"
ANYTHING = {"configure": ".*", "write": ".*", "read": ".*"}


@pytest.fixture
def export():
    return installation.recorded(installation.EXPORT)


@pytest.fixture
async def node(made):
    async with made.broker("b1", access=access(), amqp_port=0) as one:
        yield one


@pytest.fixture
async def admin(node):
    async with client(node, "root") as root:
        yield root.admin


def hashed(password: str) -> str:
    return b64encode(b"salt" + sha256(b"salt" + password.encode()).digest()).decode()


async def test_clients_behave_as_with_rabbitmq_and_a_second_site_gets_the_same(
    node, admin, export, caplog, monkeypatch
):
    caplog.set_level(logging.INFO, "audit")
    before = await admin.exchanges.export_definitions()
    report = await admin.exchanges.import_definitions(export, dry_run=True)
    assert await admin.exchanges.export_definitions() == before
    assert await admin.exchanges.import_definitions(export) == report
    assert report["administrators"] == ["public/chief"]
    assert sorted(one.partition(":")[0] for one in report["left_out"]) == [
        "tag 'monitoring' of user 'keda'",
        "tag 'policymaker' of user 'declarer'",
        "user 'guest'",
    ]
    assert await admin.permissions.list_patterns("public/default") == (PatternPermission("keda"),)
    assert await admin.queues.defaults(namespace=SHOP) == QueueDefaults("quorum", 20, 1_800_000)
    found = await asyncio.to_thread(installation.behaviour, node.amqp_address.port)
    for user, expected in installation.recorded(installation.BEHAVIOUR).items():
        assert found[user] == expected, user
    assert "import of user 'keda'" in caplog.text
    for one in export["users"]:
        assert one["password_hash"] not in caplog.text + json.dumps(report)

    first = await admin.exchanges.export_definitions()
    assert (await admin.exchanges.import_definitions(export))["notes"] == []
    assert await admin.exchanges.export_definitions() == first

    await admin.users.create("native", "a long password", tenant="public", groups=["staff"])
    await admin.queues.create("older than the default type")
    await admin.queues.set_defaults(QueueDefaults("quorum", None, 5_000))
    first = await admin.exchanges.export_definitions()
    monkeypatch.setattr("broker.protocols.rpc.administration.definition_calls.STEP_S", 0)
    async with (
        InProcessCluster() as other,
        other.broker("b2", access=access()) as site,
        client(site, "root") as root,
    ):
        assert (await root.admin.exchanges.import_definitions(first))["left_out"] == []
        assert await root.admin.exchanges.export_definitions() == first
        assert await root.admin.users.export(tenant="public") == await admin.users.export(
            tenant="public"
        )


async def test_a_refused_import_changes_nothing(node, admin, export):
    await admin.queues.create("old")
    await admin.topics.create("parts", partitions=2)
    await admin.tenants.set_limits("public", {"max_topics": 12, "max_users": 12})
    before = await admin.exchanges.export_definitions()
    shop, policy = {"vhost": "shop"}, {"name": "p", "pattern": "", "definition": {"expires": 1}}
    to_short = shop | {"destination": "short", "destination_type": "queue"}
    for section, items, problem in [
        ("queues", [shop | {"name": "q", "arguments": {"x-expires": 0}}], "x-expires"),
        ("queues", [{"name": "old", "auto_delete": True}], "inequivalent"),
        ("queues", [{"name": "parts"}], "partitioned"),
        ("queues", [shop | {"name": "short"}], "two definitions"),
        ("queues", [shop | {"name": f"q{x}"} for x in range(6)], "max_topics"),
        ("users", [{"name": f"u{x}", "password_hash": hashed("p")} for x in range(4)], "max_users"),
        ("policies", [shop | policy | {"pattern": "a(?=b)"}], "invalid pattern"),
        ("policies", [shop | policy | {"definition": {"expires": "1"}}], "expires"),
        ("exchanges", [shop | {"name": "x", "type": "x-delayed-message"}], "x-delayed-type"),
        ("bindings", [to_short | {"source": "none"}], "'none'"),
        ("bindings", [to_short | {"source": "spread", "routing_key": "heavy"}], "weight"),
        ("vhosts", [{"name": "a b"}], "--vhost"),
    ]:
        broken = deepcopy(export)
        broken[section] += items
        with pytest.raises(MagnetarError, match=f"{problem}.*nothing was changed"):
            await admin.exchanges.import_definitions(broken)
    assert await admin.exchanges.export_definitions() == before


async def test_a_caller_gives_and_reads_no_more_than_it_may(node, admin):
    await prepare(node)
    document = {
        "rabbit_version": "3.13.7",
        "users": [{"name": "root", "password_hash": hashed("p"), "tags": "administrator"}],
        "permissions": [{"user": "root", "vhost": "/", **ANYTHING}],
        "queues": [{"name": "q"}],
    }
    here = {"/": "shop/sales"}
    async with client(node, "app") as app, client(node, "boss") as boss:
        for caller, namespace in ((app, "shop/new"), (boss, "public/default"), (boss, "new/new")):
            with pytest.raises(Unauthorized):
                await caller.admin.exchanges.import_definitions(document, vhosts={"/": namespace})
        report = await app.admin.exchanges.import_definitions(document, vhosts=here)
        assert [one.partition(" of ")[0] for one in report["left_out"]] == [
            "permissions",
            "policies and defaults",
            "users",
        ]
        assert len(await admin.queues.list(namespace="shop/sales")) == 1
        assert not await admin.users.list(tenant="shop")
        assert not await admin.permissions.list_patterns("shop/sales")
        assert await admin.queues.defaults(namespace="shop/sales") == QueueDefaults()

        await boss.admin.exchanges.import_definitions(document, vhosts=here)
        assert not await admin.users.list(tenant="")  # there, root would be the superuser
        assert (await admin.tenants.get("shop")).admin_roles == ("boss", "tenant:shop/root")
        assert (await admin.queues.defaults(namespace="shop/sales")).delivery_limit is None

        document["users"][0]["password_hash"] = hashed("another")
        report = await boss.admin.exchanges.import_definitions(document, vhosts=here)
        assert "keeps its present one" in report["left_out"][0]
        assert hashed("p") in json.dumps(await admin.exchanges.export_definitions())
        own = await boss.admin.exchanges.export_definitions()
        assert [one["name"] for one in own["vhosts"]] == ["shop/sales"]
        assert [(one["name"], one["password_hash"]) for one in own["users"]] == [
            ("boss", ""),
            ("root", ""),
        ]
        assert "magnetar_password_hash" not in json.dumps(own)
        for caller, names in ((app, []), (app, ["shop/sales"]), (boss, ["public/default"])):
            with pytest.raises(Unauthorized):
                await caller.admin.exchanges.export_definitions(names)


async def test_a_site_on_standby_imports_the_definitions_for_its_failover(export):
    async with sites("east", "west") as (east, west):
        await east.admin.exchanges.import_definitions(export)
        replicated = {"replication_clusters": "east,west", "active_cluster": "east"}
        await east.admin.policies.set(replicated, namespace=SHOP)
        patterns = await east.admin.permissions.list_patterns(SHOP)
        await eventually(lambda: west.admin.permissions.list_patterns(SHOP), patterns)

        definitions = await east.admin.exchanges.export_definitions([SHOP])
        await west.admin.exchanges.import_definitions(definitions)
        assert await west.admin.exchanges.export_definitions([SHOP]) == definitions


def test_what_cannot_be_carried_over_is_listed_and_gives_no_access():
    users = [{"name": name, "password_hash": hashed("p")} for name in ("a:b", "far", "ok", "topic")]
    document = {
        "vhosts": [{"name": "/", "metadata": {"default_queue_type": "stream"}}, {"name": "far"}],
        "users": [*users, {"name": "sees", "tags": ["monitoring"], "limits": {"max-channels": 1}}],
        "permissions": [
            {"user": "far", "vhost": "far", **ANYTHING},
            {"user": "topic", **ANYTHING},
            {"user": "ok", **ANYTHING, "read": r"(a)\1"},
        ],
        "topic_permissions": [{"user": "topic", "exchange": "x", "write": "^a", "read": ""}],
        "parameters": [{"component": "shovel", "name": "s", "value": {"uri": "amqp://a:hidden@b"}}],
        "policies": [
            {"name": "ha", "pattern": "", "definition": {"ha-mode": "all"}},
            {
                "name": "p",
                "pattern": "",
                "definition": {"ha-mode": "all", "dead-letter-exchange": "x"},
            },
        ],
        "exchanges": [{"name": "x", "type": "x-random"}],
        "queues": [{"name": "q", "arguments": {"x-dead-letter-exchange": "x"}}],
    }
    found = read_definitions(document, "public", {"far": ""})
    assert [one.rpartition(": ")[0] or one for one in found.left_out] == [
        "default queue type 'stream' of virtual host '/'",
        "virtual host 'far', with all its content",
        "policy 'ha' in '/'",
        "key 'ha-mode' of policy 'p' in '/'",
        "parameters: 's' in '/'",
        "exchange 'x' in '/'",
        "permission of 'topic' in '/'",
        "permission of 'ok' in '/'",
        "dead letters of queue 'q' in '/'",
        "dead letters of policy 'p' in '/'",
        "user 'a:b'",
        "user 'far'",
        "user 'sees'",
        "tag 'monitoring' of user 'sees'",
        "limits of user 'sees'",
    ]
    assert "hidden" not in str(found.left_out)
    assert found.namespaces["public/default"].permissions == [PatternPermission("sees")]
    with pytest.raises(InvalidArgument, match="no virtual host 'near'"):
        read_definitions(document, "public", {"near": ""})


async def test_policies_apply_to_waiting_messages_only_with_their_targets_and_exceptions(
    node, admin, monkeypatch
):
    async with client(node, "root") as root:
        for queue in ("jobs", "kept"):
            await admin.queues.create(queue)
            await root.publish("", queue, b"confirmed")
    limit = {"max-length": 0, "dead-letter-exchange": "failed"}
    document = {
        "policies": [
            {"name": "all", "pattern": "jobs|kept", "definition": limit},
            {"name": "kept", "pattern": "kept", "definition": {"max-length": 9}, "priority": 1},
        ],
        "exchanges": [{"name": "failed", "type": "fanout"}],
        "queues": [{"name": "dead"}],
        "bindings": [{"source": "failed", "destination": "dead", "destination_type": "queue"}],
    }
    monkeypatch.setattr("broker.protocols.rpc.administration.definition_calls.STEP_S", 0)

    await admin.exchanges.import_definitions(document)

    async def lengths():
        return [(await admin.queues.get(one)).messages for one in ("jobs", "kept", "dead")]

    await eventually(lengths, [0, 1, 1])


def test_the_export_of_one_virtual_host_is_known_by_its_name():
    document = {"original_vhost_name": "sales", "metadata": {}, "queues": [{"name": "q"}]}

    for name in ("sales", "/"):
        found = read_definitions(document, "public", {name: "shop/eu"})
        assert ([*found.namespaces], found.notes) == (["shop/eu"], [])
        assert len(found.namespaces["shop/eu"].queues) == 1
    found = read_definitions(document, "public", {})
    assert [*found.namespaces] == ["public/default"]
    assert "--vhost sales=public/sales" in found.notes[0]


async def test_the_report_counts_discarded_messages_and_names_roles_that_gain(node, admin):
    await admin.queues.create("invoices")
    await admin.queues.create("refusing", arguments={"x-overflow": "reject-publish"})
    await admin.permissions.grant("dashboard", ["consume"], topic="figures")
    async with client(node, "root") as root:
        for topic in ("invoices", "refusing", "plain"):
            async with root.create_producer(topic) as producer:
                await (await producer.send_many([b"x"] * 20))
    await admin.topics.unload("invoices")
    document = {
        "users": [{"name": "dashboard", "password_hash": hashed("p"), "tags": "administrator"}],
        "permissions": [{"user": name, **ANYTHING} for name in ("dashboard", "newcomer")],
        "policies": [{"name": "cap", "pattern": ".*", "definition": {"max-length": 5}}],
        "queues": [{"name": "plain"}],
    }

    async def lengths():
        return [(await admin.queues.get(x)).messages for x in ("invoices", "refusing", "plain")]

    report = await admin.exchanges.import_definitions(document, dry_run=True)

    assert [note for note in report["notes"] if "discards" in note] == [
        f"queue {name!r} in public/default: max-length 5 discards 15 of its 20 waiting message(s)"
        for name in ("invoices", "plain")
    ]
    patterns, administration = (note for note in report["notes"] if "gains" in note)
    assert "'dashboard' gains configure '.*'" in patterns
    assert "dashboard' gains the administration" in administration
    assert any("MQTT" in note for note in report["notes"])
    assert await admin.exchanges.import_definitions(document) == report
    await eventually(lengths, [5, 20, 5])
    assert (await admin.exchanges.import_definitions(document))["notes"] == []


def test_the_reader_stops_at_its_limits():
    found = read_definitions({"queues": [], "unknown": [0] * 10_005}, "public", {})
    assert found.left_out[10_000:] == ["5 more items"]
    with pytest.raises(InvalidArgument, match="max_items"):
        read_definitions({"queues": [{"name": "a"}, {"name": "b"}, 0]}, "public", {}, max_items=1)


@pytest.mark.parametrize("secret", [{"password": "guest"}, {"password_hash": hashed("guest")}])
async def test_the_import_of_users_leaves_out_guest_too(made, tmp_path, secret):
    file = tmp_path / "definitions.json"
    users = [{"name": "guest", **secret}, {"name": "billing", "password_hash": hashed("guest")}]
    file.write_text(json.dumps({"users": users}))
    async with made.broker("b1") as node, client(node) as sdk:
        url = f"magnetar://{node.address}"
        arguments = ["admin", "users", "import", str(file), "--tenant", "public", "--url", url]
        result = await asyncio.to_thread(CliRunner().invoke, app, arguments)
        assert (result.exit_code, "left out: user 'guest'" in result.stderr) == (0, True)
        assert [*await sdk.admin.users.list(tenant="public")] == ["billing"]
