"""Publishes commits to `__consumer_offsets` in Kafka's format, for tools that monitor groups.

No group is read from that topic. It exists only in a namespace where a client has asked for it.
"""

import struct
from collections.abc import Sequence
from dataclasses import replace
from itertools import batched, count
from typing import Final

from broker.api.internal_topics import GROUP_TOPICS, OFFSETS_TOPIC, is_offsets_topic
from broker.cluster.leaders import Leaders
from broker.features.groups.api import NO_OFFSET, Commit
from broker.topic.forwarding.port import Forwarder
from magnetar.entry import encode_batch
from magnetar.entry.kafka import Record, columns_of
from magnetar.errors import TopicNotFound
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName

KEY_VERSION, VALUE_VERSION = 1, 3
COMMITS_PER_BATCH: Final = 100


class OffsetsTopic:
    """Publishes the commits of this broker's coordinators to `__consumer_offsets`."""

    def __init__(self, leaders: Leaders, forwarder: Forwarder, clock: Clock) -> None:
        self._leaders = leaders
        self._forwarder = forwarder
        self._clock = clock

    async def publish(self, source: TopicName, commits: Sequence[tuple[str, Commit]]) -> None:
        """Publish the commits of the coordinator `source`, if its namespace has the topic."""
        if not commits:
            return
        name = TopicName(True, source.tenant, source.namespace, OFFSETS_TOPIC)
        try:
            await self._leaders.describe(name)
        except TopicNotFound:
            return
        producer = await self._forwarder.open(name.full, source.local, fresh=False)
        try:
            sequence_ids = count(producer.last_sequence_id + 1, COMMITS_PER_BATCH)
            for some in batched(commits, COMMITS_PER_BATCH, strict=False):
                records = [_record(*one) for one in some]
                batch = encode_batch(
                    source.local,
                    next(sequence_ids),
                    [value or b"" for _, _, value, _ in records],
                    publish_time_ms=self._clock.wall_ms(),
                    columns=columns_of(records),
                )
                await producer.publish(batch)
        except BaseException:
            producer.discard()
            raise
        producer.release()


def is_offsets_producer(name: TopicName, producer_name: str) -> bool:
    """Return whether this is a producer that `OffsetsTopic` opens, in any release."""
    return is_offsets_topic(name) and replace(name, local=producer_name).base.local in GROUP_TOPICS


def _record(group: str, commit: Commit) -> Record:
    partition = TopicName.parse(commit.partition)
    names = _string(group) + _string(partition.base.local)
    key = struct.pack(">h", KEY_VERSION) + names + struct.pack(">i", max(partition.partition, 0))
    if commit.offset == NO_OFFSET:
        return commit.time_ms, key, None, []
    numbers = struct.pack(">hqi", VALUE_VERSION, commit.offset, commit.leader_epoch)
    value = numbers + _string(commit.metadata) + struct.pack(">q", commit.time_ms)
    return commit.time_ms, key, value, []


def _string(text: str) -> bytes:
    encoded = text.encode()
    return struct.pack(">h", len(encoded)) + encoded
