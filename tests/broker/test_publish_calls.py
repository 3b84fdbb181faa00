"""Guards the cost of a batch of one message by counting Python calls, without a clock."""

from __future__ import annotations

from functools import partial

import pytest

from tests.broker.call_counts import calls_per_message, total
from tests.broker.protocols.pulsar.connecting import TOPIC, broker
from tests.broker.protocols.pulsar.raw import connected
from tests.features.cluster import client_of
from tests.support.cluster import ClusterOnDisk

PRODUCERS = 40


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
