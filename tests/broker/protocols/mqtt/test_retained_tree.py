"""Operators list, read and delete retained messages."""

import random

import pytest

from broker.features.mqtt.events_pb2 import Message
from broker.features.mqtt.feature import Mqtt
from broker.features.mqtt.retained import browser
from broker.features.mqtt.state.records import Retained
from magnetar.admin.acl_values import Acl
from magnetar.errors import InvalidArgument, MessageNotFound, Unauthorized
from magnetar.mqtt_filters import covers, filter_grant_topic
from tests.broker.access.conftest import made
from tests.broker.access.guarded import QUICK, access, client, prepare
from tests.broker.protocols.mqtt.logins import TOPIC, as_role
from tests.broker.protocols.mqtt.raw import PERSISTENT
from tests.broker.protocols.mqtt.retaining import (
    SMALL,
    all_retained,
    retain,
    stored_of,
    until_stored,
)
from tests.support.waiting import eventually

__all__ = ["made"]

pytestmark = pytest.mark.extended


async def all_nodes(devices, prefix="", **options):
    nodes, after = [], ""
    for _ in range(1_000):
        page = await devices.list_retained(prefix, after=after, limit=3, **options)
        nodes += page.nodes
        if not (after := page.next_after):
            return nodes
    raise AssertionError("the pages do not end")


def level_by_level(topics):
    return sorted(topics, key=lambda one: one.split("/"))


async def test_the_tree_and_the_search_agree_with_a_model(empty_cluster, monkeypatch):
    cluster, chance = empty_cluster, random.Random(1)
    await cluster.add(mqtt=SMALL)
    devices, publisher = (await cluster.sdk()).admin.devices, await cluster.client()
    levels = ["a", "a b", "ab", "", "$x", "é"]
    names = {"/".join(chance.choices(levels, k=chance.randint(1, 3))) for _ in range(120)} - {""}
    await retain(publisher, sorted(names))
    removed = chance.sample(sorted(names), 25)
    await retain(publisher, removed, b"")
    names -= {*removed}
    await until_stored(cluster)
    assert stored_of(cluster).runs

    for prefix in ("", "a/", "/", "$x/", "ab//", "none/"):
        below = [x[len(prefix) :] for x in names if x.startswith(prefix)]
        children = level_by_level({prefix + one.partition("/")[0] for one in below})
        found = await all_nodes(devices, prefix)
        assert [(x.mqtt_topic, bool(x.message), x.messages_below) for x in found] == [
            (x, x in names, sum(one.startswith(f"{x}/") for one in names)) for x in children
        ]
    monkeypatch.setattr(browser, "MAX_STEPS", 1)  # each page ends early
    assert [x.mqtt_topic for x in await all_nodes(devices, "a/")] == level_by_level(
        {"/".join(x.split("/")[:2]) for x in names if x.startswith("a/")}
    )
    for mqtt_filter in ("#", "+/a", "a/#", "+/+/é", "$x/+"):
        found = await all_nodes(devices, mqtt_filter=mqtt_filter)
        wanted = level_by_level(x for x in names if covers(mqtt_filter, x))
        assert [x.mqtt_topic for x in found] == wanted


async def test_a_page_has_limited_counts_and_payloads(cluster, monkeypatch):
    monkeypatch.setattr(browser, "MAX_COUNTED", 10)
    devices, publisher = (await cluster.sdk()).admin.devices, await cluster.client()
    await retain(publisher, [f"many/{one}" for one in range(6)])
    await publisher.publish("large", bytes(1_000), retain=True, message_expiry=600)

    large, many = (await devices.list_retained()).nodes

    assert (many.messages_below, many.has_more_below) == (5, True)
    assert (len(large.message.payload), large.message.payload_bytes) == (200, 1_000)
    whole = await devices.get_retained("large")
    assert whole.payload == bytes(1_000) and whole.expires_ms
    for wrong in ({"prefix": "a"}, {"prefix": "+/"}, {"mqtt_filter": "#/a"}, {"after": "?"}):
        with pytest.raises(InvalidArgument):
            await devices.list_retained(**wrong)


