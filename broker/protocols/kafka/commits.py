"""Commits, reads and deletes the offsets of consumer groups."""

from collections.abc import Sequence
from typing import Final

from broker.api.refusal import Refusal
from broker.api.requests import TopicDescription
from broker.api.transactions import ProducerEpoch
from broker.features.groups.api import (
    NO_OFFSET,
    Caller,
    Commit,
)
from broker.features.groups.coordinator import MAX_METADATA_BYTES, has_moved
from broker.features.groups.expiry import subscribed_topics
from broker.protocols.kafka.client import KafkaClient
from broker.protocols.kafka.errors import FAILURES, GROUPS, PENDING_OFFSETS, KafkaCode, code_of
from broker.protocols.kafka.messages import commits as wire
from broker.protocols.kafka.messages.transactions import PartitionsResponse, TxnOffsetCommitRequest
from tenants.acl_index import DELETE, DESCRIBE, READ

CommitRequest = wire.OffsetCommitRequest | TxnOffsetCommitRequest
_OF_PARTITION: Final = (KafkaCode.TOPIC_AUTHORIZATION_FAILED, KafkaCode.UNKNOWN_TOPIC_OR_PARTITION)
"""The errors that precede those of the group."""
_OF_COORDINATOR: Final = (KafkaCode.NOT_COORDINATOR, KafkaCode.COORDINATOR_NOT_AVAILABLE)
GROUP_ERROR_VERSION: Final = 2
UNSTABLE_OFFSETS_VERSION: Final = 7


