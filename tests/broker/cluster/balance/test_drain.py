"""Draining and stopping brokers, as clients and operators see it."""

import asyncio

import aiohttp
import pytest
from typer.testing import CliRunner

from broker.settings import BalanceLimits, BrokerLimits
from magnetar import Client, Consumer, ConsumerType
from magnetar.cli.admin.cluster import brokers
from magnetar.errors import ResourceNotFound
from tests.broker.cluster.balance.acquainted import acquainted
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

LONG_TIMEOUTS = BrokerLimits(balance=BalanceLimits(settle_s=60, stop_s=60, call_timeout_s=60))


async def test_a_drain_waits_for_the_news_that_another_broker_was_resumed(monkeypatch) -> None:
    async with (
        InProcessCluster() as made,
        made.broker("b1", limits=LONG_TIMEOUTS) as first,
        made.broker("b2") as second,
    ):
        await acquainted(first, second)
        directory = first.broker.directory
        await second.broker.balancer.drain(True)
        await eventually(lambda: directory.get("b2").draining)
        stale = directory.all()
        with monkeypatch.context() as patch:
            patch.setattr(directory, "all", lambda: stale)
            await second.broker.balancer.drain(False)
            draining = asyncio.create_task(first.broker.balancer.drain(True))
            await asyncio.sleep(0)

        assert await draining == 0
        await eventually(lambda: directory.get("b1").draining)


async def test_clients_follow_a_stopping_broker_to_one_that_is_not_in_their_url() -> None:
    async with (
        InProcessCluster() as made,
        made.broker("b1", limits=LONG_TIMEOUTS) as old,
        Client(f"magnetar://{old.address}") as client,
    ):
        consumer = await client.subscribe("orders", "s")
        producer = await client.create_producer("orders")
        async with made.broker("b2") as new:
            await acquainted(old, new)
            await old.stop()
            await producer.send(b"x")
            assert (await consumer.receive(30_000)).data == b"x"
            await client.close()


@pytest.mark.extended
@pytest.mark.parametrize("kind", [ConsumerType.Shared, ConsumerType.KeyShared])
async def test_nothing_is_repeated_or_counted_as_failed(kind: ConsumerType) -> None:
    """Without deduplication, so that a batch stored without its receipt would show."""
    received: list[tuple[int, int]] = []

    async def work(consumer: Consumer) -> None:
        while True:
            message = await consumer.receive()
            received.append((int(message.data), message.redelivery_count))
            await asyncio.sleep(0.002)
            consumer.acknowledge(message)

    async with (
        InProcessCluster() as made,
        made.broker("b1", limits=LONG_TIMEOUTS) as one,
        made.broker("b2", limits=LONG_TIMEOUTS) as other,
        Client(f"magnetar://{one.address}") as client,
        asyncio.TaskGroup() as group,
    ):
        await client.admin.policies.set({"deduplication": False}, namespace="public/default")
        workers = [
            group.create_task(work(await client.subscribe("orders", "s", consumer_type=kind)))
            for _ in range(3)
        ]
        producer, sent = await client.create_producer("orders"), 0
        for name in ("b1", "b2", "b1", "b2"):
            await acquainted(one, other)
            draining = group.create_task(client.admin.brokers.drain(name))
            while not draining.done():
                producer.send(b"%d" % sent, partition_key=str(sent % 7))
                sent += 1
                await asyncio.sleep(0.001)
            await client.admin.brokers.resume(name)
            await producer.flush()
        await eventually(lambda: len(set(received)) >= sent)
        for worker in workers:
            worker.cancel()

    assert sorted(received) == [(number, 0) for number in range(sent)]


async def test_operators_drain_and_resume_by_command_and_by_rest() -> None:
    async with (
        InProcessCluster() as made,
        made.broker("b1") as one,
        made.broker("b2") as other,
        Client(url := f"magnetar://{other.address}") as client,
        aiohttp.ClientSession(f"http://{other.admin_address}/admin/v2/brokers/") as http,
    ):

        async def command(*words: str) -> str:
            done = await asyncio.to_thread(CliRunner().invoke, brokers, [*words, "--url", url])
            assert done.exit_code == 0, done.output
            return done.output

        async def roles() -> list[tuple[bool, bool]]:
            return [(each.leader, each.draining) for each in await client.admin.brokers.list()]

        await acquainted(one, other)
        assert "b1 has no topics" in await command("drain", "b1", "--timeout-s", "1m")
        assert await roles() == [(False, True), (True, False)]
        leader = await (await http.get("leaderBroker")).json()
        assert leader["brokerId"] == str(other.admin_address)
        assert (await http.delete("b1/drain")).status == 204
        assert await roles() == [(True, False), (False, False)]
        assert await (await http.post(f"./{one.admin_address}/drain")).json() == {"topicsLeft": 0}
        await command("resume", "b1")
        assert await roles() == [(True, False), (False, False)]
        assert (await command("load")).split()[-3:] == ["b2", "0", "0"]
        with pytest.raises(ResourceNotFound, match="live brokers are: b1, b2"):
            await client.admin.brokers.drain("b3")
