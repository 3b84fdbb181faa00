"""Schedule keys beside a site or a broker of the previous release (N2)."""

import asyncio
from itertools import permutations

import pytest

from magnetar import Client, InitialPosition
from tests.compatibility.draining import serve_at
from tests.compatibility.mixed import join, new_broker, old_cluster, site
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
WAIT_MS = 60_000


def send(producer, payload: bytes):
    """Send a delayed message whose key is its first letter."""
    return producer.send(payload, deliver_after=3_600, schedule_key=payload[:1].decode())


async def waiting(client: Client) -> list[int]:
    return [one.sequence_id for one in (await client.admin.schedule.list("t")).messages]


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


async def test_a_key_replaces_the_message_that_the_other_release_has_stored(tmp_path):
    with old_cluster(tmp_path) as cluster, new_broker(cluster) as url:
        async with Client(url) as client:
            producer = await client.create_producer("t")
            for number, brokers in enumerate(permutations(("broker-1", "new"))):
                await serve_at(client.admin, *brokers)
                await send(producer, b"a%d" % number)
            assert await waiting(client) == [1]

            await serve_at(client.admin, "broker-1", "new")
            await send(producer, b"a2")

            assert await waiting(client) == [2]
