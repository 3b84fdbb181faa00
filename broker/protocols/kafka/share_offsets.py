"""Describes, changes and deletes the start offsets of share groups."""

from collections.abc import Collection, Mapping, Sequence

from broker.access.rules import CONSUME, Resource
from broker.api.refusal import Refusal
from broker.api.requests import TopicDescription
from broker.features.groups.api import GroupError, Problem
from broker.features.groups.share_requests import SharePosition
from broker.protocols.kafka.client import DESCRIBE_TIMEOUT_S, KafkaClient, concurrently
from broker.protocols.kafka.codec import NO_UUID
from broker.protocols.kafka.errors import FAILURES, SHARE_GROUPS, KafkaCode, described
from broker.protocols.kafka.messages import shares as wire
from broker.protocols.kafka.share_subscriptions import (
    create_subscription,
    share_administration,
    subscribe,
)
from metadata.share_groups import ShareGroupRecord
from tenants.acl_index import DELETE, DESCRIBE, READ

Key = tuple[str, int]
Error = tuple[KafkaCode, str]

_REFUSED: Error = (
    KafkaCode.TOPIC_AUTHORIZATION_FAILED,
    "the client needs a grant or an ACL on the topic",
)
_UNKNOWN: Error = KafkaCode.UNKNOWN_TOPIC_OR_PARTITION, "the topic or partition does not exist"
_UNUSED: Error = KafkaCode.UNKNOWN_TOPIC_OR_PARTITION, "the group has no offsets of this topic"


