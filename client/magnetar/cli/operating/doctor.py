"""`magnetar doctor`, which says what is wrong with a cluster and how to fix it."""

import re
import shlex
from typing import Annotated

import typer

from magnetar.cli import completion
from magnetar.cli.connected import connected
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.parsing.option_sources import source_of
from magnetar.cli.printing import dump, line

_QUOTED_COMMAND = re.compile(r"""(?<=`)magnetar (?:'[^']*'|"'"|[^`])++(?=`)""")
_WITHOUT_BROKERS = ("magnetar fsck", "magnetar cluster ")


def _with_url(command: str, url: str) -> str:
    """Make a command reach the cluster that `--url` has named, if any."""
    if not url or command.startswith(_WITHOUT_BROKERS):
        return command
    try:
        words = shlex.split(command)
    except ValueError:  # a name in a remedy only looks like a command
        return command
    end = words.index("--") if "--" in words else len(words)
    return shlex.join([*words[:end], "--url", url, *words[end:]])


def _at_url(text: str, url: str) -> str:
    return _QUOTED_COMMAND.sub(lambda found: _with_url(found[0], url), text)


@with_json_switch
def doctor(
    context: typer.Context,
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
    from magnetar.admin.destructive import inspection_first

    with connected(url) as client:
        findings = client.admin.diagnose(topic)
    if output.structured:
        dump(output, findings)
    given_url = url if source_of(context, "url") == "COMMANDLINE" else ""
    for number, one in enumerate(() if output.structured else map(inspection_first, findings)):
        if number:
            line("")
        line(f"{one.severity}: {one.problem}")
        line(f"  effect: {one.effect}")
        line(f"  do:     {_at_url(one.remedy, given_url)}")
        if one.command:
            line(f"  run:    {_with_url(one.command, given_url)}")
    if any(one.severity != "note" for one in findings):
        raise typer.Exit(1)
    if not output.structured:
        is_partial = any(one.code == "not_checked" for one in findings)
        verdict = "not everything could be checked" if is_partial else "no problems found"
        typer.echo(f"\n{verdict}" if findings else verdict, err=True)
