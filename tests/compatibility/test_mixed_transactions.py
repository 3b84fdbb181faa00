"""Transactions in a cluster that has a broker of this tree and one of the previous release."""

import pytest

from magnetar import Client
from tests.client.transactions.conftest import delivered
from tests.compatibility.draining import serve_at
from tests.compatibility.mixed import new_broker, old_cluster

pytestmark = pytest.mark.slow


async def publish(client: Client, topics: list[str]) -> None:
    """Abort one message for each topic, and commit another."""
    aborted = client.transaction()
    async with client.transaction() as transaction:
        for topic in topics:
            producer = await client.create_producer(topic)
            await producer.send(b"aborted", transaction=aborted)
            producer.send(b"committed", transaction=transaction)
    await aborted.abort()


@pytest.mark.parametrize("brokers", [("broker-1", "new"), ("new", "broker-1")], ids="-".join)
async def test_either_release_takes_the_calls_coordinates_and_takes_part(tmp_path, brokers):
    with old_cluster(tmp_path) as cluster, new_broker(cluster) as new_url:
        async with Client(cluster.service_url) as old, Client(new_url) as new:
            await serve_at(new.admin, *brokers)
            for client in (old, new):  # the first broker gets the topic and the coordinators
                await publish(client, ["near"])
            await new.admin.brokers.resume(brokers[1])
            await new.admin.topics.create("wide", partitions=8)
            topics = [*(f"wide-partition-{number}" for number in range(8)), "near"]

            for client in (old, new):
                await publish(client, topics)

            assert await delivered(new, "near") == [b"committed"] * 4
            for topic in topics[:-1]:
                assert await delivered(new, topic) == [b"committed"] * 2
