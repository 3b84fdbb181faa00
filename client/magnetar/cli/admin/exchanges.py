"""`magnetar admin exchanges`."""

from functools import partial
from typing import Annotated

import typer

from magnetar.admin.pages import PageInfo
from magnetar.cli.admin.arguments import (
    Arguments,
    Exchange,
    Headers,
    NamespaceOption,
    RoutingKey,
    Yes,
    administration,
)
from magnetar.cli.admin.discards import (
    confirm_discard,
    count,
    report_deletion,
)
from magnetar.cli.admin.paging import note_on
from magnetar.cli.admin.queue_discards import delayed_in_exchange
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.parsing.tables import parse_table
from magnetar.cli.printing import (
    dump,
    names,
    plain,
    record,
    report_change,
    table,
    when,
)

app = typer.Typer(
    help="Manage exchanges and their bindings.", no_args_is_help=True, rich_markup_mode=None
)
Destination = Annotated[str, typer.Argument(metavar="QUEUE", help="Queue that gets the messages.")]
ToExchange = Annotated[
    bool, typer.Option("--to-exchange", help="QUEUE is the name of an exchange.")
]


@app.command("list")
@with_json_switch
def list_exchanges(
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List the exchanges. The one without a name is the default exchange."""
    with administration(url) as admin:
        found = admin.exchanges.list(namespace=namespace)
    if output.structured:
        dump(output, found)
    else:
        table(plain(found), "no exchanges")


@app.command()
@with_json_switch
def get(
    exchange: Exchange,
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Show an exchange."""
    with administration(url) as admin:
        found = admin.exchanges.get(exchange, namespace=namespace)
    if output.structured:
        dump(output, found)
    else:
        record(plain(found))


@app.command()
@with_json_switch
def create(
    exchange: Exchange,
    kind: Annotated[
        str,
        typer.Option(
            "--type", help="direct, fanout, topic, headers, x-consistent-hash or x-delayed-message."
        ),
    ] = "direct",
    auto_delete: Annotated[
        bool, typer.Option("--auto-delete", help="Delete it with its last binding.")
    ] = False,
    internal: Annotated[
        bool, typer.Option("--internal", help="Accept messages only from other exchanges.")
    ] = False,
    argument: Arguments = None,
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Create an exchange, unless an equal one exists.

    \b
    magnetar admin exchanges create events --type topic --argument alternate-exchange=lost
    """
    arguments = parse_table(argument)
    with administration(url) as admin:
        admin.exchanges.create(
            exchange,
            kind,
            auto_delete=auto_delete,
            internal=internal,
            arguments=arguments,
            namespace=namespace,
        )
    report_change(output, f"declared exchange {exchange}", namespace=namespace, exchange=exchange)


@app.command()
@with_json_switch
def delete(
    exchange: Exchange,
    if_unused: Annotated[
        bool, typer.Option("--if-unused", help="Fail if it has bindings.")
    ] = False,
    yes: Yes = False,
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Delete an exchange with its bindings and its delayed messages."""
    with administration(url) as admin:
        delayed = partial(delayed_in_exchange, admin, exchange, namespace)
        what = f"deletes {exchange} with its bindings and delayed messages"
        confirm_discard(yes, what, exchange, delayed)
        discarded = count(delayed)
        admin.exchanges.delete(exchange, if_unused=if_unused, namespace=namespace)
    report_deletion(
        output, f"deleted exchange {exchange}", discarded, namespace=namespace, exchange=exchange
    )


@app.command()
@with_json_switch
def bind(
    exchange: Exchange,
    destination: Destination,
    routing_key: RoutingKey = "",
    argument: Arguments = None,
    to_exchange: ToExchange = False,
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Bind a queue or another exchange to an exchange.

    \b
    magnetar admin exchanges bind events billing 'order.*'
    """
    arguments = parse_table(argument)
    with administration(url) as admin:
        admin.exchanges.bind(
            exchange,
            destination,
            routing_key,
            arguments=arguments,
            to_exchange=to_exchange,
            namespace=namespace,
        )
    report_change(
        output,
        f"bound {destination} to {exchange} with the key {routing_key!r}",
        namespace=namespace,
        exchange=exchange,
        destination=destination,
        routing_key=routing_key,
    )


@app.command()
@with_json_switch
def unbind(
    exchange: Exchange,
    destination: Destination,
    routing_key: RoutingKey = "",
    argument: Arguments = None,
    to_exchange: ToExchange = False,
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Remove the binding that has exactly these values."""
    arguments = parse_table(argument)
    with administration(url) as admin:
        admin.exchanges.unbind(
            exchange,
            destination,
            routing_key,
            arguments=arguments,
            to_exchange=to_exchange,
            namespace=namespace,
        )
    report_change(
        output,
        f"unbound {destination} from {exchange} for the key {routing_key!r}",
        namespace=namespace,
        exchange=exchange,
        destination=destination,
        routing_key=routing_key,
    )


@app.command()
@with_json_switch
def bindings(
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List the bindings."""
    with administration(url) as admin:
        found = admin.exchanges.bindings(namespace=namespace)
    if output.structured:
        dump(output, found)
    else:
        table(plain(found), "no bindings")


@app.command()
@with_json_switch
def route(
    exchange: Exchange,
    routing_key: RoutingKey = "",
    header: Headers = None,
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Print the queues that a message would reach if it were sent."""
    headers = parse_table(header)
    with administration(url) as admin:
        found = admin.exchanges.route(exchange, routing_key, headers=headers, namespace=namespace)
    names(found, output, "no queue")


@app.command()
@with_json_switch
def unroutable(
    namespace: NamespaceOption = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Count the messages that reached no queue."""
    with administration(url) as admin:
        found = admin.exchanges.unroutable(namespace=namespace)
    if output.structured:
        dump(output, found)
    else:
        rows = plain(found.exchanges)
        for one in rows:
            one["last_time"] = when(one.pop("last_time_ms"))
        table(rows, "no unroutable messages")
    note_on(PageInfo(unanswered=found.unanswered), 0, 0)
