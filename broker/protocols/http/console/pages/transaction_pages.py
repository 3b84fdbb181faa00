"""The open transactions of all protocols, and aborting one."""

from typing import Final

from broker.access.rules import Resource
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    NAMESPACE,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.service.administration import operations as ops
from broker.service.administration.paging import Rows
from broker.service.administration.transactions.local import COLUMNS, TransactionFilter
from broker.service.doctor.findings import counted
from magnetar.admin.pages import PageRequest
from magnetar.admin.transaction_values import OpenTransaction


async def _transactions(call: PageCall) -> Values:
    wanted = TransactionFilter(call.text("tenant"), call.text("namespace"))

    async def fetch(page: PageRequest) -> Rows[OpenTransaction]:
        found = await call.administration.transactions.list(wanted, page)
        return Rows(found.transactions, found.page)

    listing = await Listing.fetched("transactions", fetch, call.query, COLUMNS, "-age")
    abortable = {
        namespace
        for namespace in {one.namespace for one in listing.rows}
        if await call.may(ops.RoutedTransactions.abort, Resource.named(namespace=namespace))
    }
    scope = wanted.namespace or wanted.tenant
    return {"transactions": listing, "abortable": abortable, "scope": scope}


async def _ask_to_abort(call: PageCall) -> Question:
    wanted = TransactionFilter(namespace=call.namespace, transaction=call.text("id"))
    found = (await call.administration.transactions.list(wanted, PageRequest())).transactions
    one = found[0] if found else OpenTransaction(wanted.transaction, call.namespace, "", "")
    if one.protocol == "rocketmq":
        return Question(
            f"Roll back the half message {one.transactional_id}?",
            "1 message will never be delivered, even if its producer commits it later.",
            "Roll back",
        )
    where = f" in {counted(one.topic_count, 'topic')}" if one.topic_count else ""
    fenced = ", and the producer is fenced" if one.protocol == "kafka" else ""
    return Question(
        f"Abort the transaction {one.transactional_id or one.id}?",
        f"Its messages{where} are discarded, and what it has consumed is delivered again. Its"
        f" producer's commit fails{fenced}. This cannot be undone.",
        "Abort transaction",
    )


async def _abort(call: PageCall) -> Done:
    await call.administration.transactions.abort(call.namespace, call.text("id"))
    return Done(url("transactions"), f"Aborted the transaction {call.text('id')}.")


PAGES: Final = (ConsolePage("transactions", ops.RoutedTransactions.list, _transactions),)
ACTIONS: Final = (
    Action("abort-transaction", ops.RoutedTransactions.abort, _abort, NAMESPACE, _ask_to_abort),
)
