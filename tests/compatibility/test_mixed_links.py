"""A site of this tree and one of the previous release replicate over a long link."""

import time
from contextlib import AsyncExitStack
from functools import partial
from random import Random

import pytest

from magnetar import Client, InitialPosition
from server.local.ports import LOOPBACK
from tests.compatibility.mixed import (
    NAMESPACE,
    join,
    site,
)
from tests.support.long_link import MBIT, LongLink
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
async def sites(tmp_path):
    link = LongLink(round_trip_s=0.05, rate_bytes=20 * MBIT)
    clients, urls = {}, {}
    async with AsyncExitStack() as stack:
        for name in ("old", "new"):
            url = stack.enter_context(site(tmp_path, name))
            port = int(url.rpartition(":")[2])
            relayed = await stack.enter_async_context(link.port_to(port, is_far=name == "old"))
            urls[name] = f"magnetar://{LOOPBACK}:{relayed}"
            clients[name] = await stack.enter_async_context(Client(url))
        yield clients, urls


@pytest.mark.parametrize(("source", "target"), [("new", "old"), ("old", "new")])
async def test_messages_values_and_heartbeats_cross(sites, source, target):
    clients, urls = sites
    here, there = clients[source], clients[target]
    payloads = [b"first", Random(1).randbytes(3_000_000), b"last"]
    value = Random(2).randbytes(500_000)
    async with await here.create_producer("prices") as producer:
        await producer.send(value, partition_key="apple")
    await here.admin.topics.compact("prices")
    await join(clients, urls, source)
    await here.admin.policies.set({"retention_minutes": -1}, namespace=NAMESPACE)
    async with await here.create_producer("images") as producer:
        for payload in payloads:
            await producer.send(payload)

    async def is_complete(topic: str, time_ms: int) -> bool:
        [link] = (await here.admin.topics.stats(topic)).replication
        origins = link.connected and (await there.admin.topics.stats(topic)).origins
        is_compared = link.values_status in ("", "COMPARED")
        return is_compared and any(one.complete_until_ms > time_ms for one in origins or ())

    for topic in ("images", "prices", "images"):
        now_ms = time.time_ns() // 1_000_000
        await eventually(lambda: is_complete(topic, now_ms), timeout_s=90)  # noqa: B023

    async with await there.create_reader("images", InitialPosition.Earliest) as reader:
        assert [(await reader.read_next(30_000)).data for _ in payloads] == payloads
    async with await there.create_table_view("prices") as prices:
        assert dict(prices) == {"apple": value}


@pytest.mark.parametrize("asked", ["new", "old"])
async def test_settings_cross_and_the_sites_fail_over_and_back(sites, asked):
    clients, urls = sites
    ttl = {"message_ttl_ms": 3_600_000}
    await join(clients, urls, "new")

    async def waiting(target: str) -> str:
        return (await clients[asked].admin.clusters.failover(NAMESPACE, target)).waiting

    for source, target in (("new", "old"), ("old", "new")):
        here = clients[source]
        there = clients[target]
        await here.admin.policies.set(ttl, topic=source)
        await here.admin.topics.create(source)
        await here.admin.subscriptions.create(source, "s")
        grants = await here.admin.permissions.grant(source, ["produce"], namespace=NAMESPACE)
        async with await here.create_producer(source) as producer:
            await producer.send(b"x")
        await eventually(partial(there.admin.policies.get, topic=source), ttl)
        await eventually(partial(there.admin.permissions.list, namespace=NAMESPACE), grants)

        await eventually(partial(waiting, target), "", timeout_s=90)

        async with await there.create_producer(source) as producer:
            await producer.send(b"y")
        assert (await here.admin.topics.stats(source)).standby
