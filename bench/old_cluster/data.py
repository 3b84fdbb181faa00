"""The topics of the old cluster. Each has nine ledgers of messages and one of state."""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Final

from bench.percentiles import Figures
from magnetar import Client, InitialPosition
from magnetar.concurrency.together import for_each
from magnetar.errors import ResourceExists

TENANTS: Final = 10
TOPICS_PER_NAMESPACE: Final = 10
MESSAGE_LEDGERS: Final = 9
AT_ONCE: Final = 128
TIMEOUT_MS: Final = 600_000


def namespace_names(folder: Path) -> list[str]:
    count = int((folder / "namespaces").read_text())
    return [f"tenant-{number % TENANTS}/namespace-{number}" for number in range(count)]


def topic_names(folder: Path, per_namespace: int = TOPICS_PER_NAMESPACE) -> list[str]:
    return [
        f"persistent://{namespace}/topic-{number}"
        for namespace in namespace_names(folder)
        for number in range(per_namespace)
    ]


def _payloads(topic: str) -> list[bytes]:
    return [f"{topic} {number}".encode() for number in range(MESSAGE_LEDGERS)]


async def build(client: Client, folder: Path) -> Figures:
    """Write the topics through the SDK, or continue to. Meanwhile, a ledger takes one entry."""
    admin = client.admin
    progress = folder / "written-topics"

    async def create_namespace(name: str) -> None:
        with suppress(ResourceExists):
            await admin.namespaces.create(name)

    async def write(topic: str) -> None:
        payloads = _payloads(topic)
        async with await client.create_producer(
            topic, batching_enabled=False, send_timeout_millis=TIMEOUT_MS
        ) as producer:
            try:
                await admin.subscriptions.create(topic, "archive", InitialPosition.Earliest)
            except ResourceExists:
                del payloads[: (await admin.topics.stats(topic)).messages]
            await asyncio.gather(*map(producer.send, payloads))
        await admin.topics.unload(topic)
        with progress.open("a") as file:
            print(topic, file=file)

    if not progress.exists():
        for number in range(TENANTS):
            with suppress(ResourceExists):
                await admin.tenants.create(f"tenant-{number}")
        await for_each(create_namespace, namespace_names(folder), 4)
        progress.touch()
    written = set(progress.read_text().split())
    topics = [topic for topic in topic_names(folder) if topic not in written]
    await admin.policies.set({"max_ledger_entries": 1})
    await for_each(write, topics, AT_ONCE)
    await admin.policies.set({"max_ledger_entries": None})
    return {"topics": len(topics)}


async def verify(client: Client, folder: Path) -> Figures:
    """Read what `build` has written. Raises an error if a message is missing or differs."""
    ledgers: set[int] = set()

    async def read(topic: str) -> None:
        async with await client.create_reader(topic, InitialPosition.Earliest) as reader:
            for payload in _payloads(topic):
                message = await reader.read_next(TIMEOUT_MS)
                if message.data != payload:
                    raise RuntimeError(f"{topic} has {message.data!r} instead of {payload!r}")
                ledgers.add(message.message_id.ledger_id)
        await client.admin.topics.unload(topic)

    await for_each(read, topic_names(folder), AT_ONCE)
    return {"message_ledgers_read": len(ledgers)}
