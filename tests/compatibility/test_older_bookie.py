"""A real bookie of release 0.3.0 refuses a disk that has groups, and leaves it as it is."""

from __future__ import annotations

import asyncio

import pytest

from magnetar import Client, InitialPosition
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.processes import ProcessFailed, start, stop
from tests.releases import unpack

pytestmark = pytest.mark.slow


async def test_going_back_is_refused_and_loses_nothing(tmp_path):
    def started(name: str, **variables):
        command = magnetar("standalone", f"--data={tmp_path / 'data'}", f"--port={port}")
        command.append(f"--http-port={free_port()}")
        child = start(name, command, tmp_path / f"{name}.log", {**tree_environment(), **variables})
        children.append(child)
        child.wait_until_ready(READY)

    older = unpack("0.3.0", tmp_path)
    port, children = free_port(), []
    try:
        started("first")
        async with Client(f"magnetar://{LOOPBACK}:{port}") as client:
            await client.admin.topics.create("t")
            await client.admin.subscriptions.create("t", "s")
            producers = [await client.create_producer("t") for _ in range(10)]
            for _ in range(5):
                await asyncio.gather(*(one.send(b"x") for one in producers))
        children[-1].kill()

        with pytest.raises(ProcessFailed, match="unsupported format"):
            started("older", **older)

        started("again")
        async with Client(f"magnetar://{LOOPBACK}:{port}") as client:
            reader = await client.create_reader("t", InitialPosition.Earliest)
            assert [(await reader.read_next(30_000)).data for _ in range(50)] == [b"x"] * 50
    finally:
        stop(children)
