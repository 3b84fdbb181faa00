"""Describes brokers, topics and their leaders, and finds coordinators. It loads no topic."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import Final

from broker.api.internal_topics import OFFSETS_TOPIC
from broker.api.refusal import Refusal
from broker.api.requests import TopicDescription
from broker.protocols.kafka import errors
from broker.protocols.kafka.client import DESCRIBE_TIMEOUT_S, Client, concurrently
from broker.protocols.kafka.errors import FAILURES, Code, code_of, described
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
from broker.protocols.kafka.topics import create_on_first_use
from magnetar.errors import ConnectionFailed, ResourceExists, TopicNotFound
from metadata.brokers import KAFKA, BrokerRegistration, listener_key

NODE_IDS: Final = 1_000_000
GROUP_KEY, TRANSACTION_KEY = 0, 1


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
    """Handles Metadata and FindCoordinator."""

    def __init__(self, client: Client) -> None:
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
                results += [
                    TopicMetadata(Code.UNKNOWN_TOPIC_ID, "", x) for x in ids if x not in known
                ]
        partitions = [(topic, index) for topic in found for index in topic.indexes]
        leaders = await concurrently(
            partitions, lambda key: client.requests.leader_of(*key), DESCRIBE_TIMEOUT_S
        )
        brokers = client.broker.directory.all()
        nodes = nodes_of(brokers, client.listener)
        internal = await client.broker.internal_topics.among(one.name.full for one in found)
        for topic in found:
            described_partitions = [
                _partition(index, leaders[topic, index], nodes) for index in topic.indexes
            ]
            name, topic_id = topic.name.local, client.topic_id(topic)
            results.append(
                TopicMetadata(0, name, topic_id, topic.name.full in internal, described_partitions)
            )
        staying = (one.broker_id for one in sorted(brokers, key=lambda one: one.draining))
        controller = next((nodes[one].node_id for one in staying if one in nodes), -1)
        return MetadataResponse(
            0, [*nodes.values()], client.context.cluster_id, controller, results
        )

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
            0, one.error, one.message, one.node_id, one.host, one.port, found
        )

    async def _coordinator(self, key: str, key_type: int) -> FoundCoordinator:
        client = self._client
        is_group = key_type == GROUP_KEY
        requests = client.requests if is_group else client.broker.transactions
        try:
            if key_type not in (GROUP_KEY, TRANSACTION_KEY):
                raise Refusal(
                    Code.INVALID_REQUEST,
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


def _partition(
    index: int, leader: BrokerRegistration | Exception | None, nodes: dict[str, Node]
) -> PartitionMetadata:
    """Describe a partition. It has no leader epoch, because a confirmed entry is never removed."""
    if not isinstance(leader, BrokerRegistration) or leader.broker_id not in nodes:
        return PartitionMetadata(Code.LEADER_NOT_AVAILABLE, index)
    node_id = nodes[leader.broker_id].node_id
    return PartitionMetadata(Code.NONE, index, node_id, -1, (node_id,), (node_id,))
