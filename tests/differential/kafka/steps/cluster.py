"""The admin calls about the cluster and about replicas."""

from broker.protocols.kafka.messages import cluster, maintenance, topics
from tests.differential.kafka.steps.registry import action

BROKER = 4


@action(lambda _: {}, 0.5)
async def list_apis(session):
    """Return the keys that are served. Clients choose among the versions."""
    response = await session.call(cluster.ApiVersionsRequest("test", "1"))
    return {str(one.key): True for one in response.apis}


@action(
    lambda chance: {
        "key": chance.choice(("g0", "x0")),
        "key_type": (key_type := chance.randint(0, 1)),
        "version": chance.version(cluster.FindCoordinatorRequest, key_type),
    }
)
async def find_coordinator(session, key, key_type=0, version=None):
    request = cluster.FindCoordinatorRequest(session.name(key), key_type, [session.name(key)])
    return session.seen(await session.call(request, version))


@action(
    lambda chance: {
        "topic": chance.topic(),
        "partition": chance.partition(),
        "kind": (kind := chance.randint(0, 1)),
        "version": chance.version(maintenance.ElectLeadersRequest, kind),
    }
)
async def elect_leader(session, topic, partition=0, kind=0, version=None):
    wanted = [maintenance.TopicPartitions(session.name(topic), [partition])]
    return session.seen(
        await session.call(maintenance.ElectLeadersRequest(kind, wanted, 30_000), version)
    )


@action(lambda chance: {"topic": chance.topic()}, 0.5)
async def list_reassignments(session, topic):
    wanted = [maintenance.TopicPartitions(session.name(topic), [0])]
    response = await session.call(maintenance.ListPartitionReassignmentsRequest(30_000, wanted))
    return session.seen(response, *["topics"] * bool(response.error))


@action(
    lambda chance: {
        "key": chance.choice(
            (
                "auto.create.topics.enable",
                "default.replication.factor",
                "log.cleanup.policy",
                "num.partitions",
            )
        )
    },
    0.5,
)
async def describe_broker(session, key):
    node = (await session.ask(cluster.MetadataRequest([]))).brokers[0].node_id
    request = topics.DescribeConfigsRequest([topics.WantedConfigs(BROKER, str(node), [key])])
    (result,) = (await session.call(request)).resources
    return session.seen(result, "name", "configs") | {
        "values": [one.value for one in result.configs]
    }
