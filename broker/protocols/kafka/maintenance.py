"""Handles the requests that elect leaders and reassign replicas."""

from broker.access.audit import audited
from broker.access.rules import LOOKUP
from broker.api.refusal import Refusal
from broker.api.requests import SYSTEM, Principal, TopicDescription
from broker.protocols.kafka import replicas
from broker.protocols.kafka.client import KafkaClient
from broker.protocols.kafka.cluster import nodes_of
from broker.protocols.kafka.errors import ACLS, ADMINISTRATION, FAILURES, KafkaCode, described
from broker.protocols.kafka.messages import maintenance as wire
from broker.protocols.kafka.rights import as_cluster
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from magnetar.errors import InvalidTopicName, TopicNotFound
from magnetar.topic import TopicName
from tenants.acl_index import ALTER, DESCRIBE
from tenants.kafka_replicas import replication_factor


class Maintenance:
    """Handles ElectLeaders, ListPartitionReassignments and AlterPartitionReassignments."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client

    async def _permit_looking(self, acl_operation: str) -> Principal:
        """Authorize a request that changes nothing, and return who may describe its topics.

        It needs this ACL operation on the cluster, or any grant in the namespace.
        """
        client = self._client
        resource = client.namespace.as_kafka_cluster().requiring(acl_operation)
        if await client.broker.access.granted_topics(client.principal, client.namespace):
            return client.principal
        await client.broker.permit(client.principal, LOOKUP, resource)
        return SYSTEM

    def _name_of(self, local: str) -> TopicName:
        try:
            return self._client.name_of(local)
        except InvalidTopicName as error:
            raise TopicNotFound(str(error)) from None

    async def elect_leaders(self, request: wire.ElectLeadersRequest) -> wire.ElectLeadersResponse:
        """Report that no election is needed. As in Kafka, a request without topics lists none."""
        topics = [
            wire.TopicResults(one.name, [*map(wire.PartitionResult, one.indexes)])
            for one in request.topics or ()
        ]
        try:
            principal = await self._permit_looking(ALTER)
        except FAILURES as error:
            return wire.ElectLeadersResponse(0, _fail_all(topics, error)[0], topics)
        for topic in topics:
            for one in topic.partitions:
                try:
                    found = await self._client.requests.describe(
                        principal, self._name_of(topic.name)
                    )
                    found.partition(one.index)
                    one.error = KafkaCode.ELECTION_NOT_NEEDED
                except FAILURES as error:
                    one.error, one.message = described(error, ADMINISTRATION)
        return wire.ElectLeadersResponse(topics=topics)

    async def list_reassignments(
        self, _request: wire.ListPartitionReassignmentsRequest
    ) -> wire.ListPartitionReassignmentsResponse:
        """Return no reassignments, because each is complete when it is accepted."""
        try:
            await self._permit_looking(DESCRIBE)
        except FAILURES as error:
            return wire.ListPartitionReassignmentsResponse(0, *described(error, ACLS))
        return wire.ListPartitionReassignmentsResponse()

    async def reassign(
        self, request: wire.AlterPartitionReassignmentsRequest
    ) -> wire.AlterPartitionReassignmentsResponse:
        """Change the replication factor of topics. Each topic fails alone."""
        client = self._client
        topics = [
            wire.TopicResults(one.name, [wire.PartitionResult(x.index) for x in one.partitions])
            for one in request.topics
        ]
        response, done = wire.AlterPartitionReassignmentsResponse(topics=topics), 0
        try:
            async with client.context.administration.request(
                client.principal,
                ops.Tenants.change_replication_factor,
                as_cluster(client, ALTER),
                audit=None,
            ) as api:
                for wanted, results in zip(request.topics, topics, strict=True):
                    await self._reassign(api, wanted, results, request.may_change_factor)
                    done += 1
            response.may_change_factor = request.may_change_factor
        except FAILURES as error:
            response.error, response.message = _fail_all(topics[done:], error)
        return response

    async def _reassign(
        self,
        api: AdministrationApi,
        wanted: wire.NewAssignments,
        results: wire.TopicResults,
        may_change_factor: bool,
    ) -> None:
        client = self._client
        try:
            topic = await client.describe_authorized(self._name_of(wanted.name))
            policies = await client.broker.resolver.resolve(topic.name)
            current, valid = replication_factor(policies), []
            for one, result in zip(wanted.partitions, results.partitions, strict=True):
                try:
                    valid.append(await self._checked(topic, one, current, may_change_factor))
                except FAILURES as error:
                    result.error, result.message = described(error, ADMINISTRATION)
            if valid:
                factor = replicas.common_factor(valid)
                action = f"set the replication factor of {topic.name.full} to {factor}"
                with audited(client.principal, action):
                    changes = await replicas.changes_for_factor(api, factor, policies)
                    await api.tenants.change_replication_factor(topic.name, changes)
        except FAILURES as error:
            for result in results.partitions:
                if not result.error:
                    result.error, result.message = described(error, ADMINISTRATION)

    async def _checked(
        self, topic: TopicDescription, wanted: wire.NewAssignment, factor: int, may_change: bool
    ) -> list[int]:
        """Return a partition's new replicas. Raises Refusal or PartitionNotFound."""
        client, name = self._client, topic.partition(wanted.index)
        if wanted.replicas is None:
            raise Refusal(
                KafkaCode.NO_REASSIGNMENT_IN_PROGRESS, f"{name.full} has no reassignment to cancel"
            )
        nodes = nodes_of(client.broker.directory.all(), client.listener)
        known, named = {one.node_id for one in nodes.values()}, {*wanted.replicas}
        if not named or named - known or len(named) < min(len(wanted.replicas), len(known)):
            raise Refusal(
                KafkaCode.INVALID_REPLICA_ASSIGNMENT,
                f"invalid replicas {wanted.replicas[:9]}; use the brokers {sorted(known)}, and"
                " repeat one only if all are used",
            )
        if len(wanted.replicas) == factor:
            leader = await client.requests.leader_of(topic, wanted.index)
            node = nodes.get(leader.broker_id if leader else "")
            if node is not None and node.node_id != wanted.replicas[0]:
                raise Refusal(
                    KafkaCode.INVALID_REPLICA_ASSIGNMENT,
                    f"cannot choose the leader of {name.full}: a reassignment changes only the"
                    " replication factor; to empty a broker, use: magnetar admin brokers drain",
                )
        elif not may_change:
            raise Refusal(
                KafkaCode.INVALID_REPLICATION_FACTOR,
                f"the assignment would change the replication factor from {factor} to"
                f" {len(wanted.replicas)}; allow that in the request",
            )
        return [*wanted.replicas]


def _fail_all(topics: list[wire.TopicResults], error: Exception) -> tuple[KafkaCode, str]:
    failure = described(error, ACLS)
    for topic in topics:
        for one in topic.partitions:
            one.error, one.message = failure
    return failure
