"""`magnetar admin transactions`."""

from typing import Annotated

import typer

from magnetar.cli.admin.arguments import NamespaceOption, Yes, administration, confirm
from magnetar.cli.admin.paging import Limit, Offset, Search, Sort, note_on
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import dump, report_result, table, when

app = typer.Typer(
    help="List and abort the open transactions of all protocols.",
    no_args_is_help=True,
    rich_markup_mode=None,
)


@app.command("list")
@with_json_switch
def list_transactions(
    tenant: Annotated[str, typer.Option(help="Only those that use this tenant.")] = "",
    namespace: NamespaceOption = "",
    search: Search = "",
    sort: Sort = "-age",
    offset: Offset = 0,
    limit: Limit = 100,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List open transactions and undecided half messages, oldest first.

    Sort by id, transactional_id, user, age, timeout or state.
    """
    from magnetar.admin.pages import PageRequest

    page = PageRequest(search, sort, offset, limit)
    with administration(url) as admin:
        found = admin.transactions.list(tenant=tenant, namespace=namespace, page=page)
    if output.structured:
        dump(output, found)
        return
    rows = [
        {
            "id": one.id,
            "namespace": one.namespace,
            "protocol": one.protocol,
            "transactional_id": one.transactional_id,
            "user": one.user,
            "begun": when(one.begun_ms),
            "timeout": f"{one.timeout_ms / 1000:g} s" if one.timeout_ms else "none",
            "state": one.state,
            "topics": [name.removeprefix(f"persistent://{one.namespace}/") for name in one.topics],
        }
        for one in found.transactions
    ]
    table(rows, "no open transactions")
    note_on(found.page, offset, len(rows))


@app.command()
@with_json_switch
def abort(
    transaction: Annotated[
        str, typer.Argument(metavar="ID", help="Id from `list`, or a transactional id.")
    ],
    namespace: NamespaceOption = "public/default",
    yes: Yes = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Abort an open transaction, or roll back a half message.

    Its messages are discarded, and what it has acknowledged is delivered again. Its producer's
    commit fails. A transaction that is already committed or aborted is refused.

    \b
    magnetar admin transactions abort nightly-job --namespace shop/sales
    """
    with administration(url) as admin:
        # The producer may begin its next transaction while the question is shown.
        found = admin.transactions.list(namespace=namespace, transaction=transaction).transactions
        wanted = found[0].id if len(found) == 1 else transaction
        confirm(yes, f"aborts transaction {wanted}, and discards its messages", transaction)
        admin.transactions.abort(wanted, namespace=namespace)
    report_result(output, f"aborted transaction {wanted}", transaction=wanted)
