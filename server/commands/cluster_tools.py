"""`magnetar fsck`, `cluster health`, `targets` and `decommission`, built on `server.tools`."""

from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Annotated

import typer

from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.operating.option_groups import with_options
from magnetar.cli.printing import counted, dump, plain, table
from magnetar.cli.saved_contexts import selected_context
from magnetar.cli.server_packages import require_libraries
from magnetar.ids import BookieId
from server.commands import local_context
from server.commands.servers import METADATA_HELP, cluster_commands
from server.commands.store_options import OBJECT_STORE_OPTIONS
from server.commands.tls_options import CERTIFICATE_OPTIONS, METADATA_CREDENTIALS

if TYPE_CHECKING:
    from server.tools.connection import Cluster
    from server.tools.decommission import Progress
    from server.tools.fsck import Report

with_credentials = with_options(*CERTIFICATE_OPTIONS, METADATA_CREDENTIALS)
with_store = with_options(*CERTIFICATE_OPTIONS, METADATA_CREDENTIALS, *OBJECT_STORE_OPTIONS)


def _given_or_local(context: typer.Context, url: str) -> str:
    if url or context.resilient_parsing:
        return url
    name = selected_context(context)
    if url := name and local_context.metadata_url(name):
        return url
    context.fail(
        "Missing option '--metadata'. Give the brokers' metadata URL, or run this command where"
        " MAGNETAR_METADATA is set. In Compose, write `docker compose exec broker` before it."
    )


ClusterMetadata = Annotated[
    str,
    typer.Option(
        "--metadata",
        envvar="MAGNETAR_METADATA",
        callback=_given_or_local,
        help=f"{METADATA_HELP} Required, unless the context is that of `magnetar local`.",
    ),
]


def run_tool[T](
    context: typer.Context, tool: Callable[[Cluster], Awaitable[T]], *, any_release: bool = False
) -> T:
    import asyncio

    from server.tools.connection import connected

    async def run() -> T:
        async with connected(context.params, any_release=any_release) as cluster:
            return await tool(cluster)

    return asyncio.run(run())


def health(
    context: typer.Context, metadata: ClusterMetadata = "", output: OutputFormat = Format.TABLE
) -> None:
    """Show the cluster's problems and their remedies. The exit status is 1 if there are any."""
    require_libraries()
    from server.tools.health import health

    found = run_tool(context, health, any_release=True)
    if output.structured:
        dump(output, found)
    else:
        verdict = counted(len(found.problems), "problem") if found.problems else "healthy"
        typer.echo(
            f"{verdict}: {counted(found.brokers, 'broker')}, {counted(found.bookies, 'bookie')},"
            f" {counted(found.ledgers, 'ledger')}"
        )
        for lag in found.peers:
            typer.echo(
                f"{lag.peer} lags by {counted(lag.messages, 'message')} ({lag.size_bytes:,} bytes,"
                f" {lag.age_s:,} s) and {counted(lag.acknowledgements, 'acknowledgement')}"
            )
        for one in found.problems:
            typer.echo(f"\n{one.problem}\n  risk: {one.risk}\n  do:   {one.action}")
    raise typer.Exit(1 if found.problems else 0)


def targets(context: typer.Context, metadata: ClusterMetadata = "") -> None:
    """List the running servers for Prometheus, as JSON."""
    require_libraries()
    from server.tools.targets import scrape_targets

    dump(Format.JSON, run_tool(context, scrape_targets, any_release=True))


def fsck(
    context: typer.Context,
    metadata: ClusterMetadata = "",
    repair: Annotated[
        bool,
        typer.Option(
            "--repair",
            help="Replace missing and damaged entries, and delete empty ledgers and unfinished"
            " snapshots that belong to no topic.",
        ),
    ] = False,
    discard_orphans: Annotated[
        bool,
        typer.Option(
            "--discard-orphans",
            allow_from_autoenv=False,
            help="Like --repair, but also delete non-empty ledgers that belong to no topic.",
        ),
    ] = False,
    deep: Annotated[
        bool,
        typer.Option(
            "--deep", help="Read every byte of each offloaded ledger, not only its index."
        ),
    ] = False,
    output: OutputFormat = Format.TABLE,
) -> None:
    """Read and check every copy of every ledger. The exit status is 1 if a problem remains."""
    if deep and not context.params["object_store"]:
        raise typer.BadParameter("--deep needs the brokers' --object-store")
    require_libraries()
    from server.tools.connection import objects_of
    from server.tools.fsck import fsck

    report = run_tool(
        context,
        lambda cluster: fsck(
            cluster,
            repair=repair or discard_orphans,
            discard=discard_orphans,
            objects=objects_of(cluster, context.params),
            deep=deep,
        ),
    )
    dump(output, report) if output.structured else print_report(report)
    raise typer.Exit(1 if report.findings else 0)


def decommission(
    context: typer.Context,
    bookie: Annotated[str, typer.Argument(help="Bookie id, from `magnetar admin bookies list`.")],
    metadata: ClusterMetadata = "",
    cancel: Annotated[
        bool, typer.Option("--cancel", help="Stop decommissioning, and keep the bookie.")
    ] = False,
    output: OutputFormat = Format.TABLE,
) -> None:
    """Move a bookie's data away, then remove the bookie.

    Copying continues if you interrupt this command.
    """
    require_libraries()
    from server.tools import decommission as tool

    name = BookieId(bookie)
    if cancel:
        run_tool(context, lambda cluster: tool.cancel(cluster, name))
        typer.echo(f"{name} stays in the cluster", err=True)
        return
    outcome = run_tool(context, lambda cluster: tool.decommission(cluster, name, _print_progress))
    dump(output, outcome) if output.structured else print_report(outcome.report)
    if outcome.report.findings:
        typer.echo(f"keep the disk of {name} until `magnetar fsck` finds no problem", err=True)
        raise typer.Exit(1)
    typer.echo(
        f"{name} is removed; its disk can be erased"
        if outcome.removed
        else f"no ledger needs {name} any more: stop it, then run this command again",
        err=True,
    )


def _print_progress(progress: Progress) -> None:
    text = f"moved {progress.moved_ledgers} of {counted(progress.ledgers, 'ledger')}"
    if progress.left_s is not None:
        text += f", about {timedelta(seconds=round(progress.left_s))} left"
    if progress.waiting:
        text += f"; waiting: {progress.waiting}"
    typer.echo(text, err=True)


def print_report(report: Report) -> None:
    if report.findings:
        table(plain(report.findings), "")
    if report.deleted_orphans:
        typer.echo(f"deleted {counted(report.deleted_orphans, 'ledger')} that no topic used")
    repaired = f" ({report.repaired_ledgers} repaired)" if report.repaired_ledgers else ""
    for note in report.notes:
        typer.echo(f"note: {note}")
    if report.intact_objects:
        typer.echo(
            f"{counted(report.offloaded_ledgers, 'offloaded ledger')},"
            f" {counted(report.intact_objects, 'object')} intact"
        )
    typer.echo(
        f"{counted(report.ledgers, 'ledger')}{repaired}, {report.intact_copies} of {report.copies}"
        f" copies intact, {counted(len(report.findings), 'problem')}"
    )


def add_cluster_tools(app: typer.Typer) -> None:
    """Register `fsck`, `cluster health`, `cluster decommission` and `cluster targets`."""
    app.command()(with_store(with_json_switch(fsck)))
    for tool in (health, decommission):
        cluster_commands.command()(with_credentials(with_json_switch(tool)))
    cluster_commands.command()(with_credentials(targets))
