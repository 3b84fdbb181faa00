"""A Kafka consumer group that moves between two sites, while Kafka producers write to both."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from functools import partial
from itertools import count, takewhile
from threading import Event, Thread
from typing import Final

from confluent_kafka import Consumer, Producer, TopicPartition

from magnetar.admin.admin import Admin
from tests.chaos.site import Site
from tests.chaos.waiting import LIMIT_S, Failure, require_eventually

PARTITIONS: Final = 3
INDEXES: Final = range(PARTITIONS)
RECORDS_PER_S: Final = 30
CLOSE_S: Final = 2.0


class RoamingGroup:
    """The group and its topic. Its members start at the end of a partition without an offset."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.confirmed: set[bytes] = set()
        self.received: Counter[bytes] = Counter()
        self._errors: Counter[str] = Counter()
        self._positions = "no member has run"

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

        await require_eventually(
            f"{site.cluster.name} has the group's offsets for {total} records", has_them
        )

    async def until_read_all_of(self, site: Site, peer: Site) -> None:
        """Wait until the member at `peer` has read all that `site` has stored.

        That includes unconfirmed records. One that the member has not read holds back the group's
        offset at `site`.
        """

        async def has_sent_all(admin: Admin) -> bool:
            stats = [await admin.topics.stats(f"{self.name}-partition-{x}") for x in INDEXES]
            return all(x.replication and not x.replication[0].backlog_messages for x in stats)

        def total_end() -> int:
            with closing(self._consumer(peer)) as consumer:
                return sum(
                    consumer.get_watermark_offsets(x, LIMIT_S)[1] for x in self._partitions()
                )

        await site.observe("the Kafka topic is replicated", has_sent_all)
        await self.until_committed(peer, await asyncio.to_thread(total_end))

    async def until_all_received(self) -> None:
        """Wait for all records that are confirmed by now. Raises Failure if one was skipped."""
        owed = set(self.confirmed)
        try:
            await require_eventually(
                "the Kafka group gets every record", lambda: owed <= {*self.received}
            )
        except Failure:
            skipped = sorted(owed - {*self.received})
            raise Failure(
                f"the Kafka group lacks {len(skipped)} records, {skipped[:5]} to {skipped[-1]};"
                f" {self._positions}; errors: {self._errors.most_common(5)}"
            ) from None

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
            records = consumer.consume(100, 0.1)
            self.received.update(one.value() for one in records if not one.error())
            self._errors.update(one.error().str() for one in records if one.error())
            self._positions = f"the member at {site.cluster.name} has {_positions_of(consumer)}"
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
        return [TopicPartition(self.name, index, *offset) for index in INDEXES]


def _positions_of(consumer: Consumer) -> dict[int, str]:
    """Return the position and the last known end of each partition, without asking a broker."""
    return {
        one.partition: f"{one.offset} of {consumer.get_watermark_offsets(one, cached=True)[1]}"
        for one in consumer.position(consumer.assignment())
    }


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
