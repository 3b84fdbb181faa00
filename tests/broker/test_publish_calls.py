"""Guards the cost of a batch of one message by counting Python calls, without a clock."""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from types import FrameType

import pytest

from tests.broker.protocols.pulsar.raw import connected
from tests.broker.protocols.pulsar.test_connections import TOPIC, broker
from tests.features.cluster import client_of
from tests.support.cluster import ClusterOnDisk

ROOT = Path(__file__).parents[2]
PRODUCERS = 40
ROUNDS = 5


async def calls_per_message(sends: Sequence[Callable[[], Awaitable[object]]]) -> Counter[str]:
    """Let each function send and await messages. Return the calls by `file:function`."""
    calls: Counter[tuple[str, str]] = Counter()

    def count(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            calls[frame.f_code.co_filename, frame.f_code.co_name] += 1

    async def repeat(send: Callable[[], Awaitable[object]]) -> None:
        for _ in range(ROUNDS):
            await send()

    await asyncio.gather(*map(repeat, sends))
    before = sys.getprofile()
    sys.setprofile(count)
    try:
        await asyncio.gather(*map(repeat, sends))
    finally:
        sys.setprofile(before)
    found: Counter[str] = Counter()
    for (file, function), number in calls.items():
        found[f"{file.removeprefix(f'{ROOT}/')}:{function}"] += number / (len(sends) * ROUNDS)
    return found


def total(calls: Counter[str], *prefixes: str) -> float:
    return sum(number for name, number in calls.items() if name.startswith(prefixes))


@pytest.mark.extended
async def test_many_producers_of_the_sdk_that_await_each_message(tmp_path):
    cluster = ClusterOnDisk(tmp_path)
    async with cluster, client_of(cluster) as client:
        producers = [await client.create_producer("orders") for _ in range(PRODUCERS)]

        calls = await calls_per_message([partial(one.send, bytes(1_000)) for one in producers])

    assert 10 < total(calls, "broker/") < 50
    assert 0 < total(calls, "broker/topic/publishing/publishing.py:_count_and_release") < 0.5
    assert 10 < total(calls, "client/magnetar/sending/") < 36
    assert total(calls, "client/magnetar/sending/producer.py:_write") < 0.5


async def test_many_producers_of_one_pulsar_connection():
    async with broker() as (node, _), connected(node.pulsar_address) as client:
        for number in range(PRODUCERS):
            await client.open_producer(TOPIC, number)

        async def send_with_all() -> None:
            for number in range(PRODUCERS):
                client.publish(bytes(1_000), producer_id=number)
            for _ in range(PRODUCERS):
                await client.expect("send_receipt")

        calls = await calls_per_message([send_with_all])

    assert 10 < total(calls, "broker/", "client/magnetar/entry/") / PRODUCERS < 82
