"""`magnetar admin brokers` and `magnetar admin bookies`."""

from __future__ import annotations

import typer

from magnetar.cli.admin.arguments import administration
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import dump, plain, table

brokers = typer.Typer(
    help="The brokers of the cluster.", no_args_is_help=True, rich_markup_mode=None
)
bookies = typer.Typer(
    help="The bookies of the cluster.", no_args_is_help=True, rich_markup_mode=None
)


@brokers.callback()
def _brokers() -> None:
    """The brokers of the cluster."""


@bookies.callback()
def _bookies() -> None:
    """The bookies of the cluster."""


@brokers.command("list")
@with_json_switch
def list_brokers(output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """List the live brokers."""
    with administration(url) as admin:
        found = admin.brokers.list()
    dump(output, found) if output.structured else table(map(plain, found), "no brokers")


@bookies.command("list")
@with_json_switch
def list_bookies(output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """List all bookies, including those that are down."""
    with administration(url) as admin:
        found = admin.bookies.list()
    dump(output, found) if output.structured else table(map(plain, found), "no bookies")
