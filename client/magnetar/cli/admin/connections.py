"""`magnetar admin connections`."""

from collections.abc import Mapping
from dataclasses import asdict
from typing import Annotated

import typer

from magnetar.admin.pages import PageRequest
from magnetar.cli.admin.arguments import administration
from magnetar.cli.admin.paging import Limit, Offset, Search, Sort, note_on
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import (
    counted,
    dump,
    record,
    report_result,
    size,
    table,
    when,
)
from magnetar.errors import ConnectionFailed, InvalidArgument

app = typer.Typer(
    help="List and close the connections of clients.", no_args_is_help=True, rich_markup_mode=None
)
Tenant = Annotated[str, typer.Option(help="Only this tenant's use. Required unless a superuser.")]
User = Annotated[str, typer.Option(help="Role, or TENANT/NAME of a tenant's user.")]


@app.command("list")
@with_json_switch
def list_connections(
    tenant: Tenant = "",
    user: User = "",
    protocol: Annotated[
        str, typer.Option(help="Only grpc, pulsar, kafka, amqp, mqtt or rocketmq.")
    ] = "",
    topic: Annotated[str, typer.Option(help="Only connections that have used this topic.")] = "",
    search: Search = "",
    sort: Sort = "",
    offset: Offset = 0,
    limit: Limit = 100,
    after: Annotated[str, typer.Option(help="Continue after this connection id.")] = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List the connections at all brokers.

    Sort by id, protocol, user, address, client, since, or a rate: in, out, bytes_in or bytes_out.
    --json adds their topics, tenants and TLS.
    """
    with administration(url) as admin:
        found = admin.connections.list(
            tenant=tenant,
            user=user,
            protocol=protocol,
            topic=topic,
            page=PageRequest(search, sort, offset, limit),
            after=after,
        )
    if output.structured:
        dump(output, found)
        return
    rows = [
        {
            "id": one.id,
            "protocol": one.protocol,
            "user": one.user,
            "address": one.address,
            "client": f"{one.client_name} {one.client_version}".strip(),
            "client_id": one.client_id,
            "since": when(one.connected_since_ms),
            "in": f"{one.messages_in:,} ({size(one.bytes_in)})",
            "out": f"{one.messages_out:,} ({size(one.bytes_out)})",
            "in/s": f"{one.messages_in_per_second:,.1f}",
            "out/s": f"{one.messages_out_per_second:,.1f}",
        }
        for one in found.connections
    ]
    table(rows, "no connections")
    note_on(found.page, offset, len(rows), found.next_after)


@app.command()
@with_json_switch
def get(
    connection_id: Annotated[str, typer.Argument(metavar="ID", help="Id from `list`.")],
    tenant: Tenant = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Show one connection, with its topics and rates."""
    with administration(url) as admin:
        found = admin.connections.get(connection_id, tenant=tenant)
    if output.structured:
        dump(output, found)
        return
    values = {x: ", ".join(y) if isinstance(y, tuple) else y for x, y in asdict(found).items()}
    del values["connected_since_ms"]
    record({**values, "since": when(found.connected_since_ms)})


@app.command()
@with_json_switch
def close(
    connection_id: Annotated[str, typer.Argument(metavar="[ID]", help="Id from `list`.")] = "",
    user: User = "",
    tenant: Tenant = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Close one connection, or all connections of a user."""
    if bool(connection_id) == bool(user):
        raise InvalidArgument("give either the id of a connection or --user")
    with administration(url) as admin:
        if connection_id:
            admin.connections.close(connection_id, tenant=tenant or None)
            report_result(output, f"closed connection {connection_id}", closed=1)
            return
        result = admin.connections.close_user(user, tenant=tenant or None)
    report_result(output, f"closed {counted(result.closed, 'connection')}", closed=result.closed)
    if result.unanswered:
        raise ConnectionFailed(f"the user may have more connections: {_reasons(result.unanswered)}")


def _reasons(unanswered: Mapping[str, str]) -> str:
    return "; ".join(f"broker {name}: {reason}" for name, reason in sorted(unanswered.items()))
