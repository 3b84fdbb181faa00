"""The members of groups whose partitions the coordinator assigns (`group.protocol=consumer`)."""

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final

from broker.api.refusal import Refusal
from broker.api.requests import TopicDescription
from broker.features.groups.api import (
    JOINING,
    AssignedDescription,
    Heartbeat,
    Partition,
    SubscribedTopic,
    Wanted,
)
from broker.protocols.kafka.client import KafkaClient
from broker.protocols.kafka.errors import FAILURES, GROUPS, KafkaCode, described
from broker.protocols.kafka.groups import find_topics, group_operations
from broker.protocols.kafka.messages import consumers as wire
from magnetar.errors import InvalidArgument
from tenants.acl_index import DESCRIBE

WAITING_INTERVAL_MS: Final = 200
"""The heartbeat interval of a member that waits for partitions."""
PATTERN_INTERVAL_S: Final = 10.0
"""How often the topics that match a pattern are listed again."""


class ConsumerGroupHandler:
    """Handles ConsumerGroupHeartbeat and ConsumerGroupDescribe."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client
        self._matched: tuple[str, float, list[str]] = "", 0.0, []

    async def heartbeat(
        self, request: wire.ConsumerGroupHeartbeatRequest
    ) -> wire.ConsumerGroupHeartbeatResponse:
        """Let a member join, stay or leave, and return its new assignment if there is one."""
        client = self._client
        try:
            coordinator = await client.coordinator(request.group)
            before = coordinator.wanted_by(request.group, request.member_id)
            heartbeat = await self._translated(request, before)
            beat = await coordinator.beat(request.group, heartbeat, partial(find_topics, client))
            coordinator.note_user(request.group, beat.member_id, client.principal.role)
        except FAILURES as error:
            return wire.ConsumerGroupHeartbeatResponse(0, *described(error, GROUPS))
        interval_ms = int(client.broker.settings.groups.consumer_heartbeat_interval_s * 1000)
        response = wire.ConsumerGroupHeartbeatResponse(
            member_id=beat.member_id,
            epoch=beat.epoch,
            interval_ms=min(interval_ms, WAITING_INTERVAL_MS) if beat.is_waiting else interval_ms,
        )
        if beat.assigned is not None:
            topics = [wire.Partitions(*one) for one in _by_topic(beat.assigned).items()]
            response.assignment = wire.NewAssignment(topics)
        return response

    async def _translated(
        self, request: wire.ConsumerGroupHeartbeatRequest, before: Wanted
    ) -> Heartbeat:
        client, owned = self._client, request.owned
        has_topics = request.topics is not None or request.pattern is not None
        if request.epoch == JOINING and (request.rebalance_timeout_ms < 0 or not has_topics):
            raise Refusal(
                KafkaCode.INVALID_REQUEST, "a new member needs topics and a rebalance timeout"
            )
        wanted = Wanted(
            before.topics if request.topics is None else tuple(sorted({*request.topics})),
            before.pattern if request.pattern is None else request.pattern,
            before.assignor if request.assignor is None else request.assignor,
        )
        topics = await self._topics(wanted) if request.epoch >= JOINING else ()
        return Heartbeat(
            member_id=request.member_id,
            instance_id=request.instance_id or "",
            epoch=request.epoch,
            client_id=client.header.client_id,
            host=f"/{client.address.host}",
            rebalance_timeout_ms=max(request.rebalance_timeout_ms, 0),
            wanted=wanted,
            topics={
                client.topic_id(x): SubscribedTopic(x.name.local, len(x.indexes)) for x in topics
            },
            owned=None
            if owned is None
            else frozenset((x.topic_id, at) for x in owned for at in x.indexes),
            is_full=has_topics and owned is not None and request.rebalance_timeout_ms >= 0,
        )

    async def _topics(self, wanted: Wanted) -> Iterable[TopicDescription]:
        client, now_s = self._client, self._client.broker.clock.monotonic_s()
        pattern, listed_s, names = self._matched
        if not wanted.pattern:
            names = []
        elif pattern != wanted.pattern or now_s - listed_s >= PATTERN_INTERVAL_S:
            try:
                found = await client.requests.list_topics(
                    client.principal, client.namespace, wanted.pattern
                )
            except InvalidArgument as error:
                raise Refusal(KafkaCode.INVALID_REGULAR_EXPRESSION, str(error)) from None
            self._matched = wanted.pattern, now_s, (names := [one.local for one in found])
        await client.check_group_topics(wanted.topics)
        refused = await client.refused(names, DESCRIBE)
        names = [one for one in names if one not in refused]
        return (await client.existing([*wanted.topics, *names])).values()

    async def describe(
        self, request: wire.ConsumerGroupDescribeRequest
    ) -> wire.ConsumerGroupDescribeResponse:
        """Describe groups. A classic or empty group gets GROUP_ID_NOT_FOUND."""
        results = []
        for group in dict.fromkeys(request.groups):
            try:
                coordinator = await self._client.coordinator(group, DESCRIBE)
                if not isinstance(found := coordinator.describe(group), AssignedDescription):
                    raise Refusal(
                        KafkaCode.GROUP_ID_NOT_FOUND,
                        "the group is empty or uses the classic protocol; use DescribeGroups",
                    )
                topics = (x.name for one, _ in found.members for x in one.topics.values())
                await self._client.check_group_topics(topics)
                results.append(result := _described(found))
                if request.with_operations:
                    result.operations = await group_operations(self._client, group)
            except FAILURES as error:
                results.append(wire.DescribedConsumerGroup(*described(error, GROUPS), group))
        return wire.ConsumerGroupDescribeResponse(groups=results)


def _by_topic(partitions: Iterable[Partition]) -> dict[bytes, list[int]]:
    found: dict[bytes, list[int]] = {}
    for topic_id, index in sorted(partitions):
        found.setdefault(topic_id, []).append(index)
    return found


def _named(partitions: Iterable[Partition], names: Mapping[bytes, str]) -> wire.NamedAssignment:
    return wire.NamedAssignment(
        [
            wire.NamedPartitions(topic_id, names[topic_id], indexes)
            for topic_id, indexes in _by_topic(partitions).items()
            if topic_id in names
        ]
    )


def _described(group: AssignedDescription) -> wire.DescribedConsumerGroup:
    names = {key: topic.name for one, _ in group.members for key, topic in one.topics.items()}
    members = [
        wire.DescribedConsumer(
            member_id=one.member_id,
            instance_id=one.instance_id or None,
            rack=None,
            epoch=one.epoch,
            client_id=one.client_id,
            host=one.host,
            topics=one.wanted.topics,
            pattern=one.wanted.pattern,
            assignment=_named(one.assigned, names),
            target=_named(target, names),
        )
        for one, target in group.members
    ]
    return wire.DescribedConsumerGroup(
        error=0,
        message=None,
        group=group.group,
        state=group.state.value,
        epoch=group.epoch,
        assignment_epoch=group.epoch,
        assignor=group.assignor,
        members=members,
    )
