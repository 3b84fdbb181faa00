"""Where a topic's ledgers are, and what each bookie stores."""

import asyncio

import aiohttp
import pytest
from typer.testing import CliRunner

from magnetar import Client
from magnetar.cli.app import app
from magnetar.errors import InvalidArgument, TopicNotFound
from tenants.policies import TopicPolicies
from tests.broker.protocols.http.rest.world import Rest
from tests.support.cluster import BOOKIES, InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

TWO_COPIES = TopicPolicies(ensemble_size=2, write_quorum=2, ack_quorum=2)


async def test_a_bookie_that_fails_starts_a_fragment_and_keeps_its_address():
    async with (
        InProcessCluster(bookies=BOOKIES, policies=TWO_COPIES) as cluster,
        cluster.broker("b1") as node,
        Client(url := f"magnetar://{node.address}") as client,
        aiohttp.ClientSession() as http,
    ):
        admin = client.admin

        async def log():
            ledgers = (await admin.topics.placement("t")).ledgers
            return next(ledger for ledger in ledgers if ledger.use == "messages")

        async def run(words):
            return (await asyncio.to_thread(CliRunner().invoke, app, f"{words} --url {url}")).stdout

        producer = await client.create_producer("t")
        for _ in range(3):
            await producer.send(b"x" * 1_000)
        before = await log()
        assert (before.state, before.entries, before.write_quorum) == ("open", 3, 2)
        lost = before.fragments[0].bookies[0]
        address = str(cluster.bookies[lost].address)

        async def usage():
            return (await admin.bookies.list(with_usage=True))[BOOKIES.index(lost)]

        async def has_reported():
            return ((await usage()).stored_bytes or 0) > 3_000

        await eventually(has_reported)
        assert (await usage()).free_bytes
        await cluster.stop(lost)
        await producer.send(b"after")

        first, second = (await log()).fragments
        assert (first.entries, second.first_entry, second.entries) == (3, 3, 1)
        assert {*second.bookies} == {*BOOKIES} - {lost}
        bookie = await usage()
        assert (bookie.address, bookie.last_address, bookie.free_bytes) == ("", address, None)
        assert bookie.ledgers
        assert f"{lost} (down)" in await run("admin topics placement t")
        assert address in await run("admin bookies list")
        assert address in await run("doctor")

        rest = Rest(node, http)
        path = "persistent/public/default/t"
        _, plain = await rest("GET", f"{path}/internalStats")
        assert "metadata" not in plain["ledgers"][0]
        _, detailed = await rest("GET", f"{path}/internalStats?metadata=true")
        assert f"3=[{', '.join(second.bookies)}]" in detailed["ledgers"][0]["metadata"]
        assert lost in str(await rest("GET", f"{path}/placement"))
        assert address in str(await rest("GET", "bookies/usage"))


async def test_the_placement_of_partitions_is_paged_from_the_newest_ledger():
    async with (
        InProcessCluster(brokers=("b1", "b2")) as cluster,
        Client(f"magnetar://{cluster.brokers['b1'].address}") as client,
    ):
        topics = client.admin.topics
        await topics.create("t", 3)
        for partition in (2, 0):
            producer = await client.create_producer(f"t-partition-{partition}")
            await producer.send(b"later", deliver_after=86_400)
        whole = await topics.placement("t")
        delayed = [ledger for ledger in whole.ledgers if ledger.use == "schedule"]
        assert [(ledger.partition, ledger.entries) for ledger in delayed] == [(0, 1), (2, 1)]
        [second] = (await topics.placement("t", offset=1, limit=1)).ledgers
        assert second.ledger_id == sorted(ledger.ledger_id for ledger in whole.ledgers)[-2]
        with pytest.raises(InvalidArgument, match="invalid limit 1001"):
            await topics.placement("t", limit=1_001)
        with pytest.raises(TopicNotFound):
            await topics.placement("missing")
