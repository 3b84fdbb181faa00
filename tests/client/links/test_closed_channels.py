"""What a closed channel leaves behind, and what it means for its calls."""

import asyncio
import gc
from contextlib import suppress

import grpc
import pytest

from magnetar import Client, sync
from magnetar.errors import MagnetarError
from magnetar.links.stream import LinkLost, Stream
from magnetar.links.stream_opener import PRODUCE
from server.local.ports import LOOPBACK
from tests.support.waiting import eventually


@pytest.fixture
def calls_in_memory(monkeypatch):
    """Count the gRPC calls that exist, without the cycle collector. Each keeps its channel open."""
    calls = set()
    base = grpc.aio._call.Call
    create, delete = base.__init__, base.__del__

    def created(call, *arguments):
        calls.add(id(call))
        create(call, *arguments)

    def deleted(call):
        calls.discard(id(call))
        delete(call)

    monkeypatch.setattr(base, "__init__", created)
    monkeypatch.setattr(base, "__del__", deleted)
    gc.disable()
    yield calls
    gc.enable()


@pytest.mark.parametrize("hangs_up", [True, False])
async def test_failed_attempts_to_connect_leave_no_call(calls_in_memory, hangs_up):
    writers = []

    def accept(_reader, writer):
        writers.append(writer)
        if hangs_up or not server.is_serving():
            writer.close()

    server = await asyncio.start_server(accept, LOOPBACK, 0)
    url = f"magnetar://{LOOPBACK}:{server.sockets[0].getsockname()[1]}"
    try:
        async with Client(url, operation_timeout_seconds=0.3) as client:
            with pytest.raises(MagnetarError) as kept:
                await client.create_producer("orders")

        await eventually(lambda: not calls_in_memory)
        assert kept.value.__traceback__ is not None
    finally:
        server.close()
        for writer in writers:
            writer.close()


@pytest.mark.parametrize("loses_broker", [True, False])
async def test_a_closed_client_leaves_no_call(calls_in_memory, cluster, loses_broker):
    async with Client(cluster.url, operation_timeout_seconds=5) as client:
        producer = await client.create_producer("orders")
        await producer.send(b"x")
        assert calls_in_memory
        if loses_broker:
            await cluster.stop()
            await eventually(lambda: not producer.is_connected)

    await eventually(lambda: not calls_in_memory)


async def test_a_task_that_was_once_cancelled_sees_a_closed_channel_as_a_lost_link(cluster):
    asyncio.current_task().cancel()
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(0)
    try:
        async with grpc.aio.insecure_channel(cluster.owner) as channel:
            call = channel.stream_stream(PRODUCE)()
            call.cancel()

            with pytest.raises(LinkLost, match="the channel was closed"):
                await Stream(call, cluster.owner, channel).read()
    finally:
        asyncio.current_task().uncancel()


async def test_no_call_outlives_its_loop_while_a_blocking_client_is_open(cluster, caplog):
    async def send():
        async with Client(cluster.url) as client:
            await (await client.create_producer("orders")).send(b"x")

    def send_from_short_loops():
        with sync.Client(cluster.url) as blocking:
            blocking.subscribe("other", "s")
            producer = blocking.create_producer("other")
            for _ in range(10):
                asyncio.run(send())
                producer.send(b"y")

    await asyncio.to_thread(send_from_short_loops)

    assert "Event loop is closed" not in caplog.text
