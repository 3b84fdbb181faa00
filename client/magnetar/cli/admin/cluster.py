"""`magnetar admin brokers` and `magnetar admin bookies`."""

from typing import TYPE_CHECKING, Annotated

import typer

from magnetar.cli.admin.arguments import administration
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.parsing.units import in_unit
from magnetar.cli.printing import dump, plain, size, table

if TYPE_CHECKING:
    from magnetar.admin.values import BookieInfo
from magnetar.cli.printing import report_result

brokers = typer.Typer(
    help="List, drain and resume brokers.", no_args_is_help=True, rich_markup_mode=None
)
bookies = typer.Typer(
    help="List the bookies of the cluster.", no_args_is_help=True, rich_markup_mode=None
)

Broker = Annotated[str, typer.Argument(help="Broker id, from `brokers list`.")]


@brokers.callback()
def _brokers() -> None:
    """List, drain and resume brokers."""


@bookies.callback()
def _bookies() -> None:
    """List the bookies of the cluster."""


@brokers.command("list")
@with_json_switch
def list_brokers(output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """List the live brokers."""
    with administration(url) as admin:
        found = admin.brokers.list()
    dump(output, found) if output.structured else table(map(plain, found), "no brokers")


@brokers.command("load")
@with_json_switch
def show_load(output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """Show each broker's load. The load is messages per second plus KiB per second, in and out."""
    with administration(url) as admin:
        found = [admin.brokers.load(one.broker_id) for one in admin.brokers.list()]
    rows = [
        {"broker_id": one.broker_id, "topics": one.topics, "load": round(one.load)} for one in found
    ]
    dump(output, found) if output.structured else table(rows, "no brokers")


@brokers.command()
@with_json_switch
def drain(
    broker: Broker,
    timeout_s: Annotated[
        float,
        typer.Option(
            parser=in_unit("timeout_s", 0, whole=False),
            metavar="SPAN",
            help="Fail if topics remain after this time. Draining continues.",
        ),
    ] = 300,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Move all topics of a broker to other brokers.

    The broker gets no new topics until it is resumed or restarted.
    """
    with administration(url) as admin:
        admin.brokers.drain(broker, timeout_seconds=timeout_s)
    report_result(output, f"{broker} has no topics and can be stopped", broker=broker)


@brokers.command()
@with_json_switch
def resume(
    broker: Broker, output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL
) -> None:
    """Let a drained broker accept topics again."""
    with administration(url) as admin:
        admin.brokers.resume(broker)
    report_result(output, f"{broker} accepts topics again", broker=broker)


@bookies.command("list")
@with_json_switch
def list_bookies(
    usage: Annotated[bool, typer.Option(help="Show ledgers, space and last address.")] = True,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List all bookies, up or down, with their ledgers and space."""
    with administration(url) as admin:
        found = admin.bookies.list(with_usage=usage)
    if output.structured:
        dump(output, found)
        return
    rows = [_bookie_row(bookie) | (_usage_cells(bookie) if usage else {}) for bookie in found]
    table(rows, "no bookies")


def _bookie_row(bookie: BookieInfo) -> dict[str, object]:
    return {
        "bookie_id": bookie.bookie_id,
        "state": bookie.state,
        "address": bookie.address,
        "admin_address": bookie.admin_address,
        "rack": bookie.rack,
    }


def _usage_cells(bookie: BookieInfo) -> dict[str, object]:
    return {
        "ledgers": "" if bookie.ledgers is None else bookie.ledgers,
        "stored": "" if bookie.stored_bytes is None else size(bookie.stored_bytes),
        "free": "" if bookie.free_bytes is None else size(bookie.free_bytes),
        "last_address": bookie.last_address,
    }
