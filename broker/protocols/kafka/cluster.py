"""Describes brokers, topics and their leaders, and finds coordinators. It loads no topic."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import Final

from broker.access.rules import Resource
from broker.api.internal_topics import OFFSETS_TOPIC
from broker.api.refusal import Refusal
from broker.api.requests import TopicDescription
from broker.protocols.kafka import errors
from broker.protocols.kafka.client import DESCRIBE_TIMEOUT_S, KafkaClient, concurrently
from broker.protocols.kafka.codec import NOT_PROVIDED, EncodedItems
from broker.protocols.kafka.errors import FAILURES, KafkaCode, code_of, described
from broker.protocols.kafka.messages import cluster as wire
from broker.protocols.kafka.messages.cluster import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
    FoundCoordinator,
    MetadataRequest,
    MetadataResponse,
    Node,
    PartitionMetadata,
    TopicMetadata,
)
from broker.protocols.kafka.replicas import replicas_of
from broker.protocols.kafka.rights import authorized_operations, cluster_operations
from broker.protocols.kafka.topics import create_on_first_use
from magnetar.errors import ConnectionFailed, ResourceExists, TopicNotFound
from metadata.brokers import KAFKA, BrokerRegistration, listener_key
from serverlib.in_turns import in_turns
from tenants.kafka_replicas import replication_factor

NODE_IDS: Final = 1_000_000
GROUP_KEY, TRANSACTION_KEY = 0, 1
BROKERS, CONTROLLERS = 1, 2
"""The types of endpoints."""
TOPICS_PER_TURN: Final = 10
MAX_PAGE: Final = 2_000
"""The most partitions in a response to DescribeTopicPartitions."""


def nodes_of(brokers: Iterable[BrokerRegistration], listener: str) -> dict[str, Node]:
    """Return the brokers that serve the Kafka clients of a listener, by id.

    A node id is a hash of the broker's id, and is the same for all listeners.
    """
    nodes: dict[str, Node] = {}
    taken: set[int] = set()
    for one in brokers:
        if KAFKA in one.more_addresses:
            digest = blake2b(one.broker_id.encode(), digest_size=8).digest()
            node_id = int.from_bytes(digest, "big") % NODE_IDS
            while node_id in taken:
                node_id += 1
            taken.add(node_id)
            if (address := one.more_addresses.get(listener_key(KAFKA, listener))) is not None:
                nodes[one.broker_id] = Node(node_id, address.host, address.port)
    return nodes


class Cluster:
    """Handles Metadata, DescribeCluster, DescribeTopicPartitions and FindCoordinator."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client

    async def metadata(self, request: MetadataRequest) -> MetadataResponse:
        """Describe the brokers and the wanted topics, creating missing ones if that is allowed.

        If it cannot list the topics, it raises the error, which closes the connection.
        """
        client, wanted = self._client, request.topics
        client.requests.check_serving()
        if wanted is None or (not wanted and client.header.version == 0):
            found, results = await client.describe_all(), list[TopicMetadata]()
        else:
            names = [one.name for one in wanted if one.name]
            found, results = await self._by_name(names, request.may_create)
            if ids := dict.fromkeys(one.topic_id for one in wanted if not one.name):
                known = {client.topic_id(one): one for one in await client.describe_all()}
                found += [known[one] for one in ids if one in known]
                name = None if client.header.version >= 12 else ""
                results += [
                    TopicMetadata(KafkaCode.UNKNOWN_TOPIC_ID, name, x)
                    for x in ids
                    if x not in known
                ]
        results += await self._described({one: one.indexes for one in found})
        nodes, controller = self._nodes()
        if request.with_topic_operations:
            await self._add_operations(results)
        topics = await self._encoded(results)
        response = MetadataResponse(0, nodes, client.context.cluster_id, controller, topics)
        if request.with_cluster_operations:
            response.operations = await cluster_operations(client)
        return response

    async def _encoded(self, topics: list[TopicMetadata]) -> EncodedItems[TopicMetadata]:
        header = self._client.header
        encoded = EncodedItems[TopicMetadata](header.version, flexible=header.is_flexible)
        async for topic in in_turns(topics, TOPICS_PER_TURN):
            partitions = EncodedItems[PartitionMetadata](
                header.version, flexible=header.is_flexible
            )
            async for partition in in_turns(topic.partitions):
                partitions.add(partition)
            topic.partitions = partitions
            encoded.add(topic)
        return encoded

    async def describe_cluster(
        self, request: wire.DescribeClusterRequest
    ) -> wire.DescribeClusterResponse:
        client = self._client
        client.requests.check_serving()
        if (kind := request.endpoint_type) != BROKERS:
            code = KafkaCode.UNSUPPORTED_ENDPOINT_TYPE
            return wire.DescribeClusterResponse(
                error=KafkaCode.MISMATCHED_ENDPOINT_TYPE if kind == CONTROLLERS else code,
                message=f"unsupported endpoint type {kind}; use {BROKERS}, the type of brokers",
            )
        nodes, controller = self._nodes()
        return wire.DescribeClusterResponse(
            cluster_id=client.context.cluster_id,
            controller=controller,
            brokers=[wire.ClusterNode(one.node_id, one.host, one.port) for one in nodes],
            operations=await cluster_operations(client)
            if request.with_operations
            else NOT_PROVIDED,
        )

    async def describe_partitions(
        self, request: wire.DescribeTopicPartitionsRequest
    ) -> wire.DescribeTopicPartitionsResponse:
        """Describe one page of the partitions of some or all topics, in the order of the names."""
        client, cursor = self._client, request.cursor or wire.PartitionCursor()
        client.requests.check_serving()
        names = {one.name for one in request.topics}
        if cursor.index < 0 or (request.cursor and names and cursor.name not in names):
            return wire.DescribeTopicPartitionsResponse(
                topics=[
                    wire.DescribedTopic(KafkaCode.INVALID_REQUEST, x.name) for x in request.topics
                ]
            )
        found, results = await self._topics_from(cursor.name, names)
        refused = KafkaCode.TOPIC_AUTHORIZATION_FAILED  # Kafka reports these on the first page
        failed = dict.fromkeys((x.name or "" for x in results if x.error != refused), None)
        page, following = _page(
            failed | {one.name.local: one for one in found},
            cursor,
            min(max(request.max_partitions, 1), MAX_PAGE),
        )
        if following is not None:
            results = [x for x in results if x.error == refused or (x.name or "") < following.name]
        results += await self._described(page)
        await self._add_operations(results)
        results.sort(key=lambda topic: topic.name or "")
        return wire.DescribeTopicPartitionsResponse(0, [*map(_described_topic, results)], following)

    async def _topics_from(
        self, first: str, names: set[str]
    ) -> tuple[list[TopicDescription], list[TopicMetadata]]:
        """Return the topics from the name `first` on, and the errors. No names means all topics."""
        if names:
            return await self._by_name([name for name in names if name >= first], may_create=False)
        topics = await self._client.describe_all()
        return [topic for topic in topics if topic.name.local >= first], []

    def _nodes(self) -> tuple[list[Node], int]:
        """Return the nodes, and the id of the one to which clients send admin requests."""
        brokers = self._client.broker.directory.all()
        nodes = nodes_of(brokers, self._client.listener)
        staying = (one.broker_id for one in sorted(brokers, key=lambda one: one.draining))
        return [*nodes.values()], next((nodes[one].node_id for one in staying if one in nodes), -1)

    async def _described(self, wanted: dict[TopicDescription, range]) -> list[TopicMetadata]:
        """Describe these partitions of each topic."""
        client = self._client
        asked_s = client.broker.clock.monotonic_s()
        policies = await concurrently(wanted, lambda x: client.broker.resolver.resolve(x.name))
        partitions = [(topic, index) for topic, indexes in wanted.items() for index in indexes]
        leaders = await concurrently(
            partitions, lambda key: client.requests.leader_of(*key, asked_s), DESCRIBE_TIMEOUT_S
        )
        nodes = nodes_of(client.broker.directory.all(), client.listener)
        node_ids = [one.node_id for one in nodes.values()]
        internal = await client.broker.internal_topics.among(one.name.full for one in wanted)
        results = []
        async for topic, indexes in in_turns(wanted.items(), TOPICS_PER_TURN):
            # Clients need the leaders even while the policies cannot be read.
            factor = 1 if isinstance(own := policies[topic], Exception) else replication_factor(own)
            listed = [
                _partition(x, leaders[topic, x], nodes, node_ids, factor)
                async for x in in_turns(indexes)
            ]
            name, topic_id = topic.name.local, client.topic_id(topic)
            results.append(TopicMetadata(0, name, topic_id, topic.name.full in internal, listed))
        return results

    async def _add_operations(self, topics: Iterable[TopicMetadata]) -> None:
        async for one in in_turns(topics, TOPICS_PER_TURN):
            if one.name and one.error in (KafkaCode.NONE, KafkaCode.UNKNOWN_TOPIC_OR_PARTITION):
                resource = Resource.of(self._client.name_of(one.name))
                one.operations = await authorized_operations(self._client, resource)

    async def _by_name(
        self, names: list[str], may_create: bool
    ) -> tuple[list[TopicDescription], list[TopicMetadata]]:
        results = await concurrently(names, partial(self._describe, may_create), DESCRIBE_TIMEOUT_S)
        return [one for one in results.values() if isinstance(one, TopicDescription)], [
            TopicMetadata(code_of(error, errors.METADATA), name)
            for name, error in results.items()
            if isinstance(error, Exception)
        ]

    async def _describe(self, may_create: bool, name: str) -> TopicDescription:
        try:
            return await self._client.describe(name)
        except TopicNotFound:
            if not may_create and name != OFFSETS_TOPIC:  # clients take that one for granted
                raise
        with suppress(ResourceExists):
            await create_on_first_use(self._client, self._client.name_of(name))
        return await self._client.describe(name)

    async def find_coordinator(self, request: FindCoordinatorRequest) -> FindCoordinatorResponse:
        """Name the broker that coordinates each group or transactional id."""
        keys = request.keys if self._client.header.version >= 4 else [request.key]
        found = [await self._coordinator(key, request.key_type) for key in keys]
        one = found[0] if found else FoundCoordinator()
        return FindCoordinatorResponse(
            throttle_ms=0,
            error=one.error,
            message=one.message,
            node_id=one.node_id,
            host=one.host,
            port=one.port,
            coordinators=found,
        )

    async def _coordinator(self, key: str, key_type: int) -> FoundCoordinator:
        client = self._client
        is_group = key_type == GROUP_KEY
        requests = client.requests if is_group else client.broker.transactions
        try:
            if key_type not in (GROUP_KEY, TRANSACTION_KEY):
                raise Refusal(
                    KafkaCode.INVALID_REQUEST,
                    f"unsupported coordinator type {key_type}; use 0 (group) or 1 (transaction)",
                )
            leader = await requests.find_coordinator(client.principal, client.namespace, key)
            nodes = nodes_of(client.broker.directory.all(), client.listener)
            if (node := nodes.get(leader.broker_id if leader else "")) is None:
                raise ConnectionFailed(
                    "the coordinator is not available to Kafka's clients; try again, or start all"
                    f" brokers with --kafka-{'listener' if client.listener else 'port'}"
                )
        except FAILURES as error:
            code, message = described(
                error, errors.FINDING if is_group else errors.FINDING_TRANSACTIONS
            )
            return FoundCoordinator(key, error=code, message=message)
        return FoundCoordinator(key, node.node_id, node.host, node.port)


