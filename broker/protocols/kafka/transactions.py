"""Gives producers their ids, and runs the transactions of those with a transactional id."""

from collections.abc import Sequence
from typing import Final

from broker.access.rules import Resource
from broker.api.refusal import Refusal
from broker.api.requests import NotPermitted
from broker.api.transactions import NO_PRODUCER, ProducerEpoch, Status
from broker.features.transactions.api import TransactionalIdDescription
from broker.features.transactions.transactional_ids import TransactionalIds
from broker.protocols.kafka.client import KafkaClient, is_visible
from broker.protocols.kafka.errors import FAILURES, TRANSACTIONS, KafkaCode, code_of
from broker.protocols.kafka.messages import transactions as wire
from broker.protocols.kafka.messages.commits import PartitionResult, TopicResult
from broker.protocols.kafka.messages.records import (
    InitProducerIdRequest,
    InitProducerIdResponse,
    TopicPartitions,
)
from magnetar.errors import InvalidArgument, TransactionAborted
from magnetar.topic import TopicName
from tenants.acl_index import DESCRIBE, WRITE

_STATES: Final = {
    (Status.OPEN, False): "Empty",
    (Status.OPEN, True): "Ongoing",
    (Status.COMMITTED, True): "PrepareCommit",
    (Status.ABORTED, True): "PrepareAbort",
    (Status.COMMITTED, False): "CompleteCommit",
    (Status.ABORTED, False): "CompleteAbort",
}
"""Kafka's name for a status, and for whether a transaction is unfinished."""
_UNUSED_STATES: Final = ("Dead", "PrepareEpochFence")

Named = wire.AddPartitionsToTxnRequest | wire.AddOffsetsToTxnRequest | wire.EndTxnRequest


