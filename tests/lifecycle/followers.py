"""Applications that read a topic without a subscription, and stay connected across other steps."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

import confluent_kafka

from magnetar import Client, InitialPosition, Message
from magnetar.errors import EndOfTopic, MagnetarError, OperationTimeout
from tests.lifecycle.sites import ROOT_TOKEN, Site
from tests.lifecycle.workers import close_ended

MAX_RECORDS = 1_000
KAFKA_MODES = ("assign", "classic", "consumer")
"""A consumer chooses its partitions, or joins a group with one of the two protocols."""


def number_of(message: Message) -> int:
    """Return a message's number, which a tombstone has as a property."""
    return int(message.data or message.properties["number"])


class Sighting(NamedTuple):
    """A message, and the id or offset under which a client has got it."""

    number: int
    name: str

    @classmethod
    def of(cls, message: Message) -> Sighting:
        found = message.message_id
        return cls(number_of(message), f"id {found.ledger_id}:{found.entry_id}:{found.batch_index}")


class Follower:
    """A client that must get each readable message after the number `after`, or an error."""

    reads_compacted: bool

    def __init__(self, name: str, site: Site, topic: str) -> None:
        self.name = name
        self.site = site
        self.topic = topic
        self.after = 0
        self.got: set[int] = set()
        self.erased: set[int] = set()
        """The messages that were gone before it started."""
        self.error: Exception | None = None
        self.may_fail = False

    def __str__(self) -> str:
        return f"{self.name} of {self.topic} at {self.site}"

    async def fetch(self) -> list[Sighting]:
        """Return the available messages, and set `error` if the client has ended."""
        raise NotImplementedError

    async def close(self) -> None:
        raise NotImplementedError


class ReaderFollower(Follower):
    async def open(
        self, client: Client, topic: str, start: InitialPosition, *, compacted: bool
    ) -> None:
        self._client, self.reads_compacted = client, compacted
        self._reader = await client.create_reader(topic, start, read_compacted=compacted)

    async def fetch(self):
        found = []
        try:
            with suppress(OperationTimeout, EndOfTopic):
                while len(found) < MAX_RECORDS:
                    found += await self._reader.read_many(timeout_millis=2)
        except MagnetarError as error:
            self.error = error
        return [*map(Sighting.of, found)]

    async def close(self):
        await close_ended(self._client)


class KafkaFollower(Follower):
    """A consumer of librdkafka, which fetches and reconnects in its own threads."""

    reads_compacted = True

    def open(self, namespace: str, partitions: int, mode: str) -> None:
        settings = {
            "bootstrap.servers": ",".join(map(str, self.site.kafka_addresses)),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": f"{namespace}/root",
            "sasl.password": f"token:{ROOT_TOKEN}",
            "group.id": self.name,
            "enable.auto.commit": mode != "assign",
            "auto.commit.interval.ms": 200,
            "auto.offset.reset": "earliest",
            "isolation.level": "read_committed",
            "reconnect.backoff.ms": 20,
            "reconnect.backoff.max.ms": 100,
            "retry.backoff.ms": 20,
            "retry.backoff.max.ms": 100,
            "fetch.error.backoff.ms": 20,
            "topic.metadata.refresh.interval.ms": 1_000,
            "log_level": 0,
        }
        if mode == "consumer":
            settings["group.protocol"] = mode
        else:
            settings |= {"heartbeat.interval.ms": 300, "session.timeout.ms": 6_000}
        self._consumer = confluent_kafka.Consumer(settings)
        if mode == "assign":
            self._consumer.assign(
                [
                    confluent_kafka.TopicPartition(
                        self.topic, one, confluent_kafka.OFFSET_BEGINNING
                    )
                    for one in range(partitions or 1)
                ]
            )
        else:
            self._consumer.subscribe([self.topic])

    async def fetch(self):
        return await asyncio.to_thread(lambda: [*self._poll()])

    def _poll(self) -> Iterator[Sighting]:
        for record in self._consumer.consume(MAX_RECORDS, 0.005):
            if (error := record.error()) is None:
                yield Sighting(
                    int(dict(record.headers())["number"]),
                    f"offset {record.offset()} of {self.topic}-{record.partition()}",
                )
            elif error.fatal():
                self.error = confluent_kafka.KafkaException(error)

    async def close(self):
        await asyncio.to_thread(self._consumer.close)
