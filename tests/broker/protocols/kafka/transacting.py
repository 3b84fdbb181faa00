"""A transactional producer, and what consumers see of its records."""

from dataclasses import dataclass

from broker.protocols.kafka.messages import commits, records
from broker.protocols.kafka.messages import transactions as txn
from magnetar.entry import kafka
from tests.broker.protocols.kafka.raw import RawClient
from tests.sim.kafka import wire


@dataclass
class Producer:
    raw: RawClient
    name: str
    producer_id: int
    epoch: int
    sequence: int = 0

    @classmethod
    async def start(cls, raw, name="id", timeout_ms=600_000, known=(-1, -1)) -> Producer:
        found = await raw.call(records.InitProducerIdRequest(name, timeout_ms, *known))
        assert not found.error
        return cls(raw, name, found.producer_id, found.producer_epoch)

    @property
    def identity(self):
        return self.name, self.producer_id, self.epoch

    async def add(self, topic="t", version=None) -> int:
        request = txn.AddPartitionsToTxnRequest(
            *self.identity, [records.TopicPartitions(topic, [0])]
        )
        return (await self.raw.call(request, version)).topics[0].partitions[0].error

    async def produce(self, *values, topic="t") -> int:
        fields = {"producer_id": self.producer_id, "producer_epoch": self.epoch}
        content = wire.batch(
            *values, attributes=kafka.TRANSACTIONAL, base_sequence=self.sequence, **fields
        )
        request = wire.produce(topic, content, 0)
        request.transactional_id = self.name
        error = (await self.raw.call(request)).topics[0].partitions[0].error
        self.sequence += 0 if error else len(values)
        return error

    async def send(self, *values) -> None:
        assert not await self.add() and not await self.produce(*values)

    async def commit_offset(self, offset: int, *member) -> int:
        assert not (await self.raw.call(txn.AddOffsetsToTxnRequest(*self.identity, "g"))).error
        wanted = [txn.TxnCommitTopic("t", [txn.TxnCommitPartition(0, offset)])]
        request = txn.TxnOffsetCommitRequest(
            self.name, "g", *self.identity[1:], *member, topics=wanted
        )
        return (await self.raw.call(request)).topics[0].partitions[0].error

    async def end(self, commits: bool) -> int:
        return (await self.raw.call(txn.EndTxnRequest(*self.identity, commits))).error


async def committed_values(raw, offset=0) -> tuple[list[bytes], int]:
    """Return what a consumer with read_committed gets, and the last stable offset."""
    values = []
    for _ in range(1_000):  # a response ends early if its bookie lacks the newest entries
        request = wire.fetch("t", [offset])
        request.isolation_level = 1
        result = (await raw.call(request)).topics[0].partitions[0]
        assert not result.error
        values += wire.values_in(result.records).values()
        for header in map(kafka.header_of, wire.batches_in(result.records)):
            offset = header.base_offset + header.last_offset_delta + 1
        if not result.records or offset >= result.last_stable_offset:
            return values, result.last_stable_offset
    raise AssertionError("the partition has no end")


async def stable_offset(raw) -> tuple[int, int]:
    request = commits.OffsetFetchRequest(
        "g", [commits.WantedOffsets("t", [0])], require_stable=True
    )
    found = (await raw.call(request, 7)).topics[0].partitions[0]
    return found.error, found.offset


def abandon_all(node) -> None:
    for topic in node.broker.registry.all():
        topic.abandon()
