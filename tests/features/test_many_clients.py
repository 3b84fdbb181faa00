"""A thousand producers and a thousand consumers all make progress on one broker.

The benchmark `many-clients` measures the broker's memory.
"""

import asyncio
import resource
from collections import Counter
from contextlib import AsyncExitStack

import pytest

from magnetar import Client, Consumer, InitialPosition, Producer
from server.process import raise_file_limit
from tests.features.cluster import FeatureCluster

pytestmark = [pytest.mark.extended, pytest.mark.timeout(300)]

PAIRS, TOPICS = 1_000, 50
PAIRS_IN_PROCESS = 300
"""Here the clients share one interpreter with the whole cluster."""
MESSAGES_EACH = 3
OPENED_TOGETHER = 50
OPEN_FILES = 4_096


async def _opened(
    stack: AsyncExitStack, cluster: FeatureCluster, topic: str, number: int
) -> tuple[Producer, Consumer]:
    """A producer and a consumer of clients of their own."""
    url, name = cluster.service_url, f"{topic}-{number % TOPICS}"
    producing = await stack.enter_async_context(Client(url, operation_timeout_seconds=60))
    consuming = await stack.enter_async_context(Client(url, operation_timeout_seconds=60))
    consumer = await consuming.subscribe(
        name, f"s-{number}", initial_position=InitialPosition.Earliest
    )
    return await producing.create_producer(name), consumer


async def _send(producer: Producer, number: int) -> None:
    for part in range(MESSAGES_EACH):
        await producer.send(b"%d %d" % (number, part))


async def _received(consumer: Consumer, messages: int) -> int:
    count = 0
    while count < messages:
        for message in await consumer.receive_many(timeout_millis=60_000):
            consumer.acknowledge(message)
            count += 1
    return count


async def test_two_thousand_clients_at_once(cluster: FeatureCluster, topic: str) -> None:
    raise_file_limit()
    if resource.getrlimit(resource.RLIMIT_NOFILE)[0] < OPEN_FILES:
        pytest.skip(f"needs a hard limit of {OPEN_FILES} open files (ulimit -Hn)")
    count = PAIRS_IN_PROCESS if cluster.in_process else PAIRS
    messages = count // TOPICS * MESSAGES_EACH
    for name in cluster.broker_names[1:]:
        await cluster.kill(name)  # one broker serves them all
    async with AsyncExitStack() as stack:
        pairs: list[tuple[Producer, Consumer]] = []
        for first in range(0, count, OPENED_TOGETHER):
            pairs += await asyncio.gather(
                *(
                    _opened(stack, cluster, topic, number)
                    for number in range(first, first + OPENED_TOGETHER)
                )
            )

        await asyncio.gather(
            *(_send(producer, number) for number, (producer, _) in enumerate(pairs))
        )
        received = await asyncio.gather(*(_received(consumer, messages) for _, consumer in pairs))

    assert Counter(received) == {messages: count}
