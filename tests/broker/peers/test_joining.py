"""Two sites join only what both mean to join, and give a topic one shape."""

import asyncio

import pytest

from magnetar.errors import ConnectionFailed, ResourceExists, TopicNotFound
from magnetar.topic import TopicName
from server.local.ports import LOOPBACK, free_port
from tests.broker.topic.replication.clusters import TOPIC, clusters
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

SHOP = "shop/sales"
ORDERS = f"{SHOP}/orders"
BOTH = {"replication_clusters": "east,west"}


async def create_shop(site, admins):
    await site.client.admin.tenants.create("shop", admin_roles=admins)
    await site.client.admin.namespaces.create(SHOP)


async def send(site, topic, text):
    async with site.client.create_producer(topic) as producer:
        await producer.send(text.encode())


async def until_waiting(site, topic, reason):
    async def waits():
        links = (await site.client.admin.topics.stats(topic)).replication
        return any(reason in link.waiting for link in links)

    await eventually(waits)


async def partitions(site, topic=TOPIC):
    return (await site.client.admin.topics.get(topic)).partitions


async def test_tenants_of_one_name_stay_apart_until_both_sites_ask():
    async with clusters("east", "west") as (east, west):
        await create_shop(east, ["eve"])
        await create_shop(west, ["wes"])
        await east.client.admin.policies.set(BOTH, namespace=SHOP)
        await send(east, ORDERS, "secret")

        await until_waiting(east, ORDERS, "conflicting tenants")
        assert [*(await west.client.admin.tenants.get("shop")).admin_roles] == ["wes"]
        assert [*(await east.client.admin.tenants.get("shop")).admin_roles] == ["eve"]
        with pytest.raises(TopicNotFound):
            await partitions(west, ORDERS)

        await west.client.admin.policies.set(BOTH, namespace=SHOP)
        await east.drained(ORDERS)
        assert await west.texts(ORDERS) == ["secret"]


async def test_a_tenant_that_names_the_peer_among_its_allowed_clusters_is_joined():
    async with clusters("east", "west") as (east, west):
        await create_shop(east, ["eve"])
        await west.client.admin.tenants.create("shop", allowed_clusters=["east", "west"])
        await east.client.admin.policies.set(BOTH, namespace=SHOP)
        await send(east, ORDERS, "shared")

        await east.drained(ORDERS)
        assert await west.texts(ORDERS) == ["shared"]


async def test_a_tenant_that_is_shared_with_one_site_is_not_open_to_a_third():
    async with clusters("east", "west", "north") as (east, west, north):
        await create_shop(west, ["wes"])
        await west.client.admin.policies.set({"replication_clusters": "west,north"}, namespace=SHOP)
        await send(west, ORDERS, "ours")
        await west.drained(ORDERS)

        await create_shop(east, ["eve"])
        await east.client.admin.policies.set(BOTH, namespace=SHOP)
        await send(east, f"{SHOP}/other", "theirs")

        await until_waiting(east, f"{SHOP}/other", "conflicting tenants")
        for site in (west, north):
            assert [*(await site.client.admin.tenants.get("shop")).admin_roles] == ["wes"]


async def test_a_namespace_in_use_keeps_its_policies_and_messages_until_it_asks():
    jobs, topic = "public/jobs", "public/jobs/mail"
    async with clusters("east", "west") as (east, west):
        for site in (east, west):
            await site.client.admin.namespaces.create(jobs)
            await send(site, topic, site.name)
        await east.client.admin.policies.set({**BOTH, "message_ttl_ms": 3_600_000}, namespace=jobs)

        await until_waiting(east, topic, "conflicting namespaces")
        assert not await west.client.admin.policies.get(namespace=jobs)
        assert await west.texts(topic) == ["west"]

        await west.client.admin.policies.set(BOTH, namespace=jobs)
        await east.drained(topic)
        assert await west.texts(topic) == ["west", "east"]


async def test_a_consumer_that_starts_early_does_not_keep_a_namespace_apart():
    jobs, topic = "public/jobs", "public/jobs/mail"
    async with clusters("east", "west") as (east, west):
        for site in (east, west):
            await site.client.admin.namespaces.create(jobs)
        consumer = await west.client.subscribe(topic, "s")
        await east.client.admin.policies.set(BOTH, namespace=jobs)
        await send(east, topic, "first")

        assert (await consumer.receive(30_000)).data == b"first"


async def test_a_new_partitioned_topic_is_at_the_peer_when_its_creation_returns():
    async with clusters("east", "west") as (east, west):
        await east.client.admin.topics.create(TOPIC, 4)

        assert await partitions(west) == 4


async def test_a_topic_takes_the_shape_that_a_peer_has_or_is_refused(monkeypatch):
    async def never(*_):
        raise ConnectionFailed("not yet")

    monkeypatch.setattr("broker.topic.replication.sdk_dialer.SdkDialer.create_topic", never)
    async with clusters("east", "west") as (east, west):
        await east.client.admin.topics.create(TOPIC, 4)

        with pytest.raises(ResourceExists, match="exists in cluster east with 4 partition"):
            await west.client.admin.topics.create(TOPIC)
        await (await west.client.subscribe(TOPIC, "s")).close()

        assert await partitions(west) == 4


@pytest.mark.parametrize(
    ("active", "shapes"),
    [
        (None, {"east": [0], "west": [0]}),
        ("east", {"east": [0, 4], "west": []}),
    ],
)
async def test_sites_that_cannot_reach_each_other_cannot_choose_different_shapes(active, shapes):
    async with clusters("east", "west", active_cluster=active) as (east, west):
        for site, other in ((east, west), (west, east)):
            await site.client.admin.clusters.update(
                other.name, f"magnetar://{LOOPBACK}:{free_port()}"
            )
        created = {"east": [], "west": []}

        async def create(site, count):
            try:
                await site.node.broker.catalog.create_topic(TopicName.parse(f"t{count}"), count)
            except ConnectionFailed as error:
                assert "may have it in another shape" in str(error)
            else:
                created[site.name].append(count)

        await asyncio.gather(*(create(site, count) for site in (east, west) for count in (0, 4)))

        assert {name: sorted(counts) for name, counts in created.items()} == shapes