class Commits:
    """Handles OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client

    async def commit(self, request: wire.OffsetCommitRequest) -> wire.OffsetCommitResponse:
        """Store a group's offsets. An invalid partition fails alone."""
        results = _results(request)
        try:
            coordinator = await self._client.coordinator(request.group)
            commits = await self._commits(request, results)
            await coordinator.commit(request.group, _caller(request), commits)
        except FAILURES as error:
            _fail(results, code_of(error, GROUPS))
        return wire.OffsetCommitResponse(topics=results)

    async def commit_in_transaction(self, request: TxnOffsetCommitRequest) -> PartitionsResponse:
        """Store offsets that take effect when the producer's transaction commits."""
        results, producer = (
            _results(request),
            ProducerEpoch(request.producer_id, request.producer_epoch),
        )
        client = self._client
        try:
            if not await client.may_write_as(request.transactional_id):
                raise Refusal(
                    KafkaCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, "the id is not permitted"
                )
            participant = await client.broker.transactions.group_participant(
                client.principal, client.namespace, request.group
            )
            commits = await self._commits(request, results)
            await participant.commit_offsets(producer, request.group, _caller(request), commits)
        except FAILURES as error:
            code = code_of(error, PENDING_OFFSETS)
            _fail(
                results,
                KafkaCode.ILLEGAL_GENERATION if code is KafkaCode.STALE_MEMBER_EPOCH else code,
            )
        return PartitionsResponse(topics=results)

    async def fetch(self, request: wire.OffsetFetchRequest) -> wire.OffsetFetchResponse:
        """Return committed offsets, except those of an earlier topic with the same name."""
        if self._client.header.version >= 8:
            wanted = {one.group: one.topics for one in request.groups}
            groups = [await self._offsets(*one, request.require_stable) for one in wanted.items()]
            return wire.OffsetFetchResponse(groups=groups)
        found = await self._offsets(request.group, request.topics, request.require_stable)
        return wire.OffsetFetchResponse(topics=found.topics, error=found.error)

    async def _offsets(
        self, group: str, wanted: Sequence[wire.WantedOffsets] | None, require_stable: bool
    ) -> wire.GroupOffsets:
        try:
            coordinator = await self._client.coordinator(group, DESCRIBE)
            pending = coordinator.pending_partitions(group) if require_stable else set()
            commits = await coordinator.offsets(group)
            known = map(self._client.topic_of, [*commits, *sorted(pending)])
            names = [*known] if wanted is None else [one.name for one in wanted]
            topics, refused = await self._topics(names, DESCRIBE)
        except FAILURES as error:
            code = code_of(error, GROUPS)
            return wire.GroupOffsets(group, self._failed_topics(wanted or (), code), code)
        results = []
        everything = [wire.WantedOffsets(name, one.indexes) for name, one in topics.items()]
        for one in everything if wanted is None else _without_repeats(wanted):
            topic = topics.get(one.name)
            default = 0 if topic and has_moved(commits.values(), topic) else NO_OFFSET
            offsets = [await self._offset(topic, x, commits, pending, default) for x in one.indexes]
            if one.name in refused:
                code = KafkaCode.TOPIC_AUTHORIZATION_FAILED
                offsets = [wire.PartitionOffset(index, error=code) for index in one.indexes]
            if wanted is None:
                offsets = [found for found in offsets if found.offset != NO_OFFSET or found.error]
            if offsets:
                results.append(wire.TopicOffsets(one.name, offsets))
        return wire.GroupOffsets(group, results)

    def _failed_topics(
        self, wanted: Sequence[wire.WantedOffsets], code: KafkaCode
    ) -> list[wire.TopicOffsets]:
        """Return the partitions to list beside an error of the whole group."""
        version = self._client.header.version
        if version >= UNSTABLE_OFFSETS_VERSION and code in _OF_COORDINATOR:
            # librdkafka retries only for this code. Otherwise it never reads these partitions.
            code = KafkaCode.UNSTABLE_OFFSET_COMMIT
        elif version >= GROUP_ERROR_VERSION:
            return []
        return [
            wire.TopicOffsets(one.name, [wire.PartitionOffset(x, error=code) for x in one.indexes])
            for one in wanted
        ]

    async def _topics(
        self, names: Sequence[str], acl_operation: str
    ) -> tuple[dict[str, TopicDescription], set[str]]:
        """Return the permitted topics that exist, and the names of those that are refused."""
        refused = await self._client.refused(names, acl_operation)
        permitted = (one for one in names if one not in refused)
        return await self._client.existing(permitted, are_authorized=True), refused

    async def _commits(
        self, request: CommitRequest, results: Sequence[wire.TopicResult]
    ) -> list[Commit]:
        """Return the valid commits, and put the errors of the others into `results`."""
        topics, refused = await self._topics([one.name for one in request.topics], READ)
        commits = []
        for at, found in enumerate(results):
            topic = topics.get(found.name)
            for place, result in enumerate(found.partitions):
                one = request.topics[at].partitions[place]
                if found.name in refused:
                    result.error = KafkaCode.TOPIC_AUTHORIZATION_FAILED
                elif topic is None or one.index not in topic.indexes:
                    result.error = KafkaCode.UNKNOWN_TOPIC_OR_PARTITION
                elif len((metadata := one.metadata or "").encode()) > MAX_METADATA_BYTES:
                    result.error = KafkaCode.OFFSET_METADATA_TOO_LARGE
                else:
                    partition, offset = topic.partition(one.index).local, max(one.offset, NO_OFFSET)
                    created_ms = (await self._client.requests.creation_times(topic, one.index))[0]
                    epoch = max(one.leader_epoch, -1)
                    commits.append(Commit(partition, created_ms, offset, metadata, 0, epoch))
        return commits

    async def _offset(
        self,
        topic: TopicDescription | None,
        index: int,
        commits: dict[str, Commit],
        pending: set[str],
        default: int,
    ) -> wire.PartitionOffset:
        if topic is not None and index in topic.indexes:
            if topic.partition(index).local in pending:
                return wire.PartitionOffset(index, error=KafkaCode.UNSTABLE_OFFSET_COMMIT)
            commit = commits.get(topic.partition(index).local)
            if (
                commit is not None
                and commit.topic_created_ms
                in await self._client.requests.creation_times(topic, index)
            ):
                return wire.PartitionOffset(
                    index, commit.offset, commit.leader_epoch, commit.metadata
                )
            return wire.PartitionOffset(index, default)
        return wire.PartitionOffset(index)

    async def delete(self, request: wire.OffsetDeleteRequest) -> wire.OffsetDeleteResponse:
        """Delete a group's offsets, except those of topics that its members subscribe to."""
        results, partitions = list[wire.TopicResult](), list[str]()
        try:
            coordinator = await self._client.coordinator(request.group, DELETE)
            topics, refused = await self._topics([one.name for one in request.topics], READ)
            subscribed = subscribed_topics(coordinator.describe(request.group))
            for wanted in request.topics:
                topic, found = topics.get(wanted.name), [*map(wire.PartitionResult, wanted.indexes)]
                results.append(wire.TopicResult(wanted.name, found))
                for one in found:
                    if wanted.name in refused:
                        one.error = KafkaCode.TOPIC_AUTHORIZATION_FAILED
                    elif topic is None or one.index not in topic.indexes:
                        one.error = KafkaCode.UNKNOWN_TOPIC_OR_PARTITION
                    elif wanted.name in subscribed:
                        one.error = KafkaCode.GROUP_SUBSCRIBED_TO_TOPIC
                    else:
                        partitions.append(topic.partition(one.index).local)
            with self._client.audited(f"delete offsets of consumer group {request.group!r:.300}"):
                await coordinator.delete_offsets(request.group, partitions)
        except FAILURES as error:
            return wire.OffsetDeleteResponse(code_of(error, GROUPS))
        return wire.OffsetDeleteResponse(topics=results)


def _caller(request: CommitRequest) -> Caller:
    return Caller(request.member_id, request.instance_id or "", request.generation)


def _results(request: CommitRequest) -> list[wire.TopicResult]:
    return [
        wire.TopicResult(topic.name, [wire.PartitionResult(one.index) for one in topic.partitions])
        for topic in request.topics
    ]


def _fail(results: Sequence[wire.TopicResult], code: KafkaCode) -> None:
    for result in (one for topic in results for one in topic.partitions):
        is_full = code is KafkaCode.GROUP_MAX_SIZE_REACHED
        if result.error not in _OF_PARTITION:
            result.error = KafkaCode.INVALID_COMMIT_OFFSET_SIZE if is_full else code


def _without_repeats(wanted: Sequence[wire.WantedOffsets]) -> list[wire.WantedOffsets]:
    """Merge repeated partitions, because each can add kilobytes to the response."""
    indexes: dict[str, dict[int, None]] = {}
    for one in wanted:
        indexes.setdefault(one.name, {}).update(dict.fromkeys(one.indexes))
    return [wire.WantedOffsets(name, [*found]) for name, found in indexes.items()]
