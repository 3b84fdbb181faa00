"""Routes that search and trace messages, and that diagnose problems. Pulsar has no equivalent."""

from base64 import b64encode
from dataclasses import asdict
from typing import Final

from pydantic import Field

from broker.protocols.http.rest.models import Count, Model
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from broker.service.administration.search.values import SearchQuery
from magnetar.admin.inspection_values import Finding, PeerTrace, SubscriptionTrace
from magnetar.admin.topic_values import StoredMessage
from magnetar.message_id import parse_offset
from magnetar.scheduled_id import parse_any_id

ROUTES: Final = RouteTable()
TOPIC: Final = "/admin/v2/{domain}/{tenant}/{namespace}/{topic}"


class Conditions(Model):
    """The conditions of a search. In `where`, `body` is the JSON payload."""

    key: str | None = None
    contains: str = ""
    where: str = ""
    since_ms: Count = 0
    until_ms: Count = 0
    delayed: bool = True
    dead_letters: bool = True
    page_size: int = Field(100, ge=1, le=10_000)
    page: str = ""


class Match(Model):
    """A message. Its payload is `data` if that is valid UTF-8, and otherwise `dataBase64`.

    A delayed message that is not due yet has `deliverAtMs` instead of `messageId`.
    """

    topic: str
    message_id: str | None = None
    offset: int | None = None
    scheduled_id: str | None = None
    deliver_at_ms: int | None = None
    data: str | None = None
    data_base64: str | None = None
    decoded: str | None = None
    """The payload as JSON, if a schema has decoded it."""
    decoded_key: str | None = None
    is_null: bool
    """Whether the message has no value, as a tombstone."""
    size_bytes: int
    key: str | None = None
    ordering_key: str | None = None
    tag: str | None = None
    properties: dict[str, str]
    producer_name: str
    sequence_id: int
    publish_time_ms: int


class Matches(Model):
    """One step of a search. Repeat the request with `page` set to `nextPage` until it is empty."""

    messages: list[Match]
    next_page: str
    scanned_messages: int
    total_messages: int
    not_json_messages: int
    warnings: list[str]


class StateInSubscription(Model):
    """The state of a message in one subscription, Kafka group, MQTT session or queue."""

    name: str
    member: str
    state: str
    consumer: str
    failures: int
    reason: str
    redeliver_at_ms: int
    dead_letter_topic: str
    dead_letter_id: str | None = None
    kind: str
    topic: str
    message_id: str | None = None


class Trace(Model):
    """What the cluster knows about a message. `bookies` has the state of each one that holds it."""

    state: str
    message: Match | None = None
    bookies: dict[str, str]
    offloaded: bool
    peers: list[PeerTrace]
    subscriptions: list[StateInSubscription]
    others: list[StateInSubscription]
    exchange: str
    routing_key: str
    warnings: list[str]


def _match(message: StoredMessage) -> Match:
    try:
        text, encoded = message.data.decode(), None
    except UnicodeDecodeError:
        text, encoded = None, b64encode(message.data).decode()
    return Match(
        topic=message.topic_name,
        decoded=message.decoded,
        decoded_key=message.decoded_key,
        is_null=message.is_null,
        message_id=None if message.deliver_at_ms else str(message.message_id),
        offset=message.offset,
        scheduled_id=None if message.scheduled_id is None else str(message.scheduled_id),
        deliver_at_ms=message.deliver_at_ms or None,
        data=text,
        data_base64=encoded,
        size_bytes=message.data_bytes,
        key=message.partition_key,
        ordering_key=message.ordering_key,
        tag=message.tag,
        properties=dict(message.properties),
        producer_name=message.producer_name,
        sequence_id=message.sequence_id,
        publish_time_ms=message.publish_timestamp,
    )


@ROUTES.add("GET", f"{TOPIC}/search", ops.TopicSearch.page, query=Conditions)
async def _search(call: Call) -> Matches:
    """Search a topic, its delayed messages and its dead letters."""
    given: Conditions = call.query
    found = await call.administration.search.page(
        call.topic,
        SearchQuery(
            given.key,
            given.contains.encode(errors="surrogateescape"),
            given.where,
            given.since_ms,
            given.until_ms,
            given.delayed,
        ),
        dead_letters=given.dead_letters,
        page_size=given.page_size,
        page=given.page,
    )
    return Matches(
        messages=[_match(one) for one in found.messages],
        next_page=found.next_page,
        scanned_messages=found.scanned_messages,
        total_messages=found.total_messages,
        not_json_messages=found.not_json_messages,
        warnings=[*found.warnings],
    )


def _state(one: SubscriptionTrace) -> StateInSubscription:
    ids = {"dead_letter_id": one.dead_letter_id, "message_id": one.message_id}
    return StateInSubscription(**{**asdict(one), **{name: x and str(x) for name, x in ids.items()}})


@ROUTES.add("GET", f"{TOPIC}/trace/{{messageId}}", ops.RoutedTrace.of)
async def _trace(call: Call) -> Trace:
    """Get the state of a message at bookies, peer clusters and subscriptions.

    Give the message's id, or its offset as in `offset:40`.
    """
    text = call.path["messageId"]
    offset = parse_offset(text)
    messages = call.administration.messages
    message_id = parse_any_id(text) if offset is None else await messages.id_at(call.topic, offset)
    found = await call.administration.trace.of(call.topic, message_id)
    return Trace(
        state=found.state,
        message=None if found.message is None else _match(found.message),
        bookies={one.bookie_id: one.state for one in found.bookies},
        offloaded=found.offloaded,
        peers=[*found.peers],
        subscriptions=[_state(one) for one in found.subscriptions],
        others=[_state(one) for one in found.others],
        exchange=found.exchange,
        routing_key=found.routing_key,
        warnings=[*found.warnings],
    )


@ROUTES.add("GET", "/admin/v2/doctor", ops.Diagnosis.findings)
@ROUTES.add(
    "GET",
    f"{TOPIC}/doctor",
    ops.Topics.stats,
    summary="List the problems of a topic and of the servers, worst first",
)
async def _diagnose(call: Call) -> list[Finding]:
    """List the problems of the cluster, worst first."""
    topic = call.topic if "topic" in call.path else ""
    return await call.administration.diagnosis.findings(topic)
