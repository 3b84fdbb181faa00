"""Connections that go silent without being closed, because of a hung broker or a firewall."""

import asyncio
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from magnetar import Client
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]

INTERVAL_S = 0.5
IDLE_S = 5.5
"""A little longer than a broker trusts a link on which nothing came."""


async def test_a_broker_that_hangs_is_left_after_some_intervals(tmp_path: Path) -> None:
    port = free_port()
    with subprocess.Popen(
        [
            sys.executable,
            "-m",
            "tests.chaos.hanging_standalone",
            str(tmp_path / "data"),
            str(port),
        ],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as broker:
        try:
            assert broker.stdin is not None and broker.stdout is not None
            assert "ready on" in await asyncio.to_thread(broker.stdout.readline)
            async with Client(
                f"magnetar://{LOOPBACK}:{port}", keep_alive_interval_seconds=INTERVAL_S
            ) as client:
                producer = await client.create_producer("t")
                consumer = await client.subscribe("t", "s")
                await producer.send(b"before")
                await asyncio.sleep(2 * INTERVAL_S)

                broker.send_signal(signal.SIGUSR1)
                await eventually(lambda: not (producer.is_connected or consumer.is_connected))
                print("resume", file=broker.stdin, flush=True)

                await producer.send(b"after")
                assert [(await consumer.receive(20_000)).data for _ in range(2)] == [
                    b"before",
                    b"after",
                ]
        finally:
            broker.kill()


async def test_a_frozen_owner_is_left_before_the_default_send_timeout(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path) as cluster:
        async with Client(cluster.service_url) as client:
            producer = await client.create_producer("t")
            before = await producer.send(b"before")

            cluster.children[await cluster.owner_of("t")].signal(signal.SIGSTOP)

            assert await producer.send(b"after") > before


class Firewall:
    """Passes bytes on, and forgets connections without a word to either side."""

    def __init__(self) -> None:
        self._known: set[object] = set()
        self._writers: list[asyncio.StreamWriter] = []

    def forget_all(self) -> int:
        """Answers how many there were."""
        forgotten, self._known = len(self._known), set()
        return forgotten

    @asynccontextmanager
    async def before(self, port: int, target: int) -> AsyncIterator[None]:
        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            connection = object()
            self._known.add(connection)
            onward = await asyncio.open_connection(LOOPBACK, target)
            self._writers += [writer, onward[1]]
            await asyncio.gather(
                self._pass(connection, reader, onward[1]), self._pass(connection, onward[0], writer)
            )

        async with await asyncio.start_server(accept, LOOPBACK, port):
            try:
                yield
            finally:
                for writer in self._writers:
                    writer.close()

    async def _pass(
        self, connection: object, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                if connection in self._known:
                    writer.write(data)


async def test_a_bookie_connection_that_a_firewall_dropped_is_replaced_before_the_write_times_out(
    tmp_path: Path,
) -> None:
    """The write timeout is longer than the test, so only the check of idle connections helps."""
    port = free_port()
    cluster = ProcessCluster(
        tmp_path,
        bookies=1,
        brokers=1,
        bookie_options=["--advertised", f"{LOOPBACK}:{port}"],
        broker_options=["--set", "bookie_links.add_timeout_s=600"],
        policies={"ensemble_size": "1", "write_quorum": "1", "ack_quorum": "1"},
    )
    await asyncio.to_thread(cluster.start)
    try:
        firewall = Firewall()
        async with (
            firewall.before(port, cluster.ports["bookie-1"]),
            Client(cluster.service_url) as client,
        ):
            producer = await client.create_producer("t")
            before = await producer.send(b"before")
            await asyncio.sleep(IDLE_S)
            assert firewall.forget_all() >= 1

            assert await producer.send(b"after") > before
    finally:
        await asyncio.to_thread(cluster.stop)
