"""`magnetar admin schedule`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from magnetar.cli.admin.arguments import Yes, administration, confirm, scheduled_id
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl, Topic
from magnetar.cli.parsing.times import WHEN, due_ms
from magnetar.cli.printing import dump, plain, size, table, when

if TYPE_CHECKING:
    from magnetar.admin.schedule_values import ScheduledMessage, ScheduleOutcome

app = typer.Typer(
    help="List, cancel and reschedule delayed messages.",
    no_args_is_help=True,
    rich_markup_mode=None,
)
Id = Annotated[
    str,
    typer.Argument(
        metavar="ID", help="Id of the delayed message: scheduled:LEDGER:ENTRY:PARTITION:INDEX."
    ),
]


@app.command("list")
@with_json_switch
def list_scheduled(
    topic: Topic,
    after: Annotated[str, typer.Option(help=f"Only messages due at or after {WHEN}.")] = "",
    before: Annotated[
        str, typer.Option(help="Only messages due before this, in the same formats as --after.")
    ] = "",
    limit: Annotated[int, typer.Option(min=1, help="Maximum number of messages.")] = 100,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List delayed messages by partition and time.

    \b
    magnetar admin schedule list orders --before 1h
    """
    from_ms, until_ms = due_ms(after) if after else 0, due_ms(before) if before else 0
    found: list[ScheduledMessage] = []
    with administration(url) as admin:
        page = ""
        while len(found) < limit:
            some = admin.schedule.list(
                topic,
                from_ms=from_ms,
                until_ms=until_ms,
                page_size=min(limit - len(found), 1000),
                page=page,
            )
            found += some.messages
            page = some.next_page
            if not page:
                break
    if output.structured:
        dump(output, found)
        return
    table(
        (
            {
                "id": one.scheduled_id,
                "due": when(one.deliver_at_ms),
                "producer": one.producer_name,
                "key": one.key or "",
                "size": size(one.data_bytes),
            }
            for one in found
        ),
        "nothing is scheduled",
    )


@app.command()
@with_json_switch
def count(topic: Topic, output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """Count the delayed messages that are not yet delivered."""
    with administration(url) as admin:
        found = admin.schedule.count(topic)
    dump(output, {"messages": found}) if output.structured else typer.echo(str(found))


@app.command()
@with_json_switch
def cancel(
    topic: Topic,
    id: Id,
    yes: Yes = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Cancel a delayed message. The exit status is 1 if it is already delivered or unknown.

    \b
    magnetar admin schedule cancel orders scheduled:9:0:-1:0 --yes
    """
    wanted = scheduled_id(id)
    confirm(yes, f"cancels {id} of {topic}, which discards 1 message", id)
    with administration(url) as admin:
        _print_outcome(admin.schedule.cancel(topic, wanted), "cancelled", output)


@app.command()
@with_json_switch
def move(
    topic: Topic,
    id: Id,
    to: Annotated[str, typer.Argument(metavar="TIME", help=f"New delivery time: {WHEN}.")],
    yes: Yes = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Reschedule a delayed message. The exit status is 1 if it is no longer scheduled.

    \b
    magnetar admin schedule move orders scheduled:9:0:-1:0 2h
    """
    now_ms = due_ms("0s")
    wanted, at_ms = scheduled_id(id), due_ms(to)
    if at_ms < now_ms:
        confirm(yes, f"delivers {id} at once, because {to} is in the past", id)
    with administration(url) as admin:
        _print_outcome(admin.schedule.move(topic, wanted, at_ms), "moved", output)


def _print_outcome(outcome: ScheduleOutcome, wanted: str, output: Format) -> None:
    dump(output, {"outcome": plain(outcome)}) if output.structured else typer.echo(outcome.value)
    if outcome.value != wanted:
        raise typer.Exit(1)
