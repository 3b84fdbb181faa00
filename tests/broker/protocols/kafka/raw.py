"""A Kafka client that sends exactly what a test says."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from broker.protocols.kafka.apis import SIZE
from broker.protocols.kafka.messages import cluster, commits, groups, records, topics
from magnetar.runtime.network import Address
from tests.sim.kafka import wire

WAIT_S = 30


class RawClient:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self._waiting = deque()

    def send(self, request: object, version: int | None = None) -> None:
        header = wire.header_for(request, version)
        self.writer.write(wire.request_frame(header, request))
        if getattr(request, "acks", None) != 0:
            self._waiting.append(header)

    async def frame(self) -> bytes:
        """Return the next frame. Raises ConnectionError if the broker has closed the connection."""
        try:
            async with asyncio.timeout(WAIT_S):
                return await self.reader.readexactly(*SIZE.unpack(await self.reader.readexactly(4)))
        except asyncio.IncompleteReadError:
            raise ConnectionResetError from None

    async def receive(self):
        return wire.parse_response(self._waiting.popleft(), await self.frame())

    async def call(self, request: object, version: int | None = None):
        self.send(request, version)
        return await self.receive()

    async def log_in(self, user: str, password: str) -> cluster.SaslAuthenticateResponse:
        await self.call(cluster.SaslHandshakeRequest("PLAIN"))
        return await self.call(cluster.SaslAuthenticateRequest(f"\0{user}\0{password}".encode()))

    async def create(self, topic: str, partitions: int = 1, configs: dict | None = None, **options):
        listed = [topics.Config(*one) for one in (configs or {}).items()]
        new = topics.NewTopic(topic, partitions, configs=listed)
        return (await self.call(topics.CreateTopicsRequest([new], **options))).topics[0]

    async def metadata(self, topic: str, may_create: bool = False) -> cluster.TopicMetadata:
        request = cluster.MetadataRequest([cluster.WantedTopic(name=topic)], may_create)
        return (await self.call(request)).topics[0]

    async def produce(
        self, topic: str, content: bytes, index: int = 0
    ) -> records.ProducedPartition:
        return (await self.call(wire.produce(topic, content, index))).topics[0].partitions[0]

    async def fetch(self, topic: str, offset: int = 0, **options) -> records.FetchedPartition:
        return (await self.call(wire.fetch(topic, [offset], **options))).topics[0].partitions[0]

    async def values(self, topic: str, offset: int = 0) -> dict[int, bytes | None]:
        """Fetch to the end of the partition."""
        found = {}
        for _ in range(1_000):
            result = await self.fetch(topic, max(found, default=offset - 1) + 1)
            assert not result.error, result.error
            if not result.records:
                return found
            found |= wire.values_in(result.records)
        raise AssertionError("the partition has no end")

    async def offset(self, topic: str, time_ms: int) -> records.ListedPartition:
        wanted = records.ListTopic(topic, [records.ListPartition(timestamp_ms=time_ms)])
        return (
            (await self.call(records.ListOffsetsRequest(topics=[wanted]))).topics[0].partitions[0]
        )

    async def trim(self, topic: str, offset: int) -> records.TrimmedPartition:
        wanted = records.TrimTopic(topic, [records.TrimPartition(0, offset)])
        return (await self.call(records.DeleteRecordsRequest([wanted]))).topics[0].partitions[0]

    async def commit(self, group: str, topic: str, offset: int, *member, metadata: str = "") -> int:
        wanted = [commits.CommitTopic(topic, [commits.CommitPartition(0, offset, -1, metadata)])]
        request = commits.OffsetCommitRequest(group, *member, topics=wanted)
        return (await self.call(request)).topics[0].partitions[0].error

    async def committed(self, group: str, topic: str) -> commits.PartitionOffset:
        request = commits.OffsetFetchRequest(group, [commits.WantedOffsets(topic, [0])])
        response = await self.call(request, 7)
        if response.error:
            return commits.PartitionOffset(error=response.error)
        return response.topics[0].partitions[0]

    async def join_alone(self, group: str) -> tuple[int, str]:
        """Form a group of one, and return its generation and the member's id."""
        protocols = [groups.GroupProtocol("range", b"\0\0\0\0\0\1\0\1t")]
        join = groups.JoinGroupRequest(group, 60_000, 60_000, "", None, "consumer", protocols)
        joined = await self.call(join, 3)
        member = joined.generation, joined.member_id
        mine = [groups.Assignment(joined.member_id, b"mine")]
        synced = await self.call(groups.SyncGroupRequest(group, *member, assignments=mine))
        assert synced.assignment == b"mine"
        return member


@asynccontextmanager
async def connected(address: Address) -> AsyncIterator[RawClient]:
    reader, writer = await asyncio.open_connection(address.host, address.port)
    try:
        yield RawClient(reader, writer)
    finally:
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()
