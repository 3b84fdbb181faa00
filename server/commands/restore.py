"""`magnetar restore`, built on `server.tools.restore`."""

import shlex
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from magnetar.cli.operating.option_groups import with_options
from magnetar.cli.operating.progress import Progress
from magnetar.cli.parsing.option_sources import source_of
from magnetar.cli.printing import counted, line, size, when
from magnetar.cli.server_packages import require_libraries
from server.commands.cluster_tools import with_credentials
from server.commands.servers import MetadataUrl
from server.commands.store_options import ARGUMENT_OPTIONS, BackupStore

if TYPE_CHECKING:
    from server.tools.restore import Backup, RestoreCommand

POLL_S: Final = 0.1


class Peers(StrEnum):
    """What becomes of the clusters that the original replicates with."""

    KEEP = "keep"
    DROP = "drop"


@with_options(*ARGUMENT_OPTIONS)
@with_credentials
def restore(
    context: typer.Context,
    store: BackupStore,
    backup_id: Annotated[str, typer.Argument(help="Backup to restore. Default: the newest.")] = "",
    data: Annotated[
        Path | None,
        typer.Option(help="New data folder of a standalone server, instead of --metadata."),
    ] = None,
    metadata: MetadataUrl = "",
    peers: Annotated[
        Peers | None,
        typer.Option(
            allow_from_autoenv=False,
            help="Required if the original has peer clusters: keep them if this restore replaces"
            " it, or drop them for a copy.",
        ),
    ] = None,
    lower_quorums: Annotated[
        bool,
        typer.Option(
            "--lower-quorums", help="Lower the policies that need more bookies than are running."
        ),
    ] = False,
    skip_damaged: Annotated[
        bool,
        typer.Option(
            "--skip-damaged",
            allow_from_autoenv=False,
            help="Check every byte first, and restore each damaged ledger up to its damage.",
        ),
    ] = False,
    suspend_expiry: Annotated[
        bool | None,
        typer.Option(
            "--suspend-expiry/--no-suspend-expiry",
            help="Required if old messages could expire at once: keep them with the cluster's"
            " policy expiry_suspended, or let them expire.",
        ),
    ] = None,
) -> None:
    """Restore a backup into an empty cluster or folder.

    A cluster must be initialized, and its bookies must run, but no broker. Offloaded ledgers go to
    --object-store, or without it to the bookies. If interrupted, run the command again. The exit
    status is 1 if the restore fails, or if the backup lacks ledgers.

    \b
    magnetar restore /mnt/backups --data restored
    magnetar restore s3://backups/prod --metadata zk://zk1/magnetar
    """
    if data and source_of(context, "metadata") == "COMMANDLINE":
        context.fail("Give --data or --metadata, not both.")
    require_libraries()
    import uvloop

    from server.tools.restore import DAMAGE, RestoreCommand

    command = RestoreCommand(context.params)
    if skip_damaged:
        typer.echo("reading the whole backup, to find its damaged ledgers", err=True)
    try:
        summary, manifest = uvloop.run(_run(command))
    except BaseException as error:
        if command.restore is not None and command.restore.has_begun:
            again = "no broker starts until you run this command again, which continues it"
            if isinstance(error, DAMAGE) and not skip_damaged:
                again += "; if the backup is damaged, add --skip-damaged to restore the rest"
            typer.echo(f"the restore is unfinished; {again}", err=True)
        raise
    line(f"Restored backup {summary.backup_id}: the state of {when(summary.moment_ms)}.")
    for note in command.notes:
        line(note)
    option = "".join(f" {shlex.quote(word)}" for word in command.store_options)
    line(
        f"Start the server: magnetar standalone --data {shlex.quote(str(data))}{option}"
        if data
        else f"Start the brokers{option and ' with'}{option}."
    )
    lost = [one for one in manifest.ledgers if one.lost]
    for one in lost:
        part = f", from entry {one.entries} on" if one.segments else ""
        line(f"Not restored: ledger {one.ledger_id} of {one.topic}{part} ({one.lost})")
    if lost:
        lacks = f"the backup lacks {counted(len(lost), 'ledger')}; another one may have them"
        typer.echo(f"magnetar: the restore is finished, but {lacks}", err=True)
        raise typer.Exit(1)


async def _run(command: RestoreCommand) -> Backup:
    import asyncio

    summary, manifest = await command.choose()
    typer.echo(
        f"Backup {summary.backup_id} is the state of {when(summary.moment_ms)}:"
        f" {counted(summary.topics, 'topic')}, {size(summary.size_bytes)}.",
        err=True,
    )
    running, phase = asyncio.create_task(command.run(summary, manifest)), ""
    try:
        with Progress() as progress:
            while not (await asyncio.wait([running], timeout=POLL_S))[0]:
                if (job := command.restore) is not None and job.has_begun:
                    retrying = command.retries.error and f"; retrying: {command.retries.error}"
                    phase = "retrying" if retrying else phase  # a log gets the first error at once
                    progress.show(
                        f"restored {job.restored_ledgers:,} of {summary.ledgers:,} ledgers,"
                        f" {size(job.restored_bytes)} of {size(summary.size_bytes)}{retrying}",
                        phase,
                    )
    finally:
        running.cancel()
        await asyncio.wait([running])
    running.result()
    return summary, manifest