class ShareOffsets:
    """Handles DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client
        self._shares = client.broker.shares

    async def describe(self, request: wire.DescribeOffsetsRequest) -> wire.DescribeOffsetsResponse:
        """Return the first unacknowledged offset and the backlog in each partition."""
        results = []
        for group, wanted in {one.group: one.topics for one in request.groups}.items():
            try:
                results.append(wire.GroupStarts(group, await self._starts(group, wanted)))
            except FAILURES as error:
                results.append(wire.GroupStarts(group, (), *described(error, SHARE_GROUPS)))
        return wire.DescribeOffsetsResponse(groups=results)

    async def _starts(
        self, group: str, wanted: Sequence[wire.WantedTopic] | None
    ) -> list[wire.TopicStarts]:
        client = self._client
        await self._shares.authorize(client.principal, client.namespace, group, DESCRIBE)
        record = await self._shares.record(client.namespace, group)
        names = [*record.topics] if wanted is None else [one.name for one in wanted]
        refused = await client.refused(names, DESCRIBE)
        topics = await client.existing(one for one in names if one not in refused)
        used = {x: one for x, one in topics.items() if record.topics.get(x) == one.created_ms}
        if wanted is None:
            wanted = [wire.WantedTopic(name, one.indexes) for name, one in used.items()]
        keys = [(one.name, index) for one in wanted for index in one.indexes]
        positions = await self._positions(group, used, dict.fromkeys(keys))

        def start(name: str, index: int) -> wire.PartitionStart:
            result, found = wire.PartitionStart(index), positions.get((name, index))
            if name in refused:
                result.error, result.message = _REFUSED
            elif isinstance(found, Exception):
                raise found  # only an error of the group makes the client retry
            elif found is not None:
                result.offset, result.lag = found
            return result

        return [
            wire.TopicStarts(
                x.name, self._id(topics, x.name), [start(x.name, at) for at in x.indexes]
            )
            for x in wanted
        ]

    async def alter(self, request: wire.AlterOffsetsRequest) -> wire.AlterOffsetsResponse:
        """Move the start offsets of a group without members, which is created if it is missing."""
        client, group = self._client, request.group
        given = {(x.name, one.index): one.offset for x in request.topics for one in x.partitions}
        try:
            record = await self._empty_group(group, READ)
            if any(offset < 0 for offset in given.values()):
                raise Refusal(
                    KafkaCode.INVALID_REQUEST, "a start offset is negative; use 0 or more"
                )
            topics, refused = await self._readable(group, {name for name, _ in given})
            used = {x: topics[x] for x, at in given if x in topics and at in topics[x].indexes}
            async with share_administration(client) as shares:
                await shares.check_unused(client.namespace, group, used)
            with client.audited(f"change the offsets of share group {group!r:.300}"):
                if used:
                    await subscribe(client, record, used, used)
                for one in used.values():  # an administrator may have deleted its subscription
                    await create_subscription(client, record, one)
                positions = await self._positions(group, used, given)
                for found in positions.values():
                    if isinstance(found, Exception):
                        raise found
        except FAILURES as error:
            return wire.AlterOffsetsResponse(0, *described(error, SHARE_GROUPS))

        def altered(name: str, index: int) -> wire.AlteredPartition:
            if positions.get((name, index), SharePosition()) != SharePosition():
                return wire.AlteredPartition(index)
            return wire.AlteredPartition(index, *(_REFUSED if name in refused else _UNKNOWN))

        results = [
            wire.AlteredTopic(
                x.name,
                self._id(topics, x.name),
                [altered(x.name, one.index) for one in x.partitions],
            )
            for x in request.topics
        ]
        return wire.AlterOffsetsResponse(topics=results)

    async def delete(self, request: wire.DeleteOffsetsRequest) -> wire.DeleteOffsetsResponse:
        """Delete a group's subscriptions of some topics, if it has no members."""
        client, group, names = self._client, request.group, [one.name for one in request.topics]
        try:
            if not (record := await self._empty_group(group, DELETE)).exists:
                raise GroupError(Problem.NOT_FOUND)
            refused = await client.refused(names, READ)
            topics = await client.existing(one for one in names if one not in refused)
            used = {x for x, one in topics.items() if record.topics.get(x) == one.created_ms}
            with client.audited(f"delete offsets of share group {group!r:.300}"):
                async with share_administration(client) as shares:
                    await shares.unsubscribe(client.namespace, group, sorted(used))
        except FAILURES as error:
            return wire.DeleteOffsetsResponse(0, *described(error, SHARE_GROUPS))
        results = [
            wire.DeletedStarts(name, self._id(topics, name))
            if name in used
            else wire.DeletedStarts(
                name,
                NO_UUID,
                *(_REFUSED if name in refused else _UNUSED if name in topics else _UNKNOWN),
            )
            for name in names
        ]
        return wire.DeleteOffsetsResponse(topics=results)

    async def _empty_group(self, group: str, acl_operation: str) -> ShareGroupRecord:
        client = self._client
        members = await self._shares.members(
            client.principal, client.namespace, group, acl_operation
        )
        if members.group(group).members:
            raise GroupError(Problem.NOT_EMPTY)
        return await self._shares.record(client.namespace, group)

    async def _readable(
        self, group: str, names: Collection[str]
    ) -> tuple[dict[str, TopicDescription], set[str]]:
        """Return the topics that exist and that the group may consume, and those it may not."""
        client = self._client
        refused = await client.refused(names, READ)
        topics = await client.existing(one for one in names if one not in refused)
        for name, one in topics.items():
            resource = Resource.of(one.name, group)
            if not await client.broker.access.allows(client.principal, CONSUME, resource):
                refused.add(name)
        return {name: one for name, one in topics.items() if name not in refused}, refused

    async def _positions(
        self, group: str, topics: Mapping[str, TopicDescription], offsets: Mapping[Key, int | None]
    ) -> dict[Key, SharePosition | Exception]:
        """Return the positions in the partitions that exist, after moving those with an offset."""
        return await concurrently(
            [(name, at) for name, at in offsets if name in topics and at in topics[name].indexes],
            lambda key: self._shares.position(
                topics[key[0]].partition(key[1]), group, offsets[key]
            ),
            DESCRIBE_TIMEOUT_S,
        )

    def _id(self, topics: Mapping[str, TopicDescription], name: str) -> bytes:
        return self._client.topic_id(topics[name]) if name in topics else NO_UUID
