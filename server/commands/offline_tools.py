"""`magnetar bookie scan` and the tools of `magnetar metadata`, for stopped servers."""

from pathlib import Path
from typing import Annotated

import typer

from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.printing import counted, dump, plain, size, table
from magnetar.cli.server_packages import require_libraries
from server.commands.cluster_tools import with_credentials
from server.commands.servers import MetadataUrl, cluster_commands

StoppedFolder = Annotated[
    Path | None,
    typer.Option(
        help="Data folder of a stopped standalone or metadata server, instead of --metadata."
    ),
]


@with_json_switch
def scan(
    data: Annotated[Path, typer.Option(help="Data folder of a bookie or a standalone server.")],
    ledgers: Annotated[bool, typer.Option("--ledgers", help="List the ledgers too.")] = False,
    output: OutputFormat = Format.TABLE,
) -> None:
    """Check a stopped bookie's log files. The exit status is 1 if one is damaged."""
    require_libraries()
    import asyncio

    from server.tools.log_scan import scan_folder

    report = asyncio.run(scan_folder(data))
    if output.structured:
        dump(output, report)
    else:
        for rows in filter(None, (ledgers and report.ledgers, report.damaged)):
            table(plain(rows), "")
        for flaw in report.torn:
            typer.echo(f"{flaw.file} has an unfinished write at {flaw.offset}, as after a crash")
        typer.echo(
            f"{counted(report.files, 'file')}, {size(report.size_bytes)},"
            f" {counted(len(report.ledgers), 'ledger')},"
            f" {counted(len(report.damaged), 'damaged place')}"
        )
    raise typer.Exit(1 if report.damaged else 0)


@with_credentials
def export(
    context: typer.Context,
    file: Annotated[
        Path, typer.Argument(help="File to create. It will contain the cluster's secret keys.")
    ],
    data: StoppedFolder = None,
    metadata: MetadataUrl = "",
) -> None:
    """Save a stopped cluster's metadata to a file."""
    require_libraries()
    import asyncio

    from server.tools.export_file import Nodes, write_export
    from server.tools.metadata_transfer import export_nodes, session

    async def run() -> Nodes:
        async with session(context.params) as store:
            return await export_nodes(store)

    write_export(file, nodes := asyncio.run(run()))
    typer.echo(f"exported {counted(len(nodes), 'node')} to {file}")


@with_credentials
def import_(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(help="File written by `magnetar metadata export`.")],
    metadata: MetadataUrl,
    copies: Annotated[
        int,
        typer.Option(
            min=1,
            help="Have the bookies replicate existing messages until they have this many copies.",
        ),
    ] = 1,
) -> None:
    """Load exported metadata into an empty store. If interrupted, run the command again."""
    require_libraries()
    import asyncio

    from server.tools.export_file import read_export
    from server.tools.metadata_transfer import import_nodes, session, with_copies

    nodes = with_copies(read_export(file), copies)

    async def run() -> None:
        async with session(context.params) as store:
            await import_nodes(store, nodes)

    asyncio.run(run())
    typer.echo(f"imported {counted(len(nodes), 'node')}; start the bookies, then the brokers")


@with_credentials
def mark_restored(
    context: typer.Context, data: StoppedFolder = None, metadata: MetadataUrl = ""
) -> None:
    """Record that all disks were restored from snapshots.

    Topics then continue at higher offsets, so that no offset is used again.
    """
    require_libraries()
    import asyncio

    from magnetar.runtime.clock import SystemClock
    from server.tools import metadata_transfer

    async def run() -> None:
        async with metadata_transfer.session(context.params) as store:
            await metadata_transfer.mark_restored(store, SystemClock())

    asyncio.run(run())
    typer.echo("recorded the restore; the topics will continue at higher offsets")


@with_credentials
def suspend_expiry(
    context: typer.Context, data: StoppedFolder = None, metadata: MetadataUrl = ""
) -> None:
    """Suspend expiry before restored brokers start.

    It sets the cluster's policy expiry_suspended, so that old messages stay.
    """
    require_libraries()
    import asyncio

    from server.tools import metadata_transfer

    async def run() -> None:
        async with metadata_transfer.session(context.params) as store:
            await metadata_transfer.suspend_expiry(store)

    asyncio.run(run())
    typer.echo("suspended; to resume: magnetar admin policies set expiry_suspended= --cluster")


def add_offline_tools(app: typer.Typer) -> None:
    """Register the tools of `cluster`, `bookie scan` and the tools that begin with `metadata`.

    The latter are each registered as one command with a space in its name. Real subcommands are
    not possible, because `bookie` and `metadata` are already commands that run servers.
    """
    cluster_commands.command()(mark_restored)
    cluster_commands.command()(suspend_expiry)
    tools = {
        "bookie scan": scan,
        "metadata export": export,
        "metadata import": import_,
    }
    for name, tool in tools.items():
        prefix = f"MAGNETAR_{name.upper().replace(' ', '_')}"
        app.command(name, context_settings={"auto_envvar_prefix": prefix})(tool)
