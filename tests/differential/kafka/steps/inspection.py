"""Describes the cluster, partitions, producers and log directories, and lists what has configs."""

from broker.protocols.kafka.messages import acls, cluster
from broker.protocols.kafka.messages import inspection as messages
from broker.protocols.kafka.messages.maintenance import TopicPartitions
from tests.differential.kafka.session import USER
from tests.differential.kafka.steps.access import KINDS, OPERATIONS, PATTERNS, PERMISSIONS
from tests.differential.kafka.steps.offsets import Markers
from tests.differential.kafka.steps.records import Producers
from tests.differential.kafka.steps.registry import TOPICS, action

RESOURCES = {"topic": 2, "broker": 4, "logger": 8, "metrics": 16, "group": 32, "odd": 3}


@action(lambda chance: {"operation": chance.choice(("describe", "describe_configs"))}, 0.5)
async def create_cluster_acl(session, operation):
    """Seeds omit `alter`, with which the user could create ACLs only in Kafka."""
    resource = KINDS["cluster"], "kafka-cluster", PATTERNS["literal"]
    entry = f"User:{session.name(USER)}", "*", OPERATIONS[operation], PERMISSIONS["allow"]
    request = acls.CreateAclsRequest([acls.NewAcl(*resource, *entry)])
    return session.seen(await session.change(request))


@action(
    lambda chance: {
        "with_operations": chance.rarely(0.5),
        "endpoint_type": (kind := chance.usually(1, 0, 2, 3)),
        "version": chance.version(cluster.DescribeClusterRequest, kind != 1),
    }
)
async def describe_cluster(session, with_operations=False, endpoint_type=1, version=None):
    request = cluster.DescribeClusterRequest(with_operations, endpoint_type)
    return session.seen(await session.call(request, version))


@action(
    lambda chance: {
        "names": (
            names := chance.usually(
                chance.sample((*TOPICS, "missing"), chance.randint(1, 3)), [], ["t0", "t0"], ["a b"]
            )
        ),
        # A page of all topics would have those of other runs.
        "max_partitions": chance.choice((2_000, 1, 2, 3, 0)) if names else 2_000,
        "cursor": [chance.topic(), chance.choice((0, 1, 7, -1))] if chance.rarely(0.3) else None,
    },
    2,
)
async def describe_partitions(session, names, max_partitions=2_000, cursor=None):
    request = cluster.DescribeTopicPartitionsRequest(
        [cluster.TopicToDescribe(session.name(one)) for one in names],
        max_partitions,
        cursor and cluster.PartitionCursor(session.name(cursor[0]), cursor[1]),
    )
    response = await session.call(request)
    response.topics = [one for one in response.topics if session.is_own(one.name)]
    return session.seen(response)


@action(
    lambda chance: {
        "topic": chance.usually(chance.topic(), "a b"),
        "partition": chance.partition(),
    },
    3,
)
async def describe_producers(session, topic, partition=0):
    wanted = TopicPartitions(session.name(topic), [partition])
    response = await session.call(messages.DescribeProducersRequest([wanted]))
    result, markers = response.topics[0].partitions[0], session.state(Markers)
    labels, producers = {one.id: label for label, one in session.state(Producers).items()}, {}
    for one in (x for x in result.producers if x.producer_id in labels):  # not the replaced ids
        one.transaction_start = markers.counted(topic, partition, one.transaction_start)
        seen = session.seen(one, "producer_id", "last_timestamp_ms")
        producers[labels[one.producer_id]] = seen | {"has_time": one.last_timestamp_ms > 0}
    return session.seen(result, "index", "producers") | {"producers": producers}


@action(
    lambda chance: {
        "partitions": chance.choice((None, [], [[chance.topic(), chance.partition()]])),
        "version": chance.version(messages.DescribeLogDirsRequest),
    }
)
async def describe_log_dirs(session, partitions=None, version=None):
    """Return which partitions are listed. Their sizes depend on the format."""
    wanted = partitions and [TopicPartitions(session.name(x), [index]) for x, index in partitions]
    response = await session.call(messages.DescribeLogDirsRequest(wanted), version)
    seen = session.seen(response, "directories")
    for number, one in enumerate(response.directories):
        one.topics = [topic for topic in one.topics if session.is_own(topic.name)]
        seen[f"directory {number}"] = session.seen(
            one, "path", "size_bytes", "total_bytes", "usable_bytes"
        ) | {"has_capacity": one.total_bytes >= one.usable_bytes >= 0}
    return seen


@action(
    lambda chance: {
        "kinds": chance.sample([*RESOURCES], chance.randint(0, 2)),
        "version": chance.version(messages.ListConfigResourcesRequest),
    }
)
async def list_config_resources(session, kinds=(), version=None):
    request = messages.ListConfigResourcesRequest([RESOURCES[one] for one in kinds])
    response = await session.call(request, version)
    seen = session.seen(response, "resources")
    for label, kind in RESOURCES.items():
        names = [one.name for one in response.resources if one.kind == kind]
        is_node = label in ("broker", "logger")
        seen[label] = len(names) if is_node else session.seen([*filter(session.is_own, names)])
    return seen
