"""`magnetar backup restore-topic`, which has a broker restore one topic."""

import time
from typing import TYPE_CHECKING, Annotated, Final

import typer

from magnetar.cli.connected import connected
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.operating.progress import Progress
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import counted, dump, line, size, when
from magnetar.errors import MagnetarError, ResourceNotFound

if TYPE_CHECKING:
    from magnetar.admin.backup_values import TopicRestore
    from magnetar.admin.sync import Admin

POLL_S: Final = 0.2


@with_json_switch
def restore_topic(
    topic: Annotated[str, typer.Argument(help="Name of the topic in the backup.")],
    backup_id: Annotated[
        str, typer.Argument(help="Backup to read. Default: the newest that has the topic.")
    ] = "",
    new_topic: Annotated[
        str, typer.Option("--as", metavar="TOPIC", help="Restore it under this name.")
    ] = "",
    suspend_expiry: Annotated[
        bool | None,
        typer.Option(
            "--suspend-expiry/--no-suspend-expiry",
            help="Required if old messages could expire at once: keep them with the topic's policy"
            " expiry_suspended, or let them expire.",
        ),
    ] = None,
    skip_damaged: Annotated[
        bool,
        typer.Option(
            "--skip-damaged",
            allow_from_autoenv=False,
            help="Restore the intact parts of a damaged backup.",
        ),
    ] = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Restore one topic into the running cluster.

    It gets the backup's messages, positions, schemas and policies. No topic may have its name. The
    exit status is 1 if the restore fails, or if it has skipped damaged parts.

    \b
    magnetar backup restore-topic orders
    magnetar backup restore-topic orders --as orders-old --suspend-expiry
    """
    with connected(url) as client:
        begun = client.admin.backups.restore_topic(
            topic,
            backup_id=backup_id or None,
            new_topic=new_topic or None,
            suspend_expiry=suspend_expiry,
            skip_damaged=skip_damaged,
        )
        try:
            result = _followed(client.admin, begun)
        except KeyboardInterrupt, MagnetarError:
            typer.echo("the restore may go on; see `magnetar backup restore-status`", err=True)
            raise
    _report(result, output)


@with_json_switch
def restore_status(output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """Show the last restore of a topic.

    The exit status is 1 if it has ended with a problem, or if there was none.
    """
    with connected(url) as client:
        result = client.admin.backups.restore_status()
    _report(result, output)


def _followed(admin: Admin, begun: TopicRestore) -> TopicRestore:
    current = begun
    with Progress() as progress:
        while not current.has_ended:
            progress.show(_activity(current), current.state)
            time.sleep(POLL_S)
            found = admin.backups.restore_status()
            if found.started_ms > begun.started_ms:
                raise ResourceNotFound(
                    f"another restore has begun; this one succeeded if {begun.new_topic} exists"
                )
            if found.started_ms == begun.started_ms:
                current = found
    return current


def _activity(restore: TopicRestore) -> str:
    return (
        f"restoring {restore.new_topic} ({size(restore.size_bytes)}):"
        f" copied {counted(restore.copied_ledgers, 'ledger')}"
    )


def _report(restore: TopicRestore, output: Format) -> None:
    if output.structured:
        dump(output, restore)
    elif not restore.has_ended:
        line(_activity(restore))
    elif not restore.error:
        line(
            f"Restored {restore.new_topic} from backup {restore.backup_id}: the state of"
            f" {when(restore.moment_ms)}."
        )
        for text in (*restore.notes, *(f"Not restored: {loss}" for loss in restore.losses)):
            line(text)
    if restore.has_ended and (restore.error or restore.losses):
        outcome = f"failed: {restore.error}" if restore.error else "has skipped damaged parts"
        typer.echo(f"magnetar: the restore of {restore.new_topic} {outcome}", err=True)
        raise typer.Exit(1)
