"""Calls that arrive while a broker's event loop is busy."""

import asyncio
import time
from collections import Counter

import grpc
import pytest

from tests.broker.served import served
from tests.broker.world import world

CALLS = 4_000


@pytest.mark.extended
async def test_calls_wait_until_the_broker_accepts_them() -> None:
    async with world() as made, served(made) as broker:
        with grpc.insecure_channel(broker.url.partition("://")[2]) as channel:
            hello = channel.unary_unary("/magnetar.v1.Broker/Hello")
            expected = await asyncio.to_thread(hello.future(b"", timeout=100).code)

            calls = [hello.future(b"", timeout=100) for _ in range(CALLS)]
            time.sleep(1)  # the event loop stays blocked while gRPC's threads receive the calls
            codes = await asyncio.to_thread(Counter, (call.code() for call in calls))

    assert expected is not grpc.StatusCode.CANCELLED
    assert codes == {expected: CALLS}
