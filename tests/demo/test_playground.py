"""`make playground` from its start to Ctrl-C."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import sys
from asyncio.subprocess import PIPE
from pathlib import Path

import pytest

from demo.playground import ORDERS, PAYMENTS, REMINDERS
from magnetar import Client
from tests.broker.protocols.http.console.world import Visitor
from tests.demo.test_demo import REPOSITORY, children_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


async def test_the_playground_serves_traffic_and_leaves_nothing_behind(tmp_path: Path) -> None:
    playground = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "demo.playground"),
        cwd=REPOSITORY,
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdout=PIPE,
        stderr=PIPE,
        start_new_session=True,
    )
    try:
        said = await playground.stdout.readuntil(b"Ctrl-C")
        (console,) = re.findall(r"The console is at (\S+)", said.decode())
        servers = children_of(playground.pid)
        async with Visitor(f"{console}/") as visitor:
            await visitor.until("analytics-1", "topic", topic="shop/sales/orders")
            await visitor.until(REMINDERS, "delayed-topics")
            await visitor.until(PAYMENTS, "dead-letter-topics")
            (bookie,) = re.findall(r"kill -9 (\d+)", said.decode())
            os.kill(int(bookie), signal.SIGKILL)
            await visitor.until("is down", "")
            (url,) = re.findall(r"MAGNETAR_SERVICE_URL=(\S+)", said.decode())
            async with Client(url) as client, await client.create_producer(ORDERS) as producer:
                for number in range(30):
                    await producer.send(b"{}", partition_key=str(number))
    finally:
        os.killpg(playground.pid, signal.SIGINT)  # as a terminal does
        _, errors = await playground.communicate()

    assert (playground.returncode, errors.decode()) == (0, "")
    assert len(servers) == 7
    assert [pid for pid in servers if Path(f"/proc/{pid}").exists()] == []
    assert list(tmp_path.iterdir()) == []
