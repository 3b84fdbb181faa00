"""Routes for the transactions of Pulsar's clients. They must precede the routes of topics."""

from typing import Final, Literal

from broker.api.transactions import Status
from broker.features.transactions.api import (
    PULSAR_ASSIGNMENT,
    PULSAR_COORDINATORS,
    PULSAR_NAMESPACE,
    TransactionHandle,
)
from broker.protocols.http.rest.models import Lookup, Model, PartitionedTopic
from broker.protocols.http.rest.processes import LookupQuery, lookup_result
from broker.protocols.http.rest.route import Call, RouteTable
from broker.protocols.http.rest.topics import Creation
from broker.service.administration import operations as ops
from magnetar.errors import ResourceNotFound, TransactionNotFound

ROUTES: Final = RouteTable()
_ASSIGNMENT: Final = PULSAR_ASSIGNMENT.replace("://", "/")

State = Literal["OPEN", "COMMITTING", "ABORTING"]
_STATES: Final[dict[Status, State]] = {
    Status.OPEN: "OPEN",
    Status.COMMITTED: "COMMITTING",
    Status.ABORTED: "ABORTING",
}


class TransactionMetadata(Model):
    txn_id: str
    status: State
    open_timestamp: int
    timeout_at: int
    """The timeout in milliseconds."""
    produced_partitions: dict[str, dict[str, str]]
    acked_partitions: dict[str, dict[str, dict[str, str]]]


@ROUTES.add("GET", f"/admin/v2/{_ASSIGNMENT}/partitions", ops.ANY_ROLE, query=Creation)
async def _coordinators(_: Call) -> PartitionedTopic:
    """Get the number of transaction coordinators."""
    return PartitionedTopic(partitions=PULSAR_COORDINATORS)


@ROUTES.add(
    "GET",
    f"/lookup/v2/topic/{_ASSIGNMENT}-partition-{{coordinator}}",
    ops.ANY_ROLE,
    query=LookupQuery,
)
async def _lookup(call: Call) -> Lookup:
    """Look up a broker that takes the requests for a transaction coordinator."""
    return await lookup_result(call, await call.broker.transactions.pulsar_endpoint(call.principal))


@ROUTES.add(
    "GET",
    "/admin/v3/transactions/transactionMetadata/{coordinator}/{transaction}",
    ops.SEEING_STATE,
)
async def _metadata(call: Call) -> TransactionMetadata:
    """Get the state, topics and subscriptions of a transaction that has not ended."""
    handle = TransactionHandle(PULSAR_NAMESPACE, call.path["transaction"])
    try:
        found = await call.broker.transactions.describe(call.principal, handle)
    except TransactionNotFound as error:
        raise ResourceNotFound(str(error)) from None
    acknowledged: dict[str, dict[str, dict[str, str]]] = {}
    for topic, subscription in found.uses:
        if subscription:
            acknowledged.setdefault(topic, {})[subscription] = {}
    return TransactionMetadata(
        txn_id=f"({call.path['coordinator']},{handle.transaction_id})",
        status=_STATES[found.status],
        open_timestamp=found.begun_ms,
        timeout_at=found.timeout_ms,
        produced_partitions={one.topic: {} for one in found.uses if not one.subscription},
        acked_partitions=acknowledged,
    )
