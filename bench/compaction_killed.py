"""A benchmark that kills the owner in the middle of a compaction, and checks the result."""

import asyncio
import random
import time
from typing import Final

from bench.magnetar_rows import new_topic
from bench.percentiles import Figures
from bench.usage import peak_mb
from magnetar import TOMBSTONE, Client
from server.local.process_cluster import ProcessCluster

COUNT: Final = 10_000_000
QUICK_COUNT: Final = 300_000
MESSAGES_PER_KEY: Final = 10
TOMBSTONE_SHARE: Final = 0.02
FLUSHED_TOGETHER: Final = 10_000
LIMIT_S: Final = 1_800
POLL_S: Final = 0.02


def compaction_killed(cluster: ProcessCluster, quick: bool) -> Figures:
    """Raises ValueError if the compaction ends before the kill, and TimeoutError if it hangs."""
    return asyncio.run(_run(cluster, QUICK_COUNT if quick else COUNT))


def _value(number: int) -> bytes:
    return b"%0100d" % number


def _peak_mb(cluster: ProcessCluster, broker: str) -> float:
    return peak_mb(cluster.children[broker].pid)


async def _publish(client: Client, topic: str, count: int) -> dict[str, int]:
    """Publish each key once and then random keys. Return the number of each key's last value."""
    chance, keys, latest = random.Random(1), count // MESSAGES_PER_KEY, dict[str, int]()
    async with client.create_producer(topic) as producer:
        for number in range(count):
            key = f"key-{number if number < keys else chance.randrange(keys)}"
            if chance.random() < TOMBSTONE_SHARE:
                producer.send(TOMBSTONE, partition_key=key)
                latest.pop(key, None)
            else:
                producer.send(_value(number), partition_key=key)
                latest[key] = number
            if number % FLUSHED_TOGETHER == 0:
                await producer.flush()
    return latest


async def _is_running(client: Client, topic: str) -> bool:
    state = (await client.admin.topics.stats(topic)).compaction
    return state is None or state.status != "SUCCESS"


async def _is_writing(client: Client, topic: str) -> bool:
    ledgers = (await client.admin.topics.why_space(topic)).ledgers
    return any(one.use == "compacted" for one in ledgers)


async def _run(cluster: ProcessCluster, count: int) -> Figures:
    topic = new_topic()
    async with Client(cluster.service_url, operation_timeout_seconds=120) as client:
        await client.admin.topics.create(topic)
        await client.admin.policies.set({"backlog_quota_bytes": -1}, topic=topic)
        latest = await _publish(client, topic, count)
        async with asyncio.timeout(LIMIT_S):
            owner = await cluster.owner_of(topic)
            await client.admin.topics.compact(topic)
            while not await _is_writing(client, topic):  # the table of keys is full by then
                await asyncio.sleep(POLL_S)
            await asyncio.sleep(count / 5_000_000)
            if not await _is_running(client, topic):
                raise ValueError("the compaction ended before the owner was killed")
            brokers_mb = _peak_mb(cluster, owner)
            cluster.kill(owner)
            killed_s = time.monotonic()
            try:
                while await _is_running(client, topic):
                    await asyncio.sleep(POLL_S * 10)
                compacted_s = time.monotonic() - killed_s
                keys, wrong = len(latest), 0
                async with client.create_reader(topic, read_compacted=True) as reader:
                    while await reader.has_message_available():
                        for message in await reader.read_many():
                            number = latest.pop(message.partition_key or "", None)
                            wrong += number is None or message.data != _value(number)
                brokers_mb = max(brokers_mb, _peak_mb(cluster, await cluster.owner_of(topic)))
            finally:
                await asyncio.to_thread(cluster.restart, owner)
    return {
        "keys": keys,
        "missing": len(latest),
        "wrong": wrong,
        "brokers_mb": brokers_mb,
        "compacted_s": round(compacted_s, 1),
    }