class KafkaTransactions:
    """Handles InitProducerId and the requests to a transaction coordinator."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client
        self._requests = client.broker.transactions

    async def _coordinator(
        self, transactional_id: str, acl_operation: str = ""
    ) -> TransactionalIds:
        client = self._client
        return await self._requests.transactional_ids(
            client.principal, client.namespace, transactional_id, acl_operation
        )

    def _code(self, error: Exception, fenced_from_version: int = 2) -> KafkaCode:
        code = code_of(error, TRANSACTIONS)
        is_old = self._client.header.version < fenced_from_version
        return (
            KafkaCode.INVALID_PRODUCER_EPOCH
            if code is KafkaCode.PRODUCER_FENCED and is_old
            else code
        )

    async def init_producer_id(self, request: InitProducerIdRequest) -> InitProducerIdResponse:
        """Return a producer id and epoch, from the coordinator if there is a transactional id.

        Otherwise the id is random, so that no counter can go back when a backup is restored.
        """
        broker, timeout_ms = self._client.broker, request.transaction_timeout_ms
        if (name := request.transactional_id) is None:
            await broker.permit(self._client.principal, "cluster.get", Resource())
            producer_id = broker.random.getrandbits(62) ^ broker.clock.wall_ms()
            return InitProducerIdResponse(producer_id=producer_id, producer_epoch=0)
        known = ProducerEpoch(request.producer_id, request.producer_epoch)
        try:
            coordinator = await self._coordinator(name)
            if not 0 < timeout_ms <= broker.settings.transactions.max_timeout_ms:
                return InitProducerIdResponse(error=KafkaCode.INVALID_TRANSACTION_TIMEOUT)
            producer = await coordinator.init(
                name, timeout_ms, NO_PRODUCER if min(known) < 0 else known
            )
        except InvalidArgument:
            return InitProducerIdResponse(error=KafkaCode.INVALID_REQUEST)
        except FAILURES as error:
            return InitProducerIdResponse(error=self._code(error, 4))
        return InitProducerIdResponse(0, KafkaCode.NONE, *producer)

    async def add_partitions(
        self, request: wire.AddPartitionsToTxnRequest
    ) -> wire.PartitionsResponse:
        """Add partitions to the producer's transaction. If one is unknown, add none."""
        results = [TopicResult(x.name, [*map(PartitionResult, x.indexes)]) for x in request.topics]
        code = KafkaCode.NONE
        try:
            coordinator = await self._coordinator(request.transactional_id)
            names = await self._partitions(results)
            role = self._client.principal.role
            await coordinator.add(request.transactional_id, _producer(request), names, role)
        except FAILURES as error:
            code = self._code(error)
        for result in (one for topic in results for one in topic.partitions):
            result.error = result.error or code
        return wire.PartitionsResponse(topics=results)

    async def _partitions(self, results: Sequence[TopicResult]) -> list[str]:
        """Return the partitions' full names. If any is unknown, set its error and raise Refusal."""
        refused, names = await self._client.refused((one.name for one in results), WRITE), []
        permitted = (one.name for one in results if one.name not in refused)
        topics = await self._client.existing(permitted, are_authorized=True)
        for wanted in results:
            topic = topics.get(wanted.name)
            for one in wanted.partitions:
                if wanted.name in refused:
                    one.error = KafkaCode.TOPIC_AUTHORIZATION_FAILED
                elif topic is None or one.index not in topic.indexes:
                    one.error = KafkaCode.UNKNOWN_TOPIC_OR_PARTITION
                else:
                    names.append(topic.partition(one.index).full)
        if len(names) < sum(len(one.partitions) for one in results):
            raise Refusal(
                KafkaCode.OPERATION_NOT_ATTEMPTED,
                "no partition was added, because one of the request is unknown or not permitted",
            )
        return names

    async def add_offsets(self, request: wire.AddOffsetsToTxnRequest) -> wire.TxnResponse:
        """Add the internal topic that stores a group's offsets to the producer's transaction."""
        client = self._client
        try:
            coordinator = await self._coordinator(request.transactional_id)
            try:
                topic = await self._requests.group_topic(
                    client.principal, client.namespace, request.group
                )
            except NotPermitted:
                return wire.TxnResponse(error=KafkaCode.GROUP_AUTHORIZATION_FAILED)
            role = client.principal.role
            await coordinator.add(request.transactional_id, _producer(request), [topic.full], role)
        except FAILURES as error:
            return wire.TxnResponse(error=self._code(error))
        return wire.TxnResponse()

    async def end(self, request: wire.EndTxnRequest) -> wire.TxnResponse:
        """Commit or abort the producer's transaction."""
        status = Status.COMMITTED if request.commits else Status.ABORTED
        try:
            coordinator = await self._coordinator(request.transactional_id)
            await coordinator.end(request.transactional_id, _producer(request), status)
        except TransactionAborted:
            return wire.TxnResponse(error=KafkaCode.INVALID_TXN_STATE)
        except FAILURES as error:
            return wire.TxnResponse(error=self._code(error))
        return wire.TxnResponse()

    async def describe(
        self, request: wire.DescribeTransactionsRequest
    ) -> wire.DescribeTransactionsResponse:
        found = [await self._described(one) for one in dict.fromkeys(request.transactional_ids)]
        return wire.DescribeTransactionsResponse(transactions=found)

    async def _described(self, name: str) -> wire.DescribedTransaction:
        try:
            found = (await self._coordinator(name, DESCRIBE)).describe(name)
        except FAILURES as error:
            return wire.DescribedTransaction(self._code(error), name)
        if found is None:
            return wire.DescribedTransaction(KafkaCode.TRANSACTIONAL_ID_NOT_FOUND, name)
        indexes: dict[str, list[int]] = {}
        for one in map(TopicName.parse, found.participants):
            if is_visible(one.base):
                indexes.setdefault(one.base.local, []).append(max(one.partition, 0))
        head = KafkaCode.NONE, name, _state(found), found.timeout_ms, found.begun_ms or -1
        refused = await self._client.refused(indexes, DESCRIBE)
        topics = [TopicPartitions(*one) for one in indexes.items() if one[0] not in refused]
        return wire.DescribedTransaction(*head, *found.producer, topics)

    async def list_all(
        self, request: wire.ListTransactionsRequest
    ) -> wire.ListTransactionsResponse:
        """List the namespace's transactional ids that the client may describe."""
        client, states, ids = self._client, {*request.states}, {*request.producer_ids}
        try:
            found = await self._requests.list_transactional_ids(client.principal, client.namespace)
        except FAILURES as error:
            return wire.ListTransactionsResponse(error=self._code(error))
        if request.min_duration_ms >= 0:
            before_ms = client.broker.clock.wall_ms() - request.min_duration_ms
            found = [one for one in found if 0 < one.begun_ms <= before_ms]
        listed = [
            wire.ListedTransaction(one.transactional_id, one.producer.producer_id, _state(one))
            for one in found
            if (not states or _state(one) in states)
            and (not ids or one.producer.producer_id in ids)
        ]
        unknown = sorted(states - {*_STATES.values(), *_UNUSED_STATES})
        return wire.ListTransactionsResponse(unknown_states=unknown, transactions=listed)


def _producer(request: Named) -> ProducerEpoch:
    return ProducerEpoch(request.producer_id, request.producer_epoch)


def _state(found: TransactionalIdDescription) -> str:
    return _STATES[found.status, bool(found.begun_ms)]