def _described_topic(topic: TopicMetadata) -> wire.DescribedTopic:
    return wire.DescribedTopic(
        error=topic.error,
        name=topic.name,
        topic_id=topic.topic_id,
        is_internal=topic.is_internal,
        partitions=[*map(_without_error, topic.partitions)],
        operations=topic.operations,
    )


def _page(
    topics: Mapping[str, TopicDescription | None], cursor: wire.PartitionCursor, max_partitions: int
) -> tuple[dict[TopicDescription, range], wire.PartitionCursor | None]:
    """Return the partitions that follow a cursor, and the cursor of the next page.

    A topic that could not be described is None.
    """
    page: dict[TopicDescription, range] = {}
    for name in sorted(topics):
        if not max_partitions:
            return page, wire.PartitionCursor(name, 0)
        if (topic := topics[name]) is None:
            continue
        indexes = topic.indexes[cursor.index if name == cursor.name else 0 :]
        page[topic] = indexes[:max_partitions]
        if len(indexes) > max_partitions:
            return page, wire.PartitionCursor(name, indexes[max_partitions])
        max_partitions -= len(indexes)
    return page, None


def _partition(
    index: int,
    leader: BrokerRegistration | Exception | None,
    nodes: dict[str, Node],
    node_ids: list[int],
    factor: int,
) -> PartitionMetadata:
    """Describe a partition. It has no leader epoch, because a confirmed entry is never removed."""
    if not isinstance(leader, BrokerRegistration) or leader.broker_id not in nodes:
        replicas = replicas_of(node_ids[0], node_ids, factor) if node_ids else []
        return PartitionMetadata(KafkaCode.LEADER_NOT_AVAILABLE, index, replicas=replicas)
    replicas = replicas_of(node_id := nodes[leader.broker_id].node_id, node_ids, factor)
    return PartitionMetadata(KafkaCode.NONE, index, node_id, -1, replicas, replicas)


def _without_error(one: PartitionMetadata) -> wire.DescribedPartition:
    """Convert a partition for DescribeTopicPartitions, in which a missing leader is no error."""
    return wire.DescribedPartition(
        KafkaCode.NONE, one.index, one.leader, one.leader_epoch, one.replicas, one.in_sync_replicas
    )
