"""Topics have the replication factor that was asked for, and it lowers no quorum."""

import pytest

from broker.cluster.maintenance import log_policy
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import cluster, maintenance, topics
from broker.service.administration.operations import Members
from magnetar.admin.values import BookieInfo
from magnetar.topic import TopicName
from tenants.policies import TopicPolicies
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.broker.protocols.kafka.raw import connected
from tests.sim.kafka.wire import batch
from tests.support.waiting import eventually

INVALID = KafkaCode.INVALID_REPLICA_ASSIGNMENT


async def create(raw, factor=-1, assigned=(), min_in_sync=1) -> topics.CreatedTopic:
    new = topics.NewTopic("r", -1 if assigned else 2, factor)
    new.replicas = [topics.Replicas(*one) for one in assigned]
    new.configs = [topics.Config("min.insync.replicas", str(min_in_sync))]
    return (await raw.call(topics.CreateTopicsRequest([new]))).topics[0]


async def factor_of(raw, topic: str = "r") -> int:
    """Return the factor, having checked that each partition is healthy and on existing nodes."""
    found = await raw.call(cluster.MetadataRequest([cluster.WantedTopic(name=topic)], False))
    nodes, partitions = {one.node_id for one in found.brokers}, found.topics[0].partitions
    for one in partitions:
        assert one.replicas == one.in_sync_replicas and one.replicas[0] == one.leader
        assert len({*one.replicas} & nodes) == min(len(one.replicas), len(nodes))
        assert {*one.replicas} <= nodes
    [factor] = {len(one.replicas) for one in partitions}
    return factor


async def reassign(raw, *assigned, topic: str = "r", may_change: bool = True) -> list[int]:
    partitions = [maintenance.NewAssignment(*one) for one in enumerate(assigned)]
    wanted = [maintenance.NewAssignments(topic, partitions)]
    response = await raw.call(maintenance.AlterPartitionReassignmentsRequest(0, may_change, wanted))
    return [one.error for one in response.topics[0].partitions]


@pytest.mark.parametrize(
    ("asked", "reported"),
    [
        ({"factor": 3, "min_in_sync": 2}, 3),
        ({"factor": 1, "min_in_sync": 2}, 1),
        ({"factor": 32_767}, 32),
        ({"assigned": [(1, [1, 2]), (0, [2, 3])]}, 2),
        ({}, 1),
    ],
)
async def test_a_standalone_reports_the_factor_and_stores_records(raw, asked, reported):
    assert (await create(raw, **asked)).replication_factor == reported

    assert await factor_of(raw) == reported
    assert not (await raw.produce("r", batch(b"a"))).error


async def test_a_topic_without_a_stored_factor_is_not_below_its_minimum(raw, sdk):
    await sdk.admin.policies.set({"kafka_configs": '{"min.insync.replicas":"2"}'}, topic="t")

    assert await factor_of(raw, "t") == 2


@pytest.mark.parametrize(
    ("asked", "code"),
    [
        ({"factor": 0}, KafkaCode.INVALID_REPLICATION_FACTOR),
        ({"factor": 1, "assigned": [(0, [1])]}, KafkaCode.INVALID_REQUEST),
        ({"assigned": [(0, [1]), (1, [1, 2])]}, INVALID),
        ({"assigned": [(0, [1]), (2, [1])]}, INVALID),
        ({"assigned": [(0, [])]}, INVALID),
    ],
)
async def test_an_invalid_factor_creates_nothing(raw, asked, code):
    assert (await create(raw, **asked)).error == code
    assert (await raw.metadata("r")).error == KafkaCode.UNKNOWN_TOPIC_OR_PARTITION


async def test_the_factor_outlasts_growth_but_not_the_topic(raw):
    async def grow(*assigned) -> int:
        growth = topics.Growth("r", 3, [*map(topics.NewReplicas, assigned)])
        return (await raw.call(topics.CreatePartitionsRequest([growth]))).topics[0].error

    await create(raw, 2)
    assert (await create(raw, 3)).error == KafkaCode.TOPIC_ALREADY_EXISTS

    assert [await grow([1]), await grow([1, 2], [1, 2]), await grow([1, 2])] == [
        INVALID,
        INVALID,
        0,
    ]
    assert await factor_of(raw) == 2
    await raw.call(topics.DeleteTopicsRequest([topics.TopicToDelete("r")]))
    await create(raw)
    assert await factor_of(raw) == 1


async def test_a_reassignment_changes_the_factor_and_moves_nothing(made, node, raw):
    async with made.broker("b2", **KAFKA) as other, connected(other.kafka_address) as second:
        await eventually(lambda: len(node.broker.directory.all()) == 2)
        await create(raw, 2)
        leader, follower = (await raw.metadata("r")).partitions[0].replicas

        for refused in ([], [leader, 1], [leader, leader], [follower, leader]):
            assert await reassign(raw, refused) == [INVALID]
        assert await reassign(raw, [leader], [leader, follower, leader]) == [INVALID] * 2
        assert await reassign(raw, [leader], may_change=False) == [
            KafkaCode.INVALID_REPLICATION_FACTOR
        ]
        assert await reassign(raw, None, None, [leader]) == [
            *[KafkaCode.NO_REASSIGNMENT_IN_PROGRESS] * 2,
            KafkaCode.UNKNOWN_TOPIC_OR_PARTITION,
        ]
        assert await reassign(raw, [leader], topic="u") == [KafkaCode.UNKNOWN_TOPIC_OR_PARTITION]
        assert await factor_of(second) == 2

        for replicas in ([leader, follower], [leader, follower, leader], [follower]):
            assert await reassign(raw, replicas) == [0]
            assert await factor_of(second) == len(replicas)


async def test_a_factor_raises_the_write_quorum_up_to_the_bookies_and_does_not_lower_it(
    node, raw, sdk, monkeypatch
):
    async def bookies(_self):
        states = ["writable"] * 4 + ["down"]
        return [BookieInfo(str(n), state, "", "", "") for n, state in enumerate(states)]

    async def quorums() -> tuple[int, int, int]:
        found = await node.broker.resolver.resolve(TopicName.parse("r"))
        return found.ensemble_size, found.write_quorum, found.ack_quorum

    monkeypatch.setattr(Members, "bookies", bookies)
    inherited = {"ensemble_size": 3, "write_quorum": 3, "ack_quorum": 2}
    await sdk.admin.policies.set(inherited, namespace="public/default")
    assert (await create(raw)).replication_factor == 3
    [leader] = {*(await raw.metadata("r")).partitions[0].replicas}

    for factor, expected in ((1, (3, 3, 2)), (5, (4, 4, 2)), (2, (4, 4, 2))):
        assert await reassign(raw, [leader] * factor) == [0]
        assert (await factor_of(raw), await quorums()) == (factor, expected)


@pytest.mark.parametrize(
    ("min_in_sync", "factor", "ack_quorum"),
    [("1", 3, 2), ("3", 3, 3), ("3", 0, 3), ("3", 1, 2), ("9", 9, 3), ("many", 3, 2)],
)
def test_the_minimum_in_sync_raises_the_ack_quorum(min_in_sync, factor, ack_quorum):
    configs = f'{{"min.insync.replicas":"{min_in_sync}"}}'

    policies = TopicPolicies(kafka_configs=configs, kafka_replication_factor=factor)

    assert log_policy(policies).quorums.ack_quorum == ack_quorum
