"""Answers Kafka's tools about replicas. A partition's only replica is its owner."""

from __future__ import annotations

from broker.protocols.kafka.client import Client
from broker.protocols.kafka.errors import ADMINISTRATION, FAILURES, Code, described
from broker.protocols.kafka.messages import maintenance as wire


async def elect_leaders(
    client: Client, request: wire.ElectLeadersRequest
) -> wire.ElectLeadersResponse:
    """Report that no election is needed. As in Kafka, a request without topics lists none."""
    return wire.ElectLeadersResponse(
        topics=[
            wire.ElectedTopic(one.name, [await _elect(client, one.name, x) for x in one.indexes])
            for one in request.topics or ()
        ]
    )


async def _elect(client: Client, topic: str, index: int) -> wire.ElectedPartition:
    try:
        (await client.describe(topic)).partition(index)
    except FAILURES as error:
        return wire.ElectedPartition(index, *described(error, ADMINISTRATION))
    return wire.ElectedPartition(index, Code.ELECTION_NOT_NEEDED)


async def list_reassignments(
    _request: wire.ListPartitionReassignmentsRequest,
) -> wire.ListPartitionReassignmentsResponse:
    """Return no reassignments, because a partition moves without copying records."""
    return wire.ListPartitionReassignmentsResponse()
