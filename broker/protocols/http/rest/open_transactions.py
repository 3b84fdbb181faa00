"""Routes for the open transactions of all protocols. Pulsar has no equivalent."""

from __future__ import annotations

from dataclasses import asdict
from typing import Final

from broker.access.rules import ABORT_TRANSACTION, LIST_TRANSACTIONS
from broker.protocols.http.rest.models import Model
from broker.protocols.http.rest.paging import PageInfo, ScopedQuery
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration.transactions.local import TransactionFilter

ROUTES: Final = RouteTable()


class TransactionQuery(ScopedQuery):
    """Selects transactions. `transaction` is an exact id or transactional id."""

    transaction: str = ""


class OpenTransaction(Model):
    """A transaction that has not ended in all its topics, or an undecided half message."""

    id: str
    namespace: str
    protocol: str
    state: str
    transactional_id: str
    user: str
    begun_ms: int
    timeout_ms: int
    topics: list[str]
    topic_count: int
    commits_offsets: bool


class TransactionPage(Model):
    """One page of transactions."""

    transactions: list[OpenTransaction]
    page: PageInfo


@ROUTES.add("GET", "/admin/v2/transactions", LIST_TRANSACTIONS, query=TransactionQuery)
async def _list(call: Call) -> TransactionPage:
    """List the open transactions and undecided half messages."""
    query = call.query
    wanted = TransactionFilter(query.tenant, query.namespace, query.transaction)
    found = await call.administration.transactions.list(wanted, query.request())
    return TransactionPage(**asdict(found))


@ROUTES.add(
    "POST", "/admin/v2/transactions/{tenant}/{namespace}/{transactionId}/abort", ABORT_TRANSACTION
)
async def _abort(call: Call) -> None:
    """Abort an open transaction, or roll back a half message."""
    await call.administration.transactions.abort(call.namespace, call.path["transactionId"])
