"""Translates Kafka's offsets, some of which are markers of transactions.

Steps and observations count records only, as Magnetar's offsets do.
"""

from bisect import bisect_left
from collections import defaultdict

from broker.protocols.kafka.messages import records
from magnetar.entry import kafka
from tests.sim.kafka.batches import whole_batches

MAX_FETCHES = 1_000


def fetch_request(name, index, offset, committed=False, max_bytes=1 << 20) -> records.FetchRequest:
    wanted = records.FetchTopic(
        name, [records.FetchPartition(index, -1, offset, max_bytes=max_bytes)]
    )
    return records.FetchRequest(-1, 0, 1, 1 << 30, committed, topics=[wanted])


async def offset_at(session, topic, index, time_ms) -> int:
    wanted = records.ListTopic(session.name(topic), [records.ListPartition(index, -1, time_ms)])
    response = await session.ask(records.ListOffsetsRequest(topics=[wanted]))
    return response.topics[0].partitions[0].offset


class Markers:
    """The offsets of the markers in each partition."""

    def __init__(self) -> None:
        self.watched: set[tuple[str, int]] = set()
        """The partitions that were ever part of a transaction."""
        self._offsets: dict[tuple[str, int], list[int]] = defaultdict(list)

    def forget(self, topic: str) -> None:
        for key in [one for one in self._offsets if one[0] == topic]:
            del self._offsets[key]

    def counted(self, topic: str, index: int, offset: int) -> int:
        """Return the number of records before one of the server's offsets."""
        return offset - bisect_left(self._offsets[topic, index], offset)

    def real(self, topic: str, index: int, offset: int) -> int:
        """Return the server's offset of the record that has this many before it."""
        for marker in self._offsets[topic, index]:
            offset += marker <= offset
        return offset

    async def refresh(self, session) -> None:
        """Find the markers that a transaction's end has added."""
        for topic, index in self.watched if session.server.is_reference else ():
            known = self._offsets[topic, index]
            offset = max([await offset_at(session, topic, index, -2), *(x + 1 for x in known)])
            for _ in range(MAX_FETCHES):
                response = await session.ask(fetch_request(session.name(topic), index, offset))
                if not (content := response.topics[0].partitions[0].records):
                    break
                for header in headers_in(content):
                    if header.attributes & kafka.CONTROL:
                        known.append(header.base_offset)
                    offset = header.base_offset + header.last_offset_delta + 1


def headers_in(content) -> list[kafka.BatchHeader]:
    return [*map(kafka.header_of, whole_batches(content))]
