"""`make playground` from its start to Ctrl-C."""

import asyncio
import os
import re
import signal
import subprocess
import sys
import time
from asyncio.subprocess import PIPE
from pathlib import Path

import pytest

from broker.service.doctor.findings import LAGGING_S
from demo import playground_clients as others
from demo.playground import ORDERS, PAYMENTS, REMINDERS
from magnetar import Client
from tests.broker.protocols.http.console.world import Visitor
from tests.demo.processes import REPOSITORY, children_of
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


async def check_other_systems_clients(client: Client) -> None:
    topics = client.admin.topics

    async def devices() -> tuple[int, ...] | None:
        found = (await topics.stats(others.READINGS)).mqtt
        return found and (found.connections, found.sessions, found.retained_messages)

    async def group_has_read() -> bool:
        stats = await topics.stats(others.READINGS)
        lags = {one.name: one.backlog_messages for one in stats.groups}
        return lags.get(others.GROUP, stats.messages) < stats.messages - len(others.DEVICES)

    async def workers() -> tuple[int, bool]:
        stats = await client.admin.subscriptions.stats(others.WORKED_QUEUE, "queue")
        return len(stats.consumers), stats.outgoing.messages > len(stats.consumers)

    async def schema_versions() -> int:
        stats = await topics.stats(others.SHIPMENTS)
        return stats.outgoing.messages and len(await client.admin.schemas.list(others.SHIPMENTS))

    async def problems() -> list[str]:
        findings = await client.admin.diagnose()
        return sorted(one.topic.rpartition("/")[2] for one in findings if one.severity != "note")

    count = len(others.DEVICES)
    await eventually(devices, (count, count + 1, count), timeout_s=90)
    await eventually(group_has_read, timeout_s=90)
    await eventually(workers, (2, True), timeout_s=90)
    await eventually(schema_versions, 2, timeout_s=90)
    await eventually(problems, [others.NEGLECTED_QUEUE, "payments-billing-dead"], timeout_s=90)
    (waiting,) = (await topics.stats(others.NEGLECTED_QUEUE)).subscriptions
    assert time.time() - waiting.oldest_backlog_ms / 1000 < LAGGING_S, "doctor must not need an age"

    for one in (await client.admin.connections.list(protocol="amqp")).connections:
        await client.admin.connections.close(one.id)
    before = (await topics.stats(others.WORKED_QUEUE)).outgoing.messages

    async def workers_are_back() -> bool:
        return (await topics.stats(others.WORKED_QUEUE)).outgoing.messages > before + 4

    await eventually(workers_are_back, timeout_s=90)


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
        (url,) = re.findall(r"MAGNETAR_SERVICE_URL=(\S+)", said.decode())
        async with Client(url) as client:
            await check_other_systems_clients(client)
        async with Visitor(f"{console}/") as visitor:
            await visitor.until("analytics-1", "topic", topic="shop/sales/orders")
            await visitor.until(REMINDERS, "delayed-topics")
            await visitor.until(PAYMENTS, "dead-letter-topics")
            (bookie,) = re.findall(r"kill -9 (\d+)", said.decode())
            os.kill(int(bookie), signal.SIGKILL)
            await visitor.until("is down", "")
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


def test_help_starts_no_cluster() -> None:
    command = [sys.executable, "-m", "demo.playground", "--help"]

    assert b"usage:" in subprocess.check_output(command, cwd=REPOSITORY, timeout=60)
