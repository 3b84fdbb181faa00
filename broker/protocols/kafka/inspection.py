"""Describes the producers and the sizes of partitions, and lists what has configs."""

from itertools import groupby
from typing import Final

from broker.protocols.kafka.client import DESCRIBE_TIMEOUT_S, KafkaClient, concurrently
from broker.protocols.kafka.cluster import nodes_of
from broker.protocols.kafka.errors import ACLS, FAILURES, READING, KafkaCode, code_of, described
from broker.protocols.kafka.messages import inspection as wire
from broker.protocols.kafka.produce import NAME_PREFIX
from broker.protocols.kafka.rights import topics_of_cluster
from magnetar.errors import NotOwner, TopicNotFound
from tenants.acl_index import DESCRIBE, DESCRIBE_CONFIGS

LOG_DIR: Final = "/magnetar"
TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP = _KINDS = (2, 4, 8, 16, 32)


class Inspection:
    """Handles DescribeProducers, DescribeLogDirs and ListConfigResources."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client

    async def describe_producers(
        self, request: wire.DescribeProducersRequest
    ) -> wire.DescribeProducersResponse:
        """Return the idempotent and transactional producers that each partition knows."""
        keys = [(one.name, index) for one in request.topics for index in one.indexes]
        found = await concurrently(keys, self._producers, DESCRIBE_TIMEOUT_S)

        def result(topic: str, index: int) -> wire.PartitionProducers:
            if isinstance(one := found[topic, index], Exception):
                return wire.PartitionProducers(index, *described(one, READING))
            return wire.PartitionProducers(index, producers=one)

        return wire.DescribeProducersResponse(
            topics=[
                wire.TopicProducers(one.name, [result(one.name, index) for index in one.indexes])
                for one in request.topics
            ]
        )

    async def _producers(self, key: tuple[str, int]) -> list[wire.ActiveProducer]:
        client = self._client
        found = await client.requests.producers(
            client.principal, client.name_of(key[0]), key[1], NAME_PREFIX
        )
        return [
            wire.ActiveProducer(
                x.producer_id, x.epoch, x.last_sequence, x.last_time_ms, -1, x.transaction_start
            )
            for x in found
        ]

    async def describe_log_dirs(
        self, request: wire.DescribeLogDirsRequest
    ) -> wire.DescribeLogDirsResponse:
        """Return the size of one copy of each partition that this broker leads."""
        client = self._client
        wanted = None if request.topics is None else {x.name: {*x.indexes} for x in request.topics}
        try:
            names = await topics_of_cluster(client, DESCRIBE, wanted)
        except FAILURES as error:
            return wire.DescribeLogDirsResponse(error=code_of(error, ACLS))
        topics = await concurrently(names, client.describe_authorized, DESCRIBE_TIMEOUT_S)
        partitions = [
            (topic, index)
            for name, topic in topics.items()
            if not isinstance(topic, Exception)
            for index in topic.indexes
            if wanted is None or index in wanted[name.local]
        ]
        sizes = await concurrently(
            partitions, lambda key: client.requests.size_bytes(*key), DESCRIBE_TIMEOUT_S
        )
        rows = [
            (topic.name.local, wire.PartitionSize(index, size_bytes))
            for (topic, index), size_bytes in sizes.items()
            if isinstance(size_bytes, int)
        ]
        is_incomplete = any(
            isinstance(one, Exception) and not isinstance(one, NotOwner | TopicNotFound)
            for one in (*topics.values(), *sizes.values())
        )
        listed = [
            wire.TopicSizes(name, [size for _, size in own])
            for name, own in groupby(rows, lambda row: row[0])
        ]
        code = KafkaCode.KAFKA_STORAGE_ERROR if is_incomplete else KafkaCode.NONE
        return wire.DescribeLogDirsResponse(directories=[wire.LogDir(code, LOG_DIR, listed)])

    async def list_config_resources(
        self, request: wire.ListConfigResourcesRequest
    ) -> wire.ListConfigResourcesResponse:
        """Return the topics, brokers and groups. Version 0 asks for metrics, which have none."""
        client = self._client
        kinds = {*(request.kinds or _KINDS)} if client.header.version else {CLIENT_METRICS}
        try:
            names = await topics_of_cluster(client, DESCRIBE_CONFIGS)
            groups = await client.broker.shares.with_configs(client.namespace)
        except FAILURES as error:
            return wire.ListConfigResourcesResponse(error=code_of(error, ACLS))
        if not kinds <= {*_KINDS}:
            return wire.ListConfigResourcesResponse(error=KafkaCode.UNSUPPORTED_VERSION)
        nodes = nodes_of(client.broker.directory.all(), client.listener).values()
        found = [wire.ConfigResource(one.local, TOPIC) for one in names]
        found += [wire.ConfigResource(str(one.node_id), BROKER) for one in nodes]
        found += [wire.ConfigResource(one, GROUP) for one in groups]
        return wire.ListConfigResourcesResponse(resources=[x for x in found if x.kind in kinds])
