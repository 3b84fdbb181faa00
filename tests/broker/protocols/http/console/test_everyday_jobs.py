"""Seeing the servers, creating a topic, setting its policies, and opening an offset."""

import re

import pytest

from broker.service.administration.cluster.view import ClusterView
from magnetar.errors import ConnectionLoss
from tests.broker.protocols.http.console.world import World, namespace_of, tenant_of

pytestmark = pytest.mark.extended


async def test_the_overview_shows_the_servers_also_when_they_fail(
    world: World, monkeypatch
) -> None:
    address = (await world.client.admin.bookies.list())[2].address
    async with world.visitor("root") as visitor:
        page = await visitor.until(f"b2 {world.nodes[1].address} up", "")
        assert "Embedded store connected" in page.text and "last minute" in page.text
        await world.cluster.stop("k3")
        await visitor.until(f"3 bookies k3 {address} down", "")
        await visitor.until(f"k3 down {address}", "servers")

        async def fail(*_: object) -> None:
            raise ConnectionLoss("no response")

        monkeypatch.setattr(ClusterView, "servers", fail)
        assert "Embedded store not responding" in (await visitor.get("")).text


async def test_a_topic_is_created_from_the_list_and_gets_policies_with_units(world: World) -> None:
    own = await world.topic()
    other = await world.topic()
    topic = f"{namespace_of(own)}/returns"
    async with world.visitor(tenant_of(own)) as visitor:
        page = await visitor.until("Create topic", "topics")
        for namespace, status in [(namespace_of(other), 403), ("", 400), ("a/b/c", 400)]:
            refused = await visitor.submit(page, "create-topic", name="a", namespace=namespace)
            assert refused.status == status
        page = await visitor.submit(page, "create-topic", name="returns")
        assert f"Created the topic {topic}." in page.text
        page = await visitor.get("policies", topic=topic, filter="tiered storage")
        assert "Tiered storage offload_threshold_bytes" in page.text and "4h default" in page.text
        page = await visitor.submit(page, "set-policies", offload_threshold_bytes="10GB")
        assert "10GB set here" in page.text
        assert "Nothing was changed." in (await visitor.submit(page, "set-policies")).text
    stored = await world.client.admin.policies.get(topic=topic)
    assert stored == {"offload_threshold_bytes": 10 << 30}


async def test_every_policy_that_can_discard_needs_a_confirmation(world: World) -> None:
    topic = await world.topic()
    async with world.visitor(tenant_of(topic)) as visitor:
        page = await visitor.get("policies", topic=topic)
        page = await visitor.submit(page, "set-policies", subscription_expiry_ms="1h")
        assert "can be discarded, because subscriptions expire sooner" in page.text
    assert await world.client.admin.policies.get(topic=topic) == {}


async def test_messages_are_browsed_and_traced_from_an_offset(world: World) -> None:
    topic = await world.topic()
    ids = await world.publish(topic, *map(str, range(25)))
    async with world.visitor(tenant_of(topic)) as visitor:
        page = await visitor.get("messages", topic=topic, offset=3)
        assert re.findall(r"offset <b>(\d+)", page.html) == [*map(str, range(3, 23))]
        page = await visitor.get(page.links[-1])
        assert re.findall(r"offset <b>(\d+)", page.html) == ["23", "24"]
        assert "before offset 25" in (await visitor.get("messages", topic=topic, offset=99)).text
        for query in ({"offset": "-1"}, {"offset": "9" * 19}, {"offset": 0, "partition": 1}):
            assert (await visitor.get("messages", topic=topic, **query)).status == 400
        assert f"{ids[7]} offset 7" in (await visitor.get("trace", topic=topic, id="offset:7")).text
        assert (await visitor.get("trace", topic=topic, id="offset:25")).status == 404
