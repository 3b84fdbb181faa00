"""`magnetar doctor`, which says what is wrong with a cluster and how to fix it."""

from __future__ import annotations

from typing import Annotated

import typer

from magnetar.cli import completion
from magnetar.cli.connected import connected
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import dump, line


@with_json_switch
def doctor(
    topic: Annotated[
        str,
        typer.Argument(
            metavar="[TOPIC]",
            help="Examine only this topic and the servers, and also explain intended behaviour.",
            autocompletion=completion.topics,
            show_default=False,
        ),
    ] = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Say what is wrong and how to fix it, worst first.

    The exit status is 1 if there is a critical finding or a warning.

    \b
    magnetar doctor
    magnetar doctor orders
    """
    with connected(url) as client:
        findings = client.admin.diagnose(topic)
    if output.structured:
        dump(output, findings)
    for number, one in enumerate(() if output.structured else findings):
        if number:
            line("")
        line(f"{one.severity}: {one.problem}")
        line(f"  effect: {one.effect}")
        line(f"  do:     {one.remedy}")
        if one.command:
            line(f"  run:    {one.command}")
    if any(one.severity != "note" for one in findings):
        raise typer.Exit(1)
    if not output.structured:
        typer.echo("\nno problems found" if findings else "no problems found", err=True)
