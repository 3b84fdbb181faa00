"""Replication through a relay that limits the rate, or counts the bytes."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from random import Random

import pytest

from server.local.ports import LOOPBACK
from tests.broker.topic.replication.clusters import TOPIC, clusters, complete
from tests.support.long_link import MBIT, LongLink
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@asynccontextmanager
async def distant():
    """Yield two clusters, and the link over which the east calls the west."""
    link = LongLink()
    async with (
        clusters("east", "west", retention_minutes=-1) as (east, west),
        link.port_to(west.node.address.port) as port,
    ):
        await east.client.admin.clusters.update("west", f"magnetar://{LOOPBACK}:{port}")
        yield east, west, link


async def publish(cluster, topic, *payloads):
    async with await cluster.client.create_producer(topic) as producer:
        for payload in payloads:
            await producer.send(payload)


async def test_a_quiet_topic_passes_backlogs_on_a_full_link_which_carries_each_byte_once():
    large = {f"backlog-{number}": Random(number).randbytes(3_000_000) for number in range(4)}
    async with distant() as (east, west, link):
        for topic in (TOPIC, *large):
            await publish(east, topic, b"first")
            await east.drained(topic)
        link.change(round_trip_s=0.05, rate_bytes=MBIT)
        for topic, payload in large.items():
            await publish(east, topic, payload)

        async def is_full() -> bool:
            [stats] = (await east.client.admin.topics.stats("backlog-3")).replication
            return "the link to west is full" in stats.waiting

        await eventually(is_full)
        findings = await east.client.admin.diagnose("backlog-3")
        assert any("get a faster link" in one.remedy for one in findings)
        await east.publish("alarm")
        await east.drained()
        assert link.outward.carried_bytes < 3_000_000

        link.change(round_trip_s=0, rate_bytes=None)
        for topic, payload in large.items():
            await east.drained(topic)
            assert [one.data for one in await west.messages(topic)] == [b"first", payload]
        assert link.outward.carried_bytes < 1.05 * sum(map(len, large.values()))


async def test_a_frame_whose_link_is_lost_midway_is_stored_once():
    payload = Random(1).randbytes(2_000_000)
    async with distant() as (east, west, link):
        link.change(round_trip_s=0, rate_bytes=2 * MBIT)
        await publish(east, TOPIC, payload, b"last")
        await eventually(lambda: link.outward.carried_bytes > 100_000)
        link.cut()
        link.change(round_trip_s=0, rate_bytes=None)
        link.heal()
        await east.drained()

        assert [one.data for one in await west.messages()] == [payload, b"last"]


async def test_idle_topics_stay_complete_and_cost_a_fraction_of_a_heartbeat_each():
    topics = [f"idle-{number}" for number in range(40)]
    async with distant() as (east, west, link):
        await asyncio.gather(*(publish(east, topic, b"first") for topic in (TOPIC, *topics)))
        for topic in topics:
            await east.drained(topic)
        await east.drained()

        async def bytes_of_one_round() -> int:
            await complete(west, "east")
            before_bytes = link.carried_bytes
            await complete(west, "east")
            return link.carried_bytes - before_bytes

        async def is_cheap() -> bool:
            return await bytes_of_one_round() < 10 * len(topics)

        await eventually(is_cheap)


async def test_a_broker_of_the_peer_relays_parts_and_heartbeats_to_the_owner():
    payload = Random(1).randbytes(1_000_000)
    async with distant() as (east, west, link), west.machine.broker("b2") as other:
        await publish(west, TOPIC, b"first")
        await west.drained()
        owner = (await west.client.admin.topics.get(TOPIC)).owner
        relaying = other if owner == "b1" else west.node
        async with link.port_to(relaying.address.port) as port:
            await east.client.admin.clusters.update("west", f"magnetar://{LOOPBACK}:{port}")
            await publish(east, TOPIC, payload)
            await complete(west, "east")

            assert [one.data for one in await west.messages()] == [b"first", payload]
