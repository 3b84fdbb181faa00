"""A topic is restored from a backup that a real server of release 0.4.0 has written."""

import asyncio
import subprocess
import sys

import pytest

from magnetar import Client
from tests import releases
from tests.broker.service.restoring.support import WAIT_MS, backlog
from tests.compatibility.mixed import server
from tests.server.commands import succeed

pytestmark = pytest.mark.slow

ORDERS = [b"order %d" % number for number in range(10)]
OLDER_PROGRAM = f"""
import sys, time, magnetar.sync
with magnetar.sync.Client(sys.argv[1]) as client:
    with client.subscribe("orders", "s") as consumer, client.create_producer("orders") as producer:
        for order in {ORDERS}:
            producer.send(order)
        consumer.acknowledge_many([consumer.receive({WAIT_MS}) for _ in range(4)])
    print(client.admin.backups.start().backup_id)
    while client.admin.backups.status().latest.state != "complete":
        time.sleep(0.1)
"""


async def test_a_deleted_topic_returns_while_others_are_in_use_and_its_consumer_continues(tmp_path):
    older = releases.unpack("0.4.0", tmp_path / "release")
    arguments = "standalone", f"--data={tmp_path / 'data'}", f"--backup-store={tmp_path / 'store'}"
    with server(tmp_path / "old.log", *arguments, environment=older) as url:
        command = [sys.executable, "-c", OLDER_PROGRAM, url]
        backup_id = subprocess.check_output(command, env=older, text=True, timeout=120).strip()

    with server(tmp_path / "new.log", *arguments) as url:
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
