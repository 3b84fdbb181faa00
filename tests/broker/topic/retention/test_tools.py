"""`dlq` and `perf` leave no subscription, which would decide what a topic keeps."""

import asyncio

import pytest
from typer.testing import CliRunner

from magnetar import Client
from magnetar.cli.app import app
from magnetar.cli.messaging import load
from magnetar.errors import ResourceExists
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.fixture
async def url():
    async with InProcessCluster() as host, host.broker("b1") as node:
        yield f"magnetar://{node.address}"


@pytest.fixture(params=[0, 2], ids=["plain", "partitioned"])
async def sdk(url, request):
    async with Client(url) as client:
        await client.admin.topics.create("orders", partitions=request.param)
        await client.admin.subscriptions.create("orders", "billing")
        async with client.create_producer("orders") as producer:
            await producer.send(b"an order")
        yield client


async def names(sdk):
    return sorted(stats.name for stats in (await sdk.admin.topics.stats("orders")).subscriptions)


async def test_a_redrive_that_moves_nothing_changes_nothing(sdk):
    assert (await sdk.redrive("orders")).without_target == 1
    assert (await sdk.redrive("orders", to="other", tags="none")).unwanted == 1
    assert await names(sdk) == ["billing"]


async def test_the_commands_name_the_dead_letter_topics_of_a_source_topic(sdk, url):
    await sdk.admin.topics.create("orders-billing-dead")
    for command in (["list"], ["redrive"], ["redrive", "--to", "other"]):
        arguments = ["dlq", *command, "orders", "--url", url]
        result = await asyncio.to_thread(CliRunner().invoke, app, arguments)
        assert result.exit_code == 1
        assert "orders-billing-dead" in f"{result.output}{result.exception}"
    assert await names(sdk) == ["billing"]

    result = await asyncio.to_thread(CliRunner().invoke, app, [*arguments, "-s", "redrive"])
    assert (result.exit_code, "1 moved" in result.stderr) == (0, True)


@pytest.mark.parametrize("subscription", ["", "measured"])
async def test_an_interrupted_measurement_leaves_nothing(sdk, subscription):
    async def has_begun():
        return (await sdk.admin.subscriptions.stats("orders", "billing")).backlog_messages > 3

    options = load.Load(topic="orders", rate=100, size=16, seconds=600, subscription=subscription)
    running = asyncio.create_task(load._end_to_end(sdk, options))
    await eventually(has_begun)
    assert [name for name in await names(sdk) if name] == ["billing", *filter(None, [subscription])]

    running.cancel()
    await asyncio.wait([running])

    await eventually(lambda: names(sdk), ["billing"])


async def test_a_measurement_does_not_take_an_existing_subscription(sdk):
    with pytest.raises(ResourceExists):
        await load._end_to_end(sdk, load.Load(topic="orders", seconds=0.1, subscription="billing"))
    assert (await sdk.admin.subscriptions.stats("orders", "billing")).backlog_messages == 1
