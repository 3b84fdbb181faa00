"""`magnetar request`, which sends a request to a topic and prints the reply."""

from typing import Annotated

import typer

from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.messaging.received import Details, Printer, Raw
from magnetar.cli.options import DEFAULT_URL, TIMEOUT_S, Properties, ServiceUrl, Topic, pairs
from magnetar.cli.parsing.units import in_unit


@with_json_switch
def request(
    topic: Topic,
    text: Annotated[str, typer.Argument(metavar="TEXT", help="Payload of the request.")] = "",
    timeout_ms: Annotated[
        int,
        typer.Option(
            parser=in_unit("timeout_ms", 1),
            metavar="SPAN",
            help="Time to wait for the reply, after which the request expires.",
        ),
    ] = 10_000,
    property: Properties = None,
    key: Annotated[str, typer.Option(help="Partition key of the request.")] = "",
    output: OutputFormat = Format.TABLE,
    details: Details = None,
    raw: Raw = False,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Send a request and print the reply.

    The exit status is 1 if the request fails or times out.
    """
    from magnetar.sync import Client

    printer = Printer(output, details, raw=raw)
    with Client(url, operation_timeout_seconds=TIMEOUT_S) as client:
        reply = client.request(
            topic,
            text.encode(),
            timeout_ms / 1000,
            properties=pairs(property),
            partition_key=key or None,
        )
        printer.print([reply])
