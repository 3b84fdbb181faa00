"""Commands that publish and consume ask only the site that serves their topic."""

from __future__ import annotations

import asyncio

from typer.testing import CliRunner

from magnetar.cli.app import app
from server.local.ports import LOOPBACK, free_port
from tests.broker.peers.sites import sites


async def test_produce_and_consume_work_while_the_first_site_is_lost() -> None:
    async with sites("west") as (west,):
        url = f"magnetar://{LOOPBACK}:{free_port()};{west.url}"

        async def run(*arguments: str):
            return await asyncio.to_thread(CliRunner().invoke, app, [*arguments, "--url", url])

        waited = await run("consume", "orders", "-s", "billing", "--wait-ms", "1")
        produced = await run("produce", "orders", "-m", "hello")
        consumed = await run("consume", "orders", "-s", "billing", "-n", "1")

    assert "created the topic orders" in waited.stderr
    assert produced.exit_code == 0, produced.output
    assert consumed.stdout == "hello\n"
