"""`magnetar backup`, which has a broker back up the cluster."""

import shlex
import time
from typing import TYPE_CHECKING, Annotated, Final

import typer

from magnetar.cli.connected import connected
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.operating.progress import Progress
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.parsing.option_sources import source_of
from magnetar.cli.printing import counted, dump, record, size, when
from magnetar.errors import (
    ConnectionFailed,
    MagnetarError,
    NotOwner,
    OperationTimeout,
    ResourceNotFound,
)
from server.commands.backup_store import list_backups, verify
from server.commands.restore_topic import restore_status, restore_topic

if TYPE_CHECKING:
    from magnetar.admin.backup_values import BackupRun
    from magnetar.admin.sync import Admin

POLL_S: Final = 0.5
RECONNECT_S: Final = 300.0
"""For how long the command waits for a broker, once the backup runs."""
INTERRUPTED: Final = 130
_TARGET: Final = "--data NEW_FOLDER  # or --metadata URL"
_BUCKET_OPTIONS: Final = "the bucket's keys and endpoint; see `magnetar restore --help`"
_GOES_ON: Final = (
    "`magnetar backup status` shows its progress, and `magnetar backup cancel` ends it"
)

app = typer.Typer()


@app.callback(invoke_without_command=True, subcommand_metavar="[COMMAND]")
@with_json_switch
def backup(
    context: typer.Context,
    full: Annotated[
        bool,
        typer.Option("--full", help="Copy everything, not only what earlier backups lack."),
    ] = False,
    keep: Annotated[
        int | None,
        typer.Option(
            min=1,
            metavar="N",
            help="After a success, delete all but the N newest backups. Default: keep all.",
        ),
    ] = None,
    no_wait: Annotated[
        bool, typer.Option("--no-wait", help="Return when the backup has begun.")
    ] = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Back up the running cluster, with its messages.

    A broker writes the backup to its --backup-store or --object-store. The exit status is 1 if the
    backup fails, lacks ledgers, or cannot delete older backups.

    \b
    magnetar backup --keep 7
    """
    if context.invoked_subcommand:
        for name in context.params:
            if source_of(context, name) == "COMMANDLINE":
                context.fail(f"Write the options after {context.invoked_subcommand!r}.")
        return
    with connected(url) as client:
        run = client.admin.backups.start(full=full, keep=keep or 0)
        if not no_wait:
            run = _followed(client.admin, run)
    dump(output, run) if output.structured else _print(run)
    if run.has_ended:
        _exit_unless_flawless(run)


@app.command()
@with_json_switch
def status(output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """Show the progress or the result of the last backup.

    The exit status is 1 if that backup has ended with a problem, or if there was none.
    """
    with connected(url) as client:
        found = client.admin.backups.status()
    if output.structured:
        dump(output, found)
    if (latest := found.latest) is None:
        typer.echo("this cluster has made no backup; `magnetar backup` makes one", err=True)
        raise typer.Exit(1)
    if not output.structured:
        _print(latest)
        if found.complete is not None and found.complete.backup_id != latest.backup_id:
            typer.echo("\nThe last complete backup:")
            _print(found.complete)
    if latest.has_ended:
        _exit_unless_flawless(latest)


@app.command()
@with_json_switch
def cancel(output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """Stop the running backup, so that deletions continue.

    The next backup reuses what this one has copied.
    """
    with connected(url) as client:
        run = _followed(client.admin, client.admin.backups.cancel(), "is being cancelled")
    dump(output, run) if output.structured else _print(run)


app.command("list")(list_backups)
app.command()(verify)
app.command()(restore_topic)
app.command()(restore_status)


def _followed(admin: Admin, run: BackupRun, fate: str = "goes on") -> BackupRun:
    """Show the progress until the backup has ended, and return its result."""
    try:
        with Progress() as progress:
            reached_s = time.monotonic()
            while not run.has_ended:
                progress.show(f"backup {run.backup_id}: {_activity(run)}", run.state)
                time.sleep(POLL_S)
                try:
                    run, reached_s = _current(admin, run), time.monotonic()
                except ConnectionFailed, NotOwner, OperationTimeout:
                    if time.monotonic() - reached_s >= RECONNECT_S:
                        raise
    except KeyboardInterrupt:
        typer.echo(f"backup {run.backup_id} {fate}; {_GOES_ON}", err=True)
        raise typer.Exit(INTERRUPTED) from None
    except MagnetarError:
        typer.echo(f"the result of backup {run.backup_id} is unknown; {_GOES_ON}", err=True)
        raise
    return run


def _current(admin: Admin, run: BackupRun) -> BackupRun:
    """Return the backup's progress. Another broker can still have an older record."""
    for _ in range(10):
        found = admin.backups.status()
        for one in (found.latest, found.complete):
            if one is not None and one.backup_id == run.backup_id:
                return one
        time.sleep(POLL_S)
    raise ResourceNotFound(
        f"another backup has begun since {run.backup_id}; `magnetar backup list` shows those that"
        " are complete"
    )


def _activity(run: BackupRun) -> str:
    doing = run.state.replace("_", " ")
    if run.state == "copying":
        doing = (
            f"copied {run.copied_ledgers:,} of {run.ledgers:,} ledgers, uploaded"
            f" {size(run.uploaded_bytes)}"
        )
    return f"{doing}; retrying: {run.error}" if run.error else doing


def _print(run: BackupRun) -> None:
    values = {
        "backup": run.backup_id,
        "state": run.state if run.has_ended else _activity(run),
        "broker": run.broker_id,
        "store": run.location,
        "started": when(run.started_ms),
        "ended": when(run.ended_ms),
    }
    if run.state == "complete":
        values |= {
            "moment": when(run.moment_ms),
            "pause": f"{run.paused_ms:,} ms",
            "contents": f"{counted(run.topics, 'topic')}, {counted(run.ledgers, 'ledger')}",
            "size": size(run.size_bytes),
            "uploaded": size(run.uploaded_bytes),
            "deleted": f"{run.deleted_backups:,} older" if run.deleted_backups else "",
            "restore": f"magnetar restore {shlex.quote(run.location)} {run.backup_id} {_TARGET}",
            "restore needs": _BUCKET_OPTIONS if run.location.startswith("s3:") else "",
        }
    record(values)


def _exit_unless_flawless(run: BackupRun) -> None:
    if run.state != "complete" or run.error:
        outcome = {"complete": "is complete, but", "cancelled": "was cancelled"}
        text = f"{outcome.get(run.state, 'failed:')} {run.error}".strip()
        typer.echo(f"magnetar: backup {run.backup_id} {text}", err=True)
        raise typer.Exit(1)
