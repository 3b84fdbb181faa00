"""`magnetar admin messages`, and the text format of a message."""

import sys
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

import typer

from magnetar.cli.admin.arguments import administration
from magnetar.cli.connected import connected
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, TIMEOUT_S, ServiceUrl, Topic
from magnetar.cli.parsing.places import MESSAGE, message_id, resolved
from magnetar.cli.printing import (
    dump,
    id_and_offset,
    indented,
    names,
    record,
    shown_offset,
    size,
    when,
)
from magnetar.cli.terminal import write_exactly
from magnetar.errors import MagnetarError, MessageNotFound

if TYPE_CHECKING:
    from magnetar.admin.sync import Admin
    from magnetar.admin.topic_values import StoredMessage
    from magnetar.message_id import MessageId
    from magnetar.sync import Client

app = typer.Typer(
    help="Inspect messages without consuming them.",
    no_args_is_help=True,
    rich_markup_mode=None,
)


def show(message: StoredMessage) -> None:
    """Print a message's metadata, followed by its indented payload."""
    record(
        {
            "id": message.message_id,
            "offset": shown_offset(message),
            "scheduled id": message.scheduled_id or "",
            "topic": message.topic_name,
            "stored": when(message.append_timestamp),
            "published": when(message.publish_timestamp),
            "event": when(message.event_timestamp),
            "producer": message.producer_name,
            "sequence id": message.sequence_id,
            "key": message.decoded_key or message.partition_key or "",
            "ordering key": message.ordering_key or "",
            "tag": message.tag or "",
            "delivered before": message.redelivery_count or "",
            "properties": message.properties,
            "size": "null value" if message.is_null else size(message.data_bytes),
            "schema id": message.schema_id or "",
        }
    )
    try:
        text = message.decoded or message.data.decode()
    except UnicodeDecodeError:
        text = message.data.hex(" ", 4)
    if message.data_bytes > len(message.data):
        text += "..."
    indented(text, "    ")


@app.command()
@with_json_switch
def get(
    topic: Topic,
    id: Annotated[str, typer.Argument(metavar="ID", help=f"The message: {MESSAGE}.")],
    raw: Annotated[bool, typer.Option(help="Print only the payload, unchanged.")] = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Show a message by its id or offset.

    A payload with a schema is shown as JSON. One above 1 MiB is truncated, except with --raw,
    --json or -o yaml.

    \b
    magnetar admin messages get orders 17:0:-1:0
    magnetar admin messages get orders offset:40 --raw > content
    """
    wanted = message_id(id)
    with connected(url) as client:
        found = client.admin.messages.get(topic, resolved(client.admin, topic, wanted))
        if raw or output.structured:
            found = _whole(client, found)
    if raw:
        write_exactly(found.data)
    elif output.structured:
        dump(output, found)
    else:
        show(found)


def _whole(client: Client, found: StoredMessage) -> StoredMessage:
    """Return the message with its full payload.

    If the administration API truncated the payload, the message is fetched again through a
    `Reader`.
    """
    if len(found.data) == found.data_bytes:
        return found
    with client.create_reader(
        found.topic_name, found.message_id, start_message_id_inclusive=True, receiver_queue_size=1
    ) as reader:
        message = reader.read_next(int(TIMEOUT_S * 1000))
    if message.message_id != found.message_id:
        raise MessageNotFound(
            f"message {found.message_id} of topic {found.topic_name} was deleted while it was being"
            " read"
        )
    return replace(found, data=message.data)


@app.command("last-id")
@with_json_switch
def last_id(
    topic: Topic, output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL
) -> None:
    """Show the id of each partition's newest message. A terminal also gets its offset."""
    with administration(url) as admin:
        found = admin.messages.last_ids(topic)
        if output.structured or not sys.stdout.isatty():
            lines = [str(last) for last in found]
        else:
            lines = [_with_offset(admin, topic, last) for last in found]
    names(lines, output, "no messages")


def _with_offset(admin: Admin, topic: str, last: MessageId) -> str:
    try:
        return id_and_offset(admin.messages.get(topic, last))
    except MagnetarError:  # reading a message needs more permissions than its id does
        return str(last)
