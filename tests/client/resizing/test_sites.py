"""A resize reaches the other sites, and keys stay in order there."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

from broker.administration.resizing import Resizing
from magnetar.errors import NotSupported
from tests.broker.peers.sites import eventually
from tests.broker.replication import clusters as sites
from tests.client.resizing.keyed import LIMITS, TOPIC, Cluster, consumed, partition


@asynccontextmanager
async def replicated(*names: str, partitions: int, **policies):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sites, "LIMITS", LIMITS)
        async with sites.clusters(*names, **policies) as made:
            for site in made:
                site.resizable = Cluster(site.machine, [site.node], site.client)
                await site.client.admin.topics.create(TOPIC, partitions)
            for site in made:
                await site.client.admin.subscriptions.create(TOPIC, "s")
            yield made


async def until_sized(made, partitions: int) -> None:
    async def agree():
        infos = [await one.client.admin.topics.get(TOPIC) for one in made]
        return {one.partitions for one in infos} == {partitions}

    await eventually(agree)


async def until_drained(made) -> None:
    async def are_drained():
        return not any([await site.resizable.maintain() for site in made])

    await eventually(are_drained)


@pytest.mark.parametrize(("names", "topology"), [("ab", "mesh"), ("abc", "ring")])
async def test_every_site_has_the_keys_in_order_and_ends_with_one_partition(names, topology):
    async with replicated(*names, partitions=1, replication_topology=topology) as made:
        traffic = await made[0].resizable.traffic()
        async with traffic.running(5):
            for size in (4, 2, 3, 1):
                await made[0].resizable.resize(size)
                await traffic.send(30)

        for site in made:
            consumer = await site.client.subscribe(TOPIC, "s")
            traffic.check(await consumed(consumer, len(traffic.tickets)))
        await until_sized(made, 1)
        await until_drained(made)
        for site in made:
            await site.drained()


async def test_a_site_that_was_cut_off_catches_up_in_key_order_and_keeps_partitions_alive():
    async with replicated("east", "west", partitions=2) as (east, west):
        traffic = await east.resizable.traffic()
        await east.cut_off(west)
        for size in (5, 1):
            await traffic.send()
            await east.resizable.resize(size)
        await traffic.send()
        await consumed(await east.client.subscribe(TOPIC, "s"), 300)
        assert await east.resizable.maintain() == 4

        await east.reconnect(west)

        traffic.check(await consumed(await west.client.subscribe(TOPIC, "s"), 300))
        await until_sized([west], 1)
        await until_drained([east, west])


async def test_the_other_sites_producers_keep_their_order_too():
    async with replicated("east", "west", partitions=3) as (east, west):
        traffic = await west.resizable.traffic()
        async with traffic.running(5):
            for size in (1, 4):
                await east.resizable.resize(size)
                await until_sized([west], size)
                await traffic.send(30)

        for site in (east, west):
            consumer = await site.client.subscribe(TOPIC, "s")
            traffic.check(await consumed(consumer, len(traffic.tickets)))


async def test_two_sites_that_resize_at_once_agree_on_a_size():
    async with replicated("east", "west", partitions=3) as made:
        topics = [one.client.admin.topics for one in made]

        await asyncio.gather(topics[0].resize(TOPIC, 1), topics[1].resize(TOPIC, 5))

        async def agree():
            return len({(await one.get(TOPIC)).partitions for one in topics}) == 1

        await eventually(agree)


async def test_replicated_acknowledgements_arrive_before_a_partition_is_deleted():
    async with replicated("east", "west", partitions=3, replicate_subscriptions=True) as made:
        east, west = made
        traffic = await east.resizable.traffic()
        await traffic.send()
        await east.resizable.resize(1)
        await east.drained()
        await east.cut_off(west)
        await consumed(await east.client.subscribe(TOPIC, "s"), 100)

        for _ in range(3):
            assert await east.resizable.maintain() == 2
        await east.reconnect(west)

        await until_drained(made)
        assert not (await west.client.admin.subscriptions.stats(TOPIC, "s")).backlog_messages


async def test_a_site_keeps_an_empty_partition_while_its_peer_could_send_the_messages_again():
    async with replicated("east", "west", partitions=2) as (east, west):
        traffic, consumer = await east.resizable.traffic(), await west.client.subscribe(TOPIC, "s")
        await traffic.send()
        await east.resizable.resize(1)
        messages = await consumed(consumer, 100)

        async def is_kept_for_east():
            await west.resizable.maintain()
            stats = await west.client.admin.topics.stats(partition(1))
            return stats.draining == "it still has messages in cluster east"

        await eventually(is_kept_for_east)
        await east.resizable.resize(2)
        await traffic.send()

        traffic.check(messages + await consumed(consumer, 100))


async def test_a_peer_that_cannot_resize_still_gets_every_message(monkeypatch):
    async def unknown(*_arguments):
        raise NotSupported("unknown method")

    monkeypatch.setattr(Resizing, "follow_peer", unknown)
    async with replicated("east", "west", partitions=2) as (east, west):
        traffic = await east.resizable.traffic()
        for size in (4, 1):
            await east.resizable.resize(size)
            await traffic.send()

        messages = await consumed(await west.client.subscribe(TOPIC, "s"), 200)

        assert len({one.data for one in messages}) == 200
