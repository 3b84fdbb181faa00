"""Kafka's requests that describe groups, producers and logs, and that change configs."""

from broker.protocols.kafka.messages import groups, inspection, maintenance, topics

DAY_MS = 24 * 3_600_000


async def listed(raw) -> dict[str, str]:
    return {one.group: one.state for one in (await raw.call(groups.ListGroupsRequest())).groups}


async def producers(raw, topic: str = "t", index: int = 0) -> inspection.PartitionProducers:
    request = inspection.DescribeProducersRequest([maintenance.TopicPartitions(topic, [index])])
    return (await raw.call(request)).topics[0].partitions[0]


async def sizes(raw, *wanted: maintenance.TopicPartitions) -> dict[tuple[str, int], int]:
    response = await raw.call(inspection.DescribeLogDirsRequest(wanted or None))
    [found] = response.directories
    assert not found.error
    return {(x.name, one.index): one.size_bytes for x in found.topics for one in x.partitions}


async def configs_of(raw, topic: str = "t") -> dict[str, tuple[str, int]]:
    response = await raw.call(topics.DescribeConfigsRequest([topics.WantedConfigs(2, topic)]))
    return {one.name: (one.value, one.source) for one in response.resources[0].configs}


async def alter(raw, name: str, value: str | None, operation: int = 0) -> int:
    changes = topics.ConfigChanges(2, "t", [topics.ConfigChange(name, operation, value)])
    return (await raw.call(topics.IncrementalAlterConfigsRequest([changes]))).resources[0].error
