"""Slow owners write a topic's record while it and its bucket are deleted and recreated (M21).

This short run follows each seed of the log workload. It has its own loop and metadata, so it does
not change what happens in that seed.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace

from magnetar.errors import MetadataError
from metadata import paths
from metadata.empty_folders import EmptyFolders
from metadata.topics import TopicRecord, TopicRepository, decode_topic
from tests.sim.config import Config
from tests.sim.loop import SimLoop
from tests.sim.network import Fabric
from tests.sim.store import MetadataService, SimStore, StoreTimes
from tests.sim.trace import Trace

NAMESPACE = "shop/orders"
TOPIC = f"persistent://{NAMESPACE}/created"
DURATION_S = 2.0


class RecreatedTopic:
    """Each life of the topic has its own `created_ms`, which no write may change."""

    def __init__(self, config: Config, *, keep_trace: bool) -> None:
        self._chance = random.Random(f"{config.seed}/recreated topic")
        self._loop = SimLoop(self._chance)
        self.trace = Trace(self._loop, keep_trace)
        self._fabric = Fabric(self._loop, self._chance, self.trace, config.links)
        times = StoreTimes(deadline_s=0.05, loss_chance=0.02)
        self._service = MetadataService(self._loop, self._chance, self.trace, self._fabric, times)
        self._service.tree.observers.append(self._check_write)
        # Cleaners make most writes fail at the root, which would hide a defect of the bucket.
        self._cleaners = ("cleaner0", "cleaner1") if config.seed % 2 else ()
        self._lives = 0
        self._violations: list[str] = []

    def run(self) -> list[str]:
        """Return the violations."""
        self._loop.run_until_complete(self._run_actors())
        return self._violations + [f"unhandled {error}" for error in self._loop.errors]

    async def _run_actors(self) -> None:
        await asyncio.gather(
            self._repeat("creator", self._create),
            self._repeat("deleter", self._delete),
            *(self._repeat(host, self._delete_folders) for host in self._cleaners),
            *(self._repeat(f"owner{number}", self._write_late) for number in range(3)),
        )

    async def _repeat(self, host: str, step: Callable[[SimStore], Awaitable[None]]) -> None:
        store = self._service.connect(self._fabric.boot(host))
        while self._loop.time() < DURATION_S:
            await asyncio.sleep(self._chance.uniform(0, 0.15))
            with suppress(MetadataError):
                await step(store)

    async def _create(self, store: SimStore) -> None:
        self._lives += 1
        await TopicRepository(store).create(TopicRecord(TOPIC, created_ms=self._lives))

    async def _delete(self, store: SimStore) -> None:
        topics = TopicRepository(store)
        _, version = await topics.get(TOPIC)
        await topics.delete(TOPIC, version)

    async def _delete_folders(self, store: SimStore) -> None:
        await EmptyFolders(store).delete([NAMESPACE])

    async def _write_late(self, store: SimStore) -> None:
        topics = TopicRepository(store)
        record, version = await topics.get(TOPIC)
        await asyncio.sleep(self._chance.uniform(0, 0.3))
        await topics.update(replace(record, next_ordinal=record.next_ordinal + 1), version)

    def _check_write(self, path: str, before: bytes | None, after: bytes | None) -> None:
        if path == paths.topic(TOPIC) and before and after:
            current = decode_topic(before).created_ms
            written = decode_topic(after).created_ms
            if written != current:
                self._violations.append(f"M21 life {written} of {TOPIC} overwrote life {current}")
