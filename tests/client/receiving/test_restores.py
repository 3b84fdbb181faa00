"""A consumer or reader outlives a restore after which message ids are used again.

That happens with a broker of an older release, or if the clock is behind.
"""

from random import Random

import pytest

from magnetar import Client
from magnetar.errors import InvalidArgument
from tests.lifecycle.sites import Site, client_options
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

WAIT_MS = 30_000


@pytest.fixture
async def site(monkeypatch):
    monkeypatch.setattr("ledger.fresh_id.IDS_PER_MS", 0)
    made = Site("east", 1, Random(1))
    await made.start()
    await made.admin.topics.create("t")
    await made.admin.subscriptions.create("t", "s")
    await made.stop()
    made.backup = made.data.copy()
    await made.start()
    yield made
    await made.close()


async def publish(site, payload: bytes):
    async with await site.operator.create_producer("t") as producer:
        return await producer.send(payload)


async def restore_and_reuse(site, link, message) -> None:
    """Restore the site, and give the message's id to a new one before the link reconnects."""
    reconnect = link._reconnect
    is_published = False

    async def published() -> bool:
        return is_published

    async def reconnect_later():
        await eventually(published)
        return await reconnect()

    link._reconnect = reconnect_later
    await site.stop()
    site.data = site.backup
    await site.start()
    assert await publish(site, b"new") == message.message_id
    is_published = True


@pytest.mark.parametrize("how", ["message", "id", "cumulative"])
async def test_a_consumer_gets_the_new_message_and_cannot_acknowledge_it_by_the_old_one(site, how):
    async with Client(site.url, **client_options()) as client:
        await publish(site, b"lost with the restore")
        consumer = await client.subscribe("t", "s")
        old = await consumer.receive(WAIT_MS)

        await restore_and_reuse(site, consumer, old)

        acknowledge = (
            consumer.acknowledge_cumulative if how == "cumulative" else consumer.acknowledge
        )
        with pytest.raises(InvalidArgument, match="restored"):
            await acknowledge(old.message_id if how == "id" else old)
        new = await consumer.receive(WAIT_MS)
        assert new.data == b"new"
        assert (await site.admin.subscriptions.stats("t", "s")).backlog_messages == 1
        await acknowledge(new)


async def test_a_reader_does_not_skip_the_new_message_silently(site):
    async with Client(site.url, **client_options()) as client:
        reader = await client.create_reader("t")
        await publish(site, b"lost with the restore")

        await restore_and_reuse(site, reader, await reader.read_next(WAIT_MS))

        with pytest.raises(InvalidArgument, match="restored"):
            await reader.read_next(WAIT_MS)
