"""Checks, stores and reports the replication factor of topics.

Bookies have the copies, so a factor is stored for the whole topic, and no placement is. Any broker
can take a partition over without copying it. All of them therefore count as in sync.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from broker.api.refusal import Refusal
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages.topics import Growth, NewTopic
from broker.service.administration.operations import AdministrationApi
from tenants.kafka_replicas import replication_factor
from tenants.policies import MAX_COPIES, PolicyValue, TopicPolicies

UNSPECIFIED: Final = -1


def replicas_of(first: int, node_ids: Sequence[int], factor: int) -> list[int]:
    """Return `factor` node ids, beginning with `first`, which must be one of `node_ids`.

    With too few nodes, the ids repeat, because tools would wait for a node that does not exist.
    """
    start = node_ids.index(first)
    return [node_ids[(start + step) % len(node_ids)] for step in range(factor)]


def asked_factor(topic: NewTopic) -> int:
    """Return the factor of a new topic, or 0 for the default. Raises Refusal."""
    if not topic.replicas:
        if topic.replication_factor < 1 and topic.replication_factor != UNSPECIFIED:
            raise Refusal(
                KafkaCode.INVALID_REPLICATION_FACTOR,
                f"invalid replication factor {topic.replication_factor}; use a positive one, or -1",
            )
        return min(max(topic.replication_factor, 0), MAX_COPIES)
    if (topic.partitions, topic.replication_factor) != (UNSPECIFIED, UNSPECIFIED):
        raise Refusal(
            KafkaCode.INVALID_REQUEST,
            "the topic has an assignment; set its partitions and its replication factor to -1",
        )
    if sorted(one.index for one in topic.replicas) != [*range(len(topic.replicas))]:
        raise Refusal(
            KafkaCode.INVALID_REPLICA_ASSIGNMENT,
            "the assignment skips or repeats a partition; number the partitions from 0",
        )
    return common_factor(one.brokers for one in topic.replicas)


def common_factor(assignments: Iterable[Sequence[int]]) -> int:
    """Return the number of replicas of each partition. Raises Refusal unless they agree."""
    sizes = sorted({*map(len, assignments)})
    if len(sizes) != 1 or not sizes[0]:
        raise Refusal(
            KafkaCode.INVALID_REPLICA_ASSIGNMENT,
            f"the partitions are assigned {' and '.join(map(str, sizes[:5]))} replicas; give all"
            " partitions of a topic the same number, and at least one",
        )
    return min(sizes[0], MAX_COPIES)


def check_growth(growth: Growth, current: int, policies: TopicPolicies) -> None:
    """Raise Refusal unless an assignment gives each new partition the topic's factor."""
    if growth.replicas is None:
        return
    added, factor = growth.partitions - current, replication_factor(policies)
    if len(growth.replicas) != added or common_factor(x.brokers for x in growth.replicas) != factor:
        raise Refusal(
            KafkaCode.INVALID_REPLICA_ASSIGNMENT,
            f"the assignment does not fit; assign {factor} replicas to each of {added} partitions",
        )


async def changes_for_factor(
    api: AdministrationApi, factor: int, policies: TopicPolicies
) -> dict[str, PolicyValue]:
    """Return the policies that give a topic this factor. They lower no quorum.

    The write quorum rises as far as the cluster has writable bookies.
    """
    if not factor:
        return {}
    changes: dict[str, PolicyValue] = {"kafka_replication_factor": factor}
    if factor > policies.write_quorum:
        copies = min(factor, sum(one.state == "writable" for one in await api.members.bookies()))
        if copies > policies.write_quorum:
            changes |= {
                "write_quorum": copies,
                "ensemble_size": max(copies, policies.ensemble_size),
            }
    return changes
