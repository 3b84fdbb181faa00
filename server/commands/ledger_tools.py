"""`magnetar ledger`, which reads one ledger directly from the bookies or the object store."""

import json
from typing import TYPE_CHECKING, Annotated

import typer

from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.printing import dump, plain, readable, record, table, when
from magnetar.cli.server_packages import require_libraries
from magnetar.ids import LedgerId
from server.commands.cluster_tools import (
    print_report,
    run_tool,
    with_credentials,
    with_store,
)
from server.commands.servers import MetadataUrl

if TYPE_CHECKING:
    from server.tools.connection import Cluster

Ledger = Annotated[
    int, typer.Argument(min=0, help="Ledger id, which is the first number of a message id.")
]

app = typer.Typer(help="Inspect, verify and read a ledger without a broker.", no_args_is_help=True)


@app.command()
@with_credentials
@with_json_switch
def inspect(
    context: typer.Context,
    ledger: Ledger,
    metadata: MetadataUrl,
    output: OutputFormat = Format.TABLE,
) -> None:
    """Show a ledger's topic, state, length and bookies."""
    require_libraries()
    from server.tools import ledgers

    found = run_tool(context, lambda cluster: ledgers.inspect(cluster, LedgerId(ledger)))
    if output.structured:
        dump(output, found)
        return
    known = {name: value for name, value in plain(found).items() if value is not None}
    fragments, created_ms = known.pop("fragments"), known.pop("created_ms", None)
    record(known if created_ms is None else {**known, "created": when(created_ms)})
    typer.echo()
    table(fragments, "it is only in the object store")


@app.command()
@with_store
@with_json_switch
def verify(
    context: typer.Context,
    ledger: Ledger,
    metadata: MetadataUrl,
    repair: Annotated[
        bool, typer.Option("--repair", help="Replace missing and damaged entries.")
    ] = False,
    output: OutputFormat = Format.TABLE,
) -> None:
    """Read and check every copy of a ledger. The exit status is 1 if a problem remains."""
    require_libraries()
    from server.tools import ledgers
    from server.tools.connection import objects_of

    report = run_tool(
        context,
        lambda cluster: ledgers.verify(
            cluster, LedgerId(ledger), repair=repair, objects=objects_of(cluster, context.params)
        ),
    )
    dump(output, report) if output.structured else print_report(report)
    raise typer.Exit(1 if report.findings else 0)


@app.command()
@with_store
def read(
    context: typer.Context,
    ledger: Ledger,
    metadata: MetadataUrl,
    first: Annotated[int, typer.Option(min=0, help="Id of the first entry to read.")] = 0,
    last: Annotated[
        int | None,
        typer.Option(min=0, help="Id of the last entry to read. Default: the end of the ledger."),
    ] = None,
) -> None:
    """Print each message of a ledger as a line of JSON.

    An entry that holds no messages also gets one line. An open ledger is read up to the last entry
    that its bookies know to be confirmed.
    """
    if last is not None and last < first:
        raise typer.BadParameter(f"--last {last} is before --first {first}")
    require_libraries()
    from server.tools import ledgers
    from server.tools.connection import objects_of

    async def print_entries(cluster: Cluster) -> None:
        objects = objects_of(cluster, context.params)
        async for entry in ledgers.read(cluster, LedgerId(ledger), first, last, objects):
            for line in plain(ledgers.messages_in(entry)) or [
                {"entry_id": entry.entry_id, **readable("body", entry.body)}
            ]:
                typer.echo(json.dumps(line))

    run_tool(context, print_entries)
