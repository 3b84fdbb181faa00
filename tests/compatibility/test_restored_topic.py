"""A topic is restored from a backup that a real server of release 0.4.0 has written."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager

import pytest

from magnetar import Client
from magnetar.errors import NotSupported
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.processes import start, stop
from tests import releases
from tests.broker.service.restoring.support import WAIT_MS, back_up, backlog, send
from tests.server.commands import succeed

pytestmark = pytest.mark.slow

ORDERS = [b"order %d" % number for number in range(10)]


@contextmanager
def standalone(folder, name, environment):
    port = free_port()
    command = magnetar("standalone", f"--data={folder / 'data'}", f"--port={port}")
    command += [f"--admin-port={free_port()}", f"--backup-store={folder / 'store'}"]
    child = start(name, command, folder / f"{name}.log", tree_environment() | environment)
    try:
        child.wait_until_ready(READY)
        yield f"magnetar://{LOOPBACK}:{port}"
    finally:
        stop([child])


async def test_a_deleted_topic_returns_while_others_are_in_use_and_its_consumer_continues(tmp_path):
    with standalone(tmp_path, "old", releases.unpack("0.4.0", tmp_path / "release")) as url:
        async with Client(url) as client, await client.subscribe("orders", "s") as consumer:
            await send(client, "orders", *ORDERS)
            await consumer.acknowledge_many([await consumer.receive(WAIT_MS) for _ in range(4)])
            backup_id = await back_up(client)
            with pytest.raises(NotSupported):
                await client.admin.backups.restore_topic("orders")

    with standalone(tmp_path, "new", {}) as url:
        async with Client(url) as client:
            await client.admin.topics.delete("orders", force=True)
            consumer = await client.subscribe("other", "s")
            producer = await client.create_producer("other")
            restoring = asyncio.create_task(
                asyncio.to_thread(succeed, "backup", "restore-topic", "orders", "--url", url)
            )
            while not restoring.done():
                sent = await producer.send(b"in use")
                message = await consumer.receive(WAIT_MS)
                assert message.message_id == sent
                await consumer.acknowledge(message)
            assert backup_id in restoring.result()
            assert await backlog(client, "orders") == ORDERS[4:]
            assert backup_id in succeed("backup", "restore-status", "--url", url)
