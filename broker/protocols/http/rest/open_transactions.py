"""Routes for the open transactions of all protocols. Pulsar has no equivalent."""

from typing import Final

from broker.protocols.http.rest.paging import ScopedQuery
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from broker.service.administration.transactions.local import TransactionFilter
from magnetar.admin.transaction_values import TransactionList

ROUTES: Final = RouteTable()


class TransactionQuery(ScopedQuery):
    """Selects transactions. `transaction` is an exact id or transactional id."""

    transaction: str = ""


@ROUTES.add("GET", "/admin/v2/transactions", ops.RoutedTransactions.list, query=TransactionQuery)
async def _list(call: Call) -> TransactionList:
    """List the open transactions and undecided half messages."""
    query = call.query
    wanted = TransactionFilter(query.tenant, query.namespace, query.transaction)
    return await call.administration.transactions.list(wanted, query.request())


@ROUTES.add(
    "POST",
    "/admin/v2/transactions/{tenant}/{namespace}/{transactionId}/abort",
    ops.RoutedTransactions.abort,
)
async def _abort(call: Call) -> None:
    """Abort an open transaction, or roll back a half message."""
    await call.administration.transactions.abort(call.namespace, call.path["transactionId"])
