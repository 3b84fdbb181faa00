"""Commands that publish, consume and read ask only the site that serves their topic."""

import asyncio

from typer.testing import CliRunner

from magnetar.cli.app import app
from server.local.ports import LOOPBACK, free_port
from tests.broker.peers.sites import sites


async def run(url: str, *arguments: str):
    done = await asyncio.to_thread(CliRunner().invoke, app, [*arguments, "--url", url])
    assert done.exit_code == 0, (done.output, done.exception)
    return done


async def test_commands_work_while_the_first_site_is_lost() -> None:
    async with sites("west") as (west,):
        url = f"magnetar://{LOOPBACK}:{free_port()};{west.url}"

        waited = await run(url, "consume", "orders", "-s", "billing", "--wait-ms", "1")
        await run(url, "produce", "orders", "-m", "hello")

        assert "created the topic orders" in waited.stderr
        assert (await run(url, "read", "orders")).stdout == "hello\n"
        assert (await run(url, "consume", "orders", "-s", "billing", "-n", "1")).stdout == "hello\n"


async def test_read_ends_where_the_active_site_does() -> None:
    async with sites("east", "west") as (east, west):
        await run(west.url, "produce", "orders", "-m", "only here")
        await east.admin.topics.create("orders")
        policies = {"replication_clusters": "east,west", "active_cluster": "west"}
        await east.admin.policies.set(policies, namespace="public/default")

        read = await run(f"{east.url};{west.url}", "read", "orders")

    assert read.stdout == "only here\n"