@pytest.mark.parametrize("how", ["unload", "crash"])
async def test_a_deleted_message_stays_deleted(empty_cluster, how):
    cluster = empty_cluster
    await cluster.add(mqtt=SMALL)
    devices, publisher = (await cluster.sdk()).admin.devices, await cluster.client()
    await retain(publisher, [f"t/{one}" for one in range(20)])
    await publisher.subscribe("t/3", options=0x20)

    await devices.delete_retained("t/3")

    assert await publisher.payloads() == [b""]
    await cluster.reload(how)
    with pytest.raises(MessageNotFound):
        await devices.delete_retained("t/3")
    assert len(await all_retained(cluster)) == 19


async def test_a_reserved_topic_of_an_older_release_is_deleted(cluster):
    devices = (await cluster.sdk()).admin.devices
    await retain(await cluster.client(), ["kept"])
    journal = cluster.topic.features.get(Mqtt).coordinator._journal
    journal.change(Retained("$SYS/old", 0, Message(payload=b"x").SerializeToString()))
    await journal.until_durable()

    await devices.delete_retained("$SYS/old")
    await cluster.reload("crash")

    assert [one.mqtt_topic for one in await all_nodes(devices)] == ["kept"]


async def test_a_caller_needs_the_grants_of_an_mqtt_client(made):
    async with (
        made.broker("b1", access=access(limits=QUICK), mqtt_port=0) as node,
        made.broker("b2", access=access(limits=QUICK)) as other,
    ):
        await prepare(node)
        async with client(node, "boss") as boss, as_role(node, "boss", "7", **PERSISTENT) as one:
            own = filter_grant_topic("devices/{role}/#", TOPIC)
            await boss.admin.permissions.grant("d1", ["consume"], topic=own)
            everything = filter_grant_topic("#", TOPIC)
            await boss.admin.permissions.grant("all", ["consume"], topic=everything)
            await retain(one, ["devices/d1/state", "devices/d2/state", "$private/key"])
            for entry in (node, other):
                await _check_confined(entry)
            async with client(node, "app") as app:
                with pytest.raises(Unauthorized):
                    await app.admin.devices.get_retained("devices/d1/state", topic=TOPIC)
                await app.admin.devices.delete_retained("devices/d1/state", topic=TOPIC)

            denial = Acl("User:boss", "read", "topic", "mqtt", permission="deny")
            await boss.admin.acls.create("shop/sales", [denial])

            async def is_refused() -> bool:
                try:
                    await boss.admin.devices.list_retained(topic=TOPIC)
                except Unauthorized:
                    return True
                return False

            await eventually(is_refused)


async def _check_confined(node) -> None:
    async with client(node, "d1") as confined, client(node, "all") as wide:
        devices = confined.admin.devices

        async def may_list() -> bool:
            try:
                await wide.admin.devices.list_retained(topic=TOPIC)
            except Unauthorized:
                return False
            return True

        await eventually(may_list)
        [root] = (await wide.admin.devices.list_retained(topic=TOPIC)).nodes
        [state] = (await devices.list_retained("devices/d1/", topic=TOPIC)).nodes
        assert (root.mqtt_topic, state.message.payload) == ("devices", b"old")
        listed = await devices.list()
        assert (listed.devices, listed.topics, listed.page.total) == ((), (), 0)
        for attempt in (
            lambda: devices.list_retained("devices/", topic=TOPIC),
            lambda: devices.list_retained(mqtt_filter="devices/+/state", topic=TOPIC),
            lambda: devices.get_retained("devices/d2/state", topic=TOPIC),
            lambda: devices.get_retained("devices/d1/state", topic="shop/sales/missing"),
            lambda: devices.delete_retained("devices/d1/state", topic=TOPIC),
            lambda: devices.get("7", topic=TOPIC),
            lambda: devices.end_session("7", topic=TOPIC),
            lambda: wide.admin.devices.get_retained("$private/key", topic=TOPIC),
        ):
            with pytest.raises(Unauthorized):
                await attempt()
