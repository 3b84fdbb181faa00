"""Schedule keys beside a site or a broker of release 0.6.0 (N2)."""

from __future__ import annotations

import asyncio

import pytest

from magnetar import Client, InitialPosition
from magnetar.errors import NotSupported
from tests.compatibility.mixed import join, new_broker, old_cluster, site
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
WAIT_MS = 60_000


def send(producer, payload: bytes):
    """Send a delayed message whose key is its first letter."""
    return producer.send(payload, deliver_after=3_600, schedule_key=payload[:1].decode())


async def waiting(client: Client, topic: str = "t") -> list[int]:
    return [one.sequence_id for one in (await client.admin.schedule.list(topic)).messages]


async def test_the_older_site_delivers_only_the_last_message_of_each_key(tmp_path):
    with site(tmp_path, "old") as old_url, site(tmp_path, "new") as new_url:
        async with Client(old_url) as old, Client(new_url) as new:
            await join({"old": old, "new": new}, {"old": old_url, "new": new_url}, "new")
            await old.admin.topics.create("t")
            producer = await new.create_producer("t")
            await asyncio.gather(send(producer, b"a1"), send(producer, b"b1"))
            await eventually(lambda: waiting(old), [0, 1], timeout_s=90)
            await asyncio.gather(*(send(producer, one) for one in (b"a2", b"c1", b"c2", b"a3")))
            await eventually(lambda: waiting(old), [1, 4, 5], timeout_s=90)

            for message in (await new.admin.schedule.list("t")).messages:
                await new.admin.schedule.move("t", message.scheduled_id, 1)
            for client in (old, new):
                consumer = await client.subscribe(
                    "t", "s", initial_position=InitialPosition.Earliest
                )
                received = [(await consumer.receive(WAIT_MS)).data for _ in range(3)]
                assert (received, await waiting(client)) == ([b"b1", b"c2", b"a3"], [])


async def test_no_key_is_stored_while_an_older_broker_could_take_the_topic(tmp_path):
    with old_cluster(tmp_path) as cluster, new_broker(cluster) as url:
        async with Client(url) as client:
            for number in range(32):
                producer = await client.create_producer(topic := f"t{number}")
                if (await client.admin.topics.get(topic)).owner == "new":
                    break
            await producer.send(b"without a key", deliver_after=3_600)
            with pytest.raises(NotSupported, match="upgrade"):
                await send(producer, b"a1")

            await client.admin.brokers.drain("new")

            assert await waiting(client, topic) == [0]


async def test_an_old_broker_gets_no_names(tmp_path):
    with old_cluster(tmp_path) as cluster:
        async with Client(cluster.service_url) as client:
            producer = await client.create_producer("t")
            with pytest.raises(NotSupported, match="too old to replace"):
                await send(producer, b"a1")
            with pytest.raises(NotSupported):
                await producer.cancel(schedule_key="a")

            assert await client.admin.schedule.count("t") == 0
