"""`magnetar backup list` and `verify`, which read a store without a cluster."""

import shlex
from typing import TYPE_CHECKING, Annotated, Final

import typer

from magnetar.cli.connected import connected
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.operating.option_groups import with_options
from magnetar.cli.operating.progress import Progress
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.parsing.option_sources import source_of
from magnetar.cli.printing import counted, dump, line, size, table, when
from magnetar.cli.server_packages import require_libraries
from server.commands.store_options import ARGUMENT_OPTIONS, BackupStore, without_secret

if TYPE_CHECKING:
    from ledger.backup.manifest import Summary
    from ledger.backup.verification import Flaw
    from magnetar.admin.backup_values import BackupList

POLL_S: Final = 0.1


@with_options(*ARGUMENT_OPTIONS)
@with_json_switch
def list_backups(
    context: typer.Context,
    store: Annotated[
        str,
        typer.Argument(
            help="Folder or s3://BUCKET/PREFIX to read. Default: ask a broker for its cluster's.",
            show_default=False,
            callback=without_secret,
        ),
    ] = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List the complete backups, oldest first.

    With STORE, it needs no cluster, and lists the backups of all clusters, each in its own series.
    The exit status is 1 if a backup's summary cannot be read.

    \b
    magnetar backup list
    magnetar backup list /mnt/backups
    """
    given = [name for name in context.params if source_of(context, name) == "COMMANDLINE"]
    if store:
        if "url" in given:
            context.fail("Give STORE or --url, not both.")
        found = _stored(context)
    else:
        for name in (one.name for one in ARGUMENT_OPTIONS if one.name in given):
            context.fail(f"--{name.replace('_', '-')} needs STORE.")
        with connected(url) as client:
            found = client.admin.backups.list()
    if output.structured:
        dump(output, found)
    else:
        has_losses = any(one.lost_ledgers for one in found.backups)
        rows = (
            {
                "backup": one.backup_id,
                "moment": when(one.moment_ms),
                "topics": one.topics,
                "size": size(one.size_bytes),
                "uploaded": size(one.uploaded_bytes),
                **({"lost ledgers": one.lost_ledgers} if has_losses else {}),
                "series": one.series,
            }
            for one in found.backups
        )
        whose = "" if store else " of this cluster since it was created or restored"
        table(rows, f"{found.location} has no backup{whose}")
    for problem in found.unreadable:
        typer.echo(f"magnetar: cannot read {problem}", err=True)
    raise typer.Exit(1 if found.unreadable else 0)


def _stored(context: typer.Context) -> BackupList:
    require_libraries()
    import asyncio

    from server.tools.stored_backups import repository_of

    async def run() -> BackupList:
        repository = repository_of(context.params)
        return (await repository.list()).described(repository.objects.location)

    return asyncio.run(run())


@with_options(*ARGUMENT_OPTIONS)
@with_json_switch
def verify(
    context: typer.Context,
    store: BackupStore,
    backup_id: Annotated[str, typer.Argument(help="Backup to check. Default: the newest.")] = "",
    output: OutputFormat = Format.TABLE,
) -> None:
    """Read and check every byte of a backup. It needs no cluster.

    The exit status is 1 if the backup is damaged or lacks ledgers. If the store is writable, the
    command marks damaged objects, so that the next backup copies them again.

    \b
    magnetar backup verify /mnt/backups
    """
    require_libraries()
    import asyncio

    summary, flaws, is_marked = asyncio.run(_verified(context))
    if output.structured:
        names = ("backup_id", "series", "moment_ms", "ledgers", "size_bytes")
        dump(output, {name: getattr(summary, name) for name in names} | {"problems": flaws})
    elif not flaws:
        line(
            f"Backup {summary.backup_id}, the state of {when(summary.moment_ms)}, is intact:"
            f" {counted(summary.ledgers, 'ledger')}, {size(summary.size_bytes)}."
        )
    for one in () if output.structured else flaws:
        line(f"{one.topic}: {one.problem}" if one.topic else one.problem)
    if flaws:
        if all(flaw.is_lost for flaw in flaws):
            remedy = f"an older one may have them; see `magnetar backup list {shlex.quote(store)}`"
        elif is_marked:
            remedy = "run `magnetar backup`, which copies the damaged objects again"
        else:
            remedy = (
                "run `magnetar backup --full`, since this command cannot write to the store to mark"
                " the damaged objects"
            )
        problems = counted(len(flaws), "problem")
        typer.echo(f"magnetar: backup {summary.backup_id} has {problems}; {remedy}", err=True)
        raise typer.Exit(1)


async def _verified(context: typer.Context) -> tuple[Summary, list[Flaw], bool]:
    import asyncio

    from ledger.backup.verification import Verification
    from server.tools.stored_backups import chosen_backup, repository_of

    repository = repository_of(context.params)
    listing, location = await repository.list(), repository.objects.location
    summary = chosen_backup(listing, context.params["backup_id"], location)
    verification = Verification(repository, summary)
    running = asyncio.create_task(verification.run())
    try:
        with Progress() as progress:
            while not (await asyncio.wait([running], timeout=POLL_S))[0]:
                progress.show(
                    f"backup {summary.backup_id}: checked {size(verification.read_bytes)} of"
                    f" {size(summary.size_bytes)}"
                )
    finally:
        running.cancel()
        await asyncio.wait([running])
    return summary, running.result(), await verification.mark_damage()
