"""`magnetar admin ledgers`."""

from typing import Annotated

import typer

from magnetar.cli.admin.arguments import Yes, administration, confirm
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import (
    counted,
    dump,
    line,
    plain,
    report_change,
    report_result,
    size,
    table,
    when,
)

app = typer.Typer(
    help="Erase deleted ledgers, and recover unclaimed ones.",
    no_args_is_help=True,
    rich_markup_mode=None,
)
LedgerIds = Annotated[list[int], typer.Argument(metavar="LEDGER...", min=0, help="Ledger ids.")]


@app.command()
@with_json_switch
def erase(
    topic: Annotated[
        str | None,
        typer.Option("--topic", help="Name only the possible copies of this deleted topic."),
    ] = None,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Erase deleted data from disks and the object store.

    Returns when no bookie's file and no offloaded object has a ledger that was deleted before, and
    names the places that may still have copies. Fails if a bookie is away. The bookies read all
    their files and rewrite those with deleted data, which can take hours. Needs a superuser.

    \b
    magnetar admin topics delete orders --force --yes
    magnetar admin ledgers erase --topic orders
    """
    with administration(url) as admin:
        done = admin.ledgers.erase(topic)
    if output.structured:
        dump(output, done)
        return
    line(
        f"erased the deleted ledgers: {counted(done.bookies, 'bookie')} rewrote"
        f" {counted(done.rewritten_files, 'file')} ({size(done.copied_bytes)} copied),"
        f" {counted(done.deleted_objects, 'object')} deleted"
    )
    if done.copies:
        line("copies may remain in:")
        table(map(plain, done.copies), "")
    elif topic:
        line(
            f"found no backup, peer or dead-letter topic that may have copies of {topic!r}; check"
            " that name, or leave --topic out to list the copies of all topics"
        )
    else:
        line("found no backup, peer or dead-letter topic that may have copies")


@app.command()
@with_json_switch
def unclaimed(output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """List the ledgers missing from restored metadata.

    They stay on the bookies or in the object store until you `adopt` or `drop` them.
    """
    with administration(url) as admin:
        found = admin.ledgers.unclaimed()
    if output.structured:
        dump(output, found)
        return
    rows = [plain(one) for one in found]
    for row in rows:
        if not any(one.topic for one in found):
            del row["topic"]
        row["first_message"] = when(row.pop("first_time_ms"))
    table(rows, "no unclaimed ledgers")


@app.command()
@with_json_switch
def adopt(
    ledgers: LedgerIds,
    topic: Annotated[str, typer.Option("--topic", help="Name of the topic to create.")],
    skip_transactional: Annotated[
        bool,
        typer.Option(
            "--skip-transactional", help="Accept that no message of a transaction is delivered."
        ),
    ] = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Create a topic from ledgers that belonged to one topic.

    \b
    magnetar admin ledgers adopt 17 19 --topic orders-found
    """
    with administration(url) as admin:
        count = admin.ledgers.adopt(ledgers, topic, skip_transactional=skip_transactional)
    skipped = ", including those that are skipped" if skip_transactional else ""
    report_result(output, f"{topic} has {count} messages{skipped}", topic=topic, messages=count)


@app.command()
@with_json_switch
def drop(
    ledgers: LedgerIds,
    yes: Yes = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Delete unclaimed ledgers permanently.

    \b
    magnetar admin ledgers drop 18 --yes
    """
    named = " ".join(map(str, ledgers))
    confirm(yes, f"deletes all data in ledger {named}", named)
    with administration(url) as admin:
        admin.ledgers.drop(ledgers)
    report_change(output, f"deleted ledger {named}", ledgers=ledgers)


@app.command()
@with_json_switch
def take_over(
    generations: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[GENERATION...]",
            help="Generations, as `magnetar doctor` names them. Default: those that this cluster"
            " was restored from.",
        ),
    ] = None,
    yes: Yes = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Take over the objects from before a restore.

    Run this only if the original cluster is gone. This cluster then deletes its offloaded ledgers
    once no topic needs them, except unclaimed ones.
    """
    confirm(yes, "deletes messages of the original cluster, if that still runs", "take-over")
    with administration(url) as admin:
        count = admin.ledgers.take_over(generations or ())
    report_result(output, f"took over {counted(count, 'object')}", objects=count)
