"""`magnetar admin devices`."""

from typing import TYPE_CHECKING, Annotated

import typer

from magnetar.cli.admin.arguments import NamespaceOption, Yes, administration, confirm
from magnetar.cli.admin.paging import Limit, Offset, Search, Sort, note_on
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import (
    counted,
    dump,
    indented,
    line,
    record,
    report_result,
    size,
    table,
    when,
)
from magnetar.escapes import escaped

if TYPE_CHECKING:
    from magnetar.admin.device_values import Device, RetainedNode

PREVIEW_CHARACTERS = 60

app = typer.Typer(
    help="Administer MQTT sessions and retained messages.",
    no_args_is_help=True,
    rich_markup_mode=None,
)
ClientId = Annotated[str, typer.Argument(metavar="CLIENT_ID", help="Client id of the session.")]
MqttTopic = Annotated[str, typer.Argument(metavar="MQTT_TOPIC", help="MQTT topic of the message.")]
Topic = Annotated[str, typer.Option("--topic", help="Topic that the MQTT clients use.")]


@app.command("list")
@with_json_switch
def list_devices(
    tenant: Annotated[str, typer.Option(help="Only this tenant's sessions.")] = "",
    namespace: NamespaceOption = "",
    topic: Topic = "",
    state: Annotated[str, typer.Option(help="Only connected, offline or reconnecting.")] = "",
    search: Search = "",
    sort: Sort = "",
    offset: Offset = 0,
    limit: Limit = 100,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List the MQTT sessions, without loading their topics.

    Sort by name, topic, user, state, since, expiry, subscriptions, backlog or in_flight.
    """
    from magnetar.admin.pages import PageRequest

    page = PageRequest(search, sort, offset, limit)
    with administration(url) as admin:
        found = admin.devices.list(
            tenant=tenant, namespace=namespace, topic=topic, state=state, page=page
        )
    if output.structured:
        dump(output, found)
        return
    rows = [
        {
            "client_id": one.client_id,
            "topic": one.topic.removeprefix("persistent://"),
            "user": one.user,
            "state": one.state,
            "since": when(one.since_ms),
            "expiry": f"{one.expiry_s:,} s",
            "subscriptions": one.subscriptions,
            "backlog": one.backlog_messages,
            "in_flight": one.in_flight_messages,
        }
        for one in found.devices
    ]
    table(rows, "no MQTT sessions")
    note_on(found.page, offset, len(rows))


@app.command()
@with_json_switch
def get(
    client_id: ClientId,
    topic: Topic = "mqtt",
    search: Search = "",
    offset: Offset = 0,
    limit: Limit = 100,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Show a session, and why its client last disconnected.

    --search, --offset and --limit select among its subscriptions.
    """
    from magnetar.admin.pages import PageRequest

    with administration(url) as admin:
        found = admin.devices.get(
            client_id, topic=topic, page=PageRequest(search, "", offset, limit)
        )
    if output.structured:
        dump(output, found)
        return
    record(_details(found))
    for one in found.takeovers:
        line(f"{when(one.time_ms)}: {one.new_address} took over from {one.old_address}")
    line("")
    rows = [
        {
            "filter": one.filter,
            "qos": one.qos,
            "no_local": one.no_local,
            "retain_as_published": one.retain_as_published,
            "identifier": one.identifier or "",
            "shared_group": one.group
            and f"{one.group} ({counted(one.group_members, 'member')},"
            f" backlog {one.group_backlog_messages})",
        }
        for one in found.subscriptions
    ]
    table(rows, "no subscriptions")
    note_on(found.page, offset, len(rows))


def _details(device: Device) -> dict[str, object]:
    summary = device.summary
    values: dict[str, object] = {
        "client_id": summary.client_id,
        "topic": summary.topic,
        "user": summary.user,
        "state": summary.state,
        "since": when(summary.since_ms),
        "address": summary.address,
        "expiry": f"{summary.expiry_s:,} s",
        "backlog": summary.backlog_messages,
        "in_flight": summary.in_flight_messages,
    }
    if (connection := device.connection) is not None:
        values |= {
            "max_in_flight": connection.max_in_flight_messages,
            "no_acknowledgement_since": when(connection.awaiting_acknowledgement_since_ms),
            "connection": connection.id,
            "protocol_version": connection.protocol_version,
            "keep_alive": connection.id and f"{connection.keep_alive_s:,} s",
        }
    if (will := device.will) is not None:
        values["will"] = (
            f"{size(will.payload_bytes)} to {will.mqtt_topic}, QoS {will.qos},"
            f"{' retained,' * will.retain} after {will.delay_s:,} s"
        )
    if (last := device.last_disconnect) is not None:
        values["last_disconnect"] = f"{when(last.time_ms)}: {last.reason}"
    return values | {"dropped": {one.cause: one.messages for one in device.dropped}}


@app.command()
@with_json_switch
def disconnect(
    client_id: ClientId,
    topic: Topic = "mqtt",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Close a client's connection. Its will is published, and a session with an expiry stays."""
    with administration(url) as admin:
        admin.devices.disconnect(client_id, topic=topic)
    report_result(output, f"disconnected {client_id}", client_id=client_id)


@app.command("end-session")
@with_json_switch
def end_session(
    client_id: ClientId,
    topic: Topic = "mqtt",
    yes: Yes = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """End a session, drop its backlog, and publish its will."""
    with administration(url) as admin:
        found = admin.devices.get(client_id, topic=topic).summary
        subscriptions = counted(found.subscriptions, "subscription")
        backlog = counted(found.backlog_messages, "message")
        confirm(yes, f"deletes {subscriptions} and a backlog of {backlog}", escaped(client_id))
        messages = admin.devices.end_session(client_id, topic=topic)
    report_result(
        output,
        f"ended the session of {client_id}, with a backlog of {counted(messages, 'message')}",
        client_id=client_id,
        messages=messages,
    )


@app.command("list-retained")
@with_json_switch
def list_retained(
    prefix: Annotated[
        str, typer.Argument(metavar="[PREFIX]", help="MQTT topic and a slash. Default: the root.")
    ] = "",
    mqtt_filter: Annotated[str, typer.Option(help="Search by this topic filter instead.")] = "",
    topic: Topic = "mqtt",
    limit: Limit = 100,
    after: Annotated[str, typer.Option(help="Continue where the last page has ended.")] = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List one level of retained messages, or search them."""
    with administration(url) as admin:
        found = admin.devices.list_retained(
            prefix, mqtt_filter=mqtt_filter, topic=topic, limit=limit, after=after
        )
    if output.structured:
        dump(output, found)
        return
    table([_node_row(one, not mqtt_filter) for one in found.nodes], "no retained messages")
    if found.next_after:
        typer.echo(f"there may be more; continue with --after {found.next_after}", err=True)
    if found.problem:
        typer.echo(escaped(found.problem), err=True)


def _node_row(node: RetainedNode, is_counted: bool) -> dict[str, object]:
    row: dict[str, object] = {"mqtt_topic": node.mqtt_topic}
    if is_counted:
        row["below"] = f"{node.messages_below}{'+' * node.has_more_below}"
    if (message := node.message) is None:
        return row | {"size": "", "payload": ""}
    text = message.payload.decode(errors="backslashreplace")[:PREVIEW_CHARACTERS]
    return row | {"size": size(message.payload_bytes), "payload": text}


@app.command("get-retained")
@with_json_switch
def get_retained(
    mqtt_topic: MqttTopic,
    topic: Topic = "mqtt",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Show a retained message with its whole payload."""
    with administration(url) as admin:
        found = admin.devices.get_retained(mqtt_topic, topic=topic)
    if output.structured:
        dump(output, found)
        return
    record(
        {
            "mqtt_topic": found.mqtt_topic,
            "size": size(found.payload_bytes),
            "qos": found.qos,
            "expires": when(found.expires_ms),
            "properties": found.properties,
        }
    )
    indented(found.payload.decode(errors="backslashreplace"), "  ")


@app.command("delete-retained")
@with_json_switch
def delete_retained(
    mqtt_topic: MqttTopic,
    topic: Topic = "mqtt",
    yes: Yes = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Delete a retained message. Connected subscribers get an empty message."""
    confirm(yes, "deletes 1 retained message", escaped(mqtt_topic))
    with administration(url) as admin:
        admin.devices.delete_retained(mqtt_topic, topic=topic)
    report_result(output, f"deleted the retained message of {mqtt_topic}", mqtt_topic=mqtt_topic)
