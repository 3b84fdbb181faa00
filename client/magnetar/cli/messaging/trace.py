"""`magnetar trace`, which shows what has happened to one message."""

from typing import TYPE_CHECKING, Annotated

import typer

from magnetar.cli.connected import connected
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl, Topic
from magnetar.cli.parsing.places import MESSAGE, offset_or_none, resolved
from magnetar.cli.printing import counted, dump, line, record, shown_offset, size, table, when

if TYPE_CHECKING:
    from magnetar.admin.inspection_values import MessageTrace, PeerTrace, SubscriptionTrace

_KINDS = {"group": "Kafka group", "mqtt_session": "MQTT"}


@with_json_switch
def trace(
    topic: Topic,
    message_id: Annotated[
        str,
        typer.Argument(
            metavar="MESSAGE_ID",
            help=f"The message: {MESSAGE}. A delayed message's id begins with scheduled:.",
        ),
    ],
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Show what has happened to a message.

    It shows who published the message and when, which bookies hold it, whether it has reached each
    peer cluster, and its state in each subscription, Kafka group, MQTT session and queue.

    \b
    magnetar trace orders 17:0:-1:0
    """
    from magnetar.scheduled_id import parse_any_id

    wanted = offset_or_none(message_id) or parse_any_id(message_id)
    with connected(url) as client:
        found = client.admin.messages.trace(topic, resolved(client.admin, topic, wanted))
    dump(output, found) if output.structured else _show(found)


def _show(found: MessageTrace) -> None:
    values: dict[str, object] = {"state": found.state}
    if (message := found.message) is not None:
        values |= {
            "id": message.message_id if found.state == "stored" else "",
            "offset": shown_offset(message) if found.state == "stored" else "",
            "scheduled id": message.scheduled_id or "",
            "producer": f"{message.producer_name}, sequence id {message.sequence_id}",
            "published": when(message.publish_timestamp),
            "stored": when(message.append_timestamp) if found.state == "stored" else "",
            "due": when(message.deliver_at_ms),
            "key": message.decoded_key or message.partition_key or message.ordering_key or "",
            "exchange": found.exchange and f"{found.exchange}, routing key {found.routing_key!r}",
            "size": "null value" if message.is_null else size(message.data_bytes),
        }
    values["bookies"] = [one.bookie_id + " (down)" * (one.state == "down") for one in found.bookies]
    values["offloaded"] = found.offloaded or ""
    values |= {f"cluster {one.cluster}": _of_peer(one) for one in found.peers}
    record(values)
    if found.state in ("stored", "deleted"):
        line("")
        rows = [
            {
                "subscription": _name(one),
                "state": one.state.replace("_", "-"),
                "details": _details(one),
            }
            for one in (*found.subscriptions, *found.others)
        ]
        table(
            rows,
            "nobody is known to get it"
            if found.warnings
            else "no subscription, group or session gets it",
        )
    for warning in found.warnings:
        typer.echo(f"warning: {warning}", err=True)


def _name(one: SubscriptionTrace) -> str:
    note = one.member or _KINDS.get(one.kind, one.kind)
    return f"{one.name} ({note})" if note else one.name


def _of_peer(peer: PeerTrace) -> str:
    return ": ".join(filter(None, (peer.state.replace("_", " "), peer.reason)))


def _details(one: SubscriptionTrace) -> str:
    parts = (
        one.consumer and f"by consumer {one.consumer}",
        f"its copy is {one.message_id} in {one.topic}" if one.message_id else "",
        f"in {one.dead_letter_topic} as {one.dead_letter_id}" if one.dead_letter_id else "",
        f"failed {counted(one.failures, 'time')}" if one.failures else "",
        one.reason and ("reason: " if one.failures else "") + one.reason,
        f"next delivery from {when(one.redeliver_at_ms)}" if one.redeliver_at_ms else "",
    )
    return "; ".join(filter(None, parts))
