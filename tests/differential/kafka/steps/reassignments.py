"""Reassigns the replicas of partitions."""

from broker.protocols.kafka.messages import cluster, maintenance
from tests.differential.kafka.steps.registry import action

ASSIGNMENTS = (
    ["own"],
    ["own"],
    None,
    [],
    ["other"],
    ["own", "other"],
    ["own", "own"],
    ["negative"],
)
"""None cancels a reassignment."""


@action(
    lambda chance: {
        "topic": chance.usually(chance.topic(), "a b"),
        "partition": chance.partition(),
        "brokers": chance.choice(ASSIGNMENTS),
        "may_change_factor": (may_change := chance.rarely(0.7)),
        "version": chance.version(maintenance.AlterPartitionReassignmentsRequest, not may_change),
    },
    0.5,
)
async def reassign(session, topic, brokers, partition=0, may_change_factor=True, version=None):
    own = (await session.ask(cluster.MetadataRequest([]))).brokers[0].node_id
    ids = {"own": own, "other": own + 1, "negative": -1}

    def request(replicas, may_change):
        wanted = [maintenance.NewAssignment(partition, replicas)]
        topics = [maintenance.NewAssignments(session.name(topic), wanted)]
        return maintenance.AlterPartitionReassignmentsRequest(30_000, may_change, topics)

    replicas = brokers and [ids[one] for one in brokers]
    seen = session.seen(await session.change(request(replicas, may_change_factor), version))
    if brokers == ["own", "own"]:  # only Magnetar accepts this, and later steps must not differ
        await session.ask(request([own], True))
    return seen
