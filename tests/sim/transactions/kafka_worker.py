"""A Kafka application that commits its offsets in the transaction that publishes its outputs."""

import zlib
from collections import Counter
from functools import partial

from broker.api.internal_topics import TRANSACTION_TOPICS
from broker.api.transactions import Status
from broker.features.groups.coordinator import topic_of
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import commits, records
from broker.protocols.kafka.messages import transactions as txn
from magnetar.entry import kafka
from magnetar.errors import ConnectionFailed, TransactionError
from magnetar.runtime.network import Address
from magnetar.topic import TopicName
from tests.sim.client_process import Stream
from tests.sim.kafka import wire
from tests.sim.kafka.clients import GROUP, NAME, Session
from tests.sim.log_owner import TOPIC
from tests.sim.transactions.clients import OUTPUTS, PARTITIONED, Client
from tests.sim.transactions.history import Transaction, key_of

ID = "application"
COORDINATOR = TopicName.parse(
    TRANSACTION_TOPICS[zlib.crc32(ID.encode()) % len(TRANSACTION_TOPICS)]
).full
GROUP_TOPIC = TopicName.parse(topic_of(GROUP)).full
OUTPUT = TopicName.parse(PARTITIONED).local
REFUSALS = (
    KafkaCode.PRODUCER_FENCED,
    KafkaCode.INVALID_PRODUCER_EPOCH,
    KafkaCode.INVALID_TXN_STATE,
)


class KafkaWorker(Client):
    """All instances have one transactional id. A spare one runs only until the heal.

    In Kafka's protocol, a late request can become a part of the next transaction of its epoch. So
    an instance asks for a new epoch after a transaction in which a response was missing.
    """

    def __init__(self, world, name: str, *, is_spare: bool) -> None:
        super().__init__(world, name)
        self._is_spare = is_spare
        self._sessions: dict[str, tuple[Stream, Session]] = {}
        self._producer = -1, -1

    async def _call(self, topic: str, request, version: int | None = None):
        """Return the response, or its only partition. Raises TransactionError if it is refused."""
        send = partial(self._send, request, version)
        return await self.retried(partial(self.at_owner, topic, send))

    async def _send(self, request, version: int | None, owner: Address):
        stream, session = self._sessions.pop(owner.host, (Stream(self), None))
        try:
            session = session or await Session(stream).connect(owner.host)
            result = await session.call(request, version)
        except ConnectionFailed:
            stream.close()
            self._missed_response = True
            raise
        self._sessions[owner.host] = stream, session
        if getattr(result, "topics", None):
            result = result.topics[0].partitions[0]
        if result.error:
            kind = TransactionError if result.error in REFUSALS else ConnectionFailed
            raise kind(KafkaCode(result.error).name)
        return result

    async def work(self) -> None:
        if self._is_spare:
            await self.pause(1.5)
            if self.world.healed:
                return
        known, self._producer = self._producer if self.happens(0.5) else (-1, -1), (-1, -1)
        timeout_ms = 5_000 if self.world.healed else self.random.choice((300, 1_500))
        found = await self._call(COORDINATOR, records.InitProducerIdRequest(ID, timeout_ms, *known))
        self._producer = found.producer_id, found.producer_epoch
        self.history.initialized(found.producer_epoch)
        self._sequences, self._missed_response = Counter(), False
        wanted = [commits.WantedOffsets(NAME, [0])]
        request = commits.OffsetFetchRequest(GROUP, wanted, require_stable=True)
        offset = max((await self._call(GROUP_TOPIC, request, 7)).offset, 0)
        while not self._missed_response and not (self._is_spare and self.world.healed):
            offset = await self._process(offset)

    async def _fetch(self, offset: int) -> tuple[list[str], int]:
        """Return the next values, and the offset after them."""
        request = wire.fetch(NAME, [offset], 200, 1_000 if self.world.healed else 400)
        request.isolation_level = 1
        content, values = (await self._call(TOPIC, request)).records, []
        for at, value in wire.values_in(content).items():
            self.history.read(self.name, self.world.name, value.decode(), at)
            values.append(value.decode())
        for header in map(kafka.header_of, wire.batches_in(content)):
            offset = header.base_offset + header.last_offset_delta + 1
        return values, offset

    async def _process(self, offset: int) -> int:
        inputs, following = await self._fetch(offset)
        if not inputs:
            return following
        named = ID, *self._producer
        transaction = self.history.begin(
            self.name, epoch=self._producer[1], pipeline=GROUP, inputs=inputs
        )
        for index in self.random.sample(range(len(OUTPUTS)), self.random.randint(1, 2)):
            partitions = [records.TopicPartitions(OUTPUT, [index])]
            await self._call(COORDINATOR, txn.AddPartitionsToTxnRequest(*named, partitions))
            await self._produce(transaction, index)
        if self.world.late_aborts:
            await self.pause(0.3)  # after an abort now, the next request must not begin another
        await self._call(COORDINATOR, txn.AddOffsetsToTxnRequest(*named, GROUP))
        offsets = [txn.TxnCommitTopic(NAME, [txn.TxnCommitPartition(0, following)])]
        request = txn.TxnOffsetCommitRequest(ID, GROUP, *self._producer, topics=offsets)
        await self._call(GROUP_TOPIC, request)
        if self.happens(0.15):
            await self.pause(0.6)
        if is_commit := not self.happens(0.2):
            self.history.committing(transaction)
        await self._call(COORDINATOR, txn.EndTxnRequest(*named, is_commit))
        self.history.told(transaction, Status.COMMITTED if is_commit else Status.ABORTED)
        return following if is_commit else offset

    async def _produce(self, transaction: Transaction, index: int) -> None:
        values = self.history.values(transaction, OUTPUTS[index], self.random.randint(1, 3))
        batch = wire.batch(
            *((wire.TIME_MS, key_of(one).encode(), one.encode(), ()) for one in values),
            attributes=kafka.TRANSACTIONAL,
            producer_id=self._producer[0],
            producer_epoch=self._producer[1],
            base_sequence=self._sequences[index],
        )
        self._sequences[index] += len(values)
        request = wire.produce(OUTPUT, batch, index)
        request.transactional_id = ID
        await self._call(OUTPUTS[index], request)
        self.history.confirmed += len(values)
