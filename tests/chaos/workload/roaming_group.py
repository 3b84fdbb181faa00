"""A Kafka consumer group that moves between two sites, while Kafka producers write to both."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from functools import partial
from itertools import count, takewhile
from threading import Event, Thread
from typing import Final

from confluent_kafka import Consumer, Producer, TopicPartition

from tests.chaos.site import Site
from tests.chaos.waiting import LIMIT_S, Failure, until

PARTITIONS: Final = 3
RECORDS_PER_S: Final = 30
CLOSE_S: Final = 2.0


class RoamingGroup:
    """The group and its topic. Its members start at the end of a partition without an offset."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.confirmed: set[bytes] = set()
        self.received: Counter[bytes] = Counter()

    @property
    def repeats(self) -> int:
        return self.received.total() - len(self.received)

    async def create(self, site: Site) -> None:
        """Create the replicated topic, and start the group at its beginning."""
        async with site.client() as client:
            await client.admin.topics.create(self.name, PARTITIONS)
            policies = {"replicate_subscriptions": True, "retention_minutes": -1}
            await client.admin.policies.set(policies, topic=self.name)
        await site.replicate(self.name)

        def commit() -> None:
            with closing(self._consumer(site)) as consumer:
                consumer.commit(offsets=self._partitions(0), asynchronous=False)

        await asyncio.to_thread(commit)

    async def committed(self, site: Site) -> int:
        """Return the sum of the group's offsets at a site, which is negative without any."""

        def fetch() -> int:
            with closing(self._consumer(site)) as consumer:
                return sum(one.offset for one in consumer.committed(self._partitions(), LIMIT_S))

        return await asyncio.to_thread(fetch)

    async def until_committed(self, site: Site, total: int) -> None:
        async def has_them() -> bool:
            return await self.committed(site) >= total

        await until(f"{site.cluster.name} has the group's offsets for {total} records", has_them)

    async def until_all_received(self) -> None:
        """Wait for all records that are confirmed by now. Raises Failure if one was skipped."""
        owed = set(self.confirmed)
        try:
            await until("the Kafka group gets every record", lambda: owed <= {*self.received})
        except Failure:
            skipped = sorted(owed - {*self.received})
            raise Failure(f"the Kafka group skipped {len(skipped)}: {skipped[:10]}") from None

    def producing(self, site: Site):
        """Write to a site during the block. The site may die meanwhile."""
        return _in_thread(partial(self._produce, site))

    def consuming(self, site: Site):
        """Run a member at a site during the block. The site may die meanwhile."""
        return _in_thread(partial(self._consume, site))

    def _produce(self, site: Site, stopped: Event) -> None:
        def delivered(error, record) -> None:
            if error is None:
                self.confirmed.add(record.value())

        producer = Producer(_settings(site) | {"enable.idempotence": True})
        for number in takewhile(lambda _: not stopped.wait(1 / RECORDS_PER_S), count()):
            value = f"{site.cluster.name} {number}".encode()
            producer.produce(self.name, value, partition=number % PARTITIONS, on_delivery=delivered)
            producer.poll(0)
        producer.flush(CLOSE_S)
        producer.purge()

    def _consume(self, site: Site, stopped: Event) -> None:
        consumer = self._consumer(site)
        consumer.subscribe([self.name])
        while not stopped.is_set():
            self.received.update(x.value() for x in consumer.consume(100, 0.1) if not x.error())
        leaving = Thread(target=consumer.close, daemon=True)  # it blocks while the site is dead
        leaving.start()
        leaving.join(CLOSE_S)

    def _consumer(self, site: Site) -> Consumer:
        options = {
            "group.id": self.name,
            "auto.offset.reset": "latest",
            "auto.commit.interval.ms": 500,
            "session.timeout.ms": 10_000,
        }
        return Consumer(_settings(site) | options)

    def _partitions(self, *offset: int) -> list[TopicPartition]:
        return [TopicPartition(self.name, index, *offset) for index in range(PARTITIONS)]


def _settings(site: Site) -> dict[str, object]:
    servers = ",".join(f"{one.host}:{one.kafka_port}" for one in site.brokers)
    return {"bootstrap.servers": servers, "log_level": 0}


@asynccontextmanager
async def _in_thread(work: Callable[[Event], None]) -> AsyncIterator[None]:
    stopped = Event()
    running = asyncio.ensure_future(asyncio.to_thread(work, stopped))
    try:
        yield
    finally:
        stopped.set()
        await running
