"""`magnetar admin events`."""

import typer

from magnetar.cli.admin.arguments import administration
from magnetar.cli.admin.paging import Limit, Offset, Search, Sort, note_on
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import dump, table, when

app = typer.Typer(
    help="Show what happened to servers and topics.", no_args_is_help=True, rich_markup_mode=None
)


@app.command("list")
@with_json_switch
def list_events(
    search: Search = "",
    sort: Sort = "-time",
    offset: Offset = 0,
    limit: Limit = 100,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List servers that came and went, takeovers, repairs and failovers.

    The newest come first. Sort by time, kind or subject.
    """
    from magnetar.admin.pages import PageRequest

    page = PageRequest(search=search, sort=sort, offset=offset, limit=limit)
    with administration(url) as admin:
        found = admin.events.list(page=page)
    if output.structured:
        dump(output, found)
        return
    rows = [
        {"time": when(event.time_ms), "kind": event.kind, "event": event.text}
        for event in found.events
    ]
    table(rows, "no events")
    note_on(found.page, offset, len(rows))
