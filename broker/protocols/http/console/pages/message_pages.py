"""The messages of a topic, search, trace, and publishing a test message."""

from typing import Final

from broker.access.rules import PRODUCE
from broker.protocols.http.console.formats import parse_time
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    SUBSCRIPTION,
    TOPIC,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Values,
    url,
)
from broker.protocols.http.console.pages.delayed_pages import ask_if_due_is_past
from broker.protocols.http.console.payloads import FORMATS
from broker.schemas.encoding import encode_text
from broker.service.administration import operations as ops
from broker.service.administration.search.values import SearchQuery
from broker.service.gateway.values import PublishRequest
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument, MessageNotFound
from magnetar.message_id import MessageId, parse_offset
from magnetar.outgoing_message import OutgoingMessage
from magnetar.scheduled_id import ScheduledId, parse_any_id
from magnetar.topic import TopicName

PAGE_MESSAGES: Final = 20
PREVIEW_BYTES: Final = 4 << 10
"""The part of each payload that is fetched for a list."""
_CONDITIONS: Final = ("key", "contains", "where", "since", "until")


def _format(call: PageCall) -> str:
    return wanted if (wanted := call.text("format")) in FORMATS else FORMATS[0]


async def _messages(call: PageCall) -> Values:
    """Show the newest messages, or those from the query's offset."""
    search = call.administration.search
    values: Values = {"messages": (), "found": None, "problem": "", "format": _format(call)}
    if not call.text("offset"):
        return values | {"messages": await search.newest(call.topic, PAGE_MESSAGES, PREVIEW_BYTES)}
    try:
        offset = call.number("offset", maximum=2**63 - 1)
        found = await search.from_offset(
            topic=call.topic,
            partition=call.number("partition", 0),
            offset=offset,
            count=PAGE_MESSAGES,
            max_data_bytes=PREVIEW_BYTES,
        )
    except InvalidArgument as error:
        return values | {"problem": str(error), "status": 400}
    earlier = max(min(offset, found.position.end_ordinal) - PAGE_MESSAGES, 0)
    return values | {
        "messages": found.messages,
        "found": found,
        "offset": offset,
        "earlier": earlier,
    }


async def _backlog(call: PageCall) -> Values:
    """Show the oldest messages of a subscription, or of the slowest member of a broadcast group."""
    subscriptions, name = call.administration.subscriptions, call.resource.subscription
    stats, member = await subscriptions.stats(call.topic, name), ""
    if stats.members:
        stats = max(stats.members, key=lambda one: one.backlog_messages)
        member = stats.name
    messages = await subscriptions.peek(call.topic, name, PAGE_MESSAGES, member=member)
    return {"stats": stats, "member": member, "messages": messages, "format": _format(call)}


async def _search(call: PageCall) -> Values:
    values: Values = {"found": None, "problem": "", "format": _format(call)}
    if not any(name in call.query for name in (*_CONDITIONS, "from")):
        return values
    now_ms = call.broker.clock.wall_ms()
    try:
        query = SearchQuery(
            call.query.get("key") or None,
            call.query.get("contains", "").encode(errors="replace"),
            call.text("where"),
            parse_time(call.text("since"), now_ms),
            parse_time(call.text("until"), now_ms),
            max_data_bytes=PREVIEW_BYTES,
        )
        found = await call.administration.search.page(
            call.topic, query, page_size=PAGE_MESSAGES, page=call.text("from")
        )
    except InvalidArgument as error:
        return values | {"problem": str(error), "status": 400}
    return values | {"found": found}


async def _traced_id(call: PageCall) -> MessageId | ScheduledId:
    if (offset := parse_offset(call.text("id"))) is None:
        return parse_any_id(call.text("id"))
    found = await call.administration.search.from_offset(
        call.topic, call.number("partition", 0), offset, count=1, max_data_bytes=1
    )
    if not found.messages or found.messages[0].offset != offset:
        raise MessageNotFound(f"no message was found at offset {offset}; see the tab Messages")
    return found.messages[0].message_id


async def _trace(call: PageCall) -> Values:
    values: Values = {"trace": None, "problem": "", "format": _format(call)}
    if not call.text("id"):
        return values
    try:
        trace = await call.administration.trace.of(call.topic, await _traced_id(call))
    except (InvalidArgument, MessageNotFound) as error:
        status = 404 if isinstance(error, MessageNotFound) else 400
        return values | {"problem": str(error), "status": status}
    columns = {"name": lambda one: one.name, "state": lambda one: one.state}
    rows = (*trace.subscriptions, *trace.others)
    states = Listing("states", rows, call.query, columns, page_rows=PAGE_MESSAGES)
    return values | {"trace": trace, "states": states}


async def _publish_form(call: PageCall) -> Values:
    versions = (await call.broker.schemas.history(TopicName.parse(call.topic))).current
    return {"latest": versions[-1] if versions else None}


def _properties(text: str) -> dict[str, str]:
    found = {}
    for line in filter(None, map(str.strip, text.splitlines())):
        name, separator, value = line.partition("=")
        if not (name and separator):
            raise InvalidArgument(f"invalid property {quoted(line)}; write NAME=VALUE on each line")
        found[name.strip()] = value.strip()
    return found


async def _publish(call: PageCall) -> Done:
    await call.administration.topics.stats(call.topic)  # a producer would create the topic
    history = await call.broker.schemas.history(TopicName.parse(call.topic))
    payload, schema = encode_text(history, call.form.get("payload", "").replace("\r\n", "\n"))
    message = OutgoingMessage(
        payload,
        _properties(call.text("properties")),
        call.text("key") or None,
        tag=call.text("tag") or None,
        deliver_at=parse_time(call.text("due"), call.broker.clock.wall_ms(), ahead=True) or None,
    )
    async with call.gateway.request(call.principal, PRODUCE, call.topic) as request:
        message_id = (await request.publish(PublishRequest([message], schema=schema)))[0].message_id
    page = url("publish", topic=call.topic)
    if await call.may(ops.RoutedTrace.of):
        page = url("trace", topic=call.topic, id=message_id)
    return Done(page, f"Published the message {message_id}.")


PAGES: Final = (
    ConsolePage("messages", ops.TopicSearch.newest, _messages, TOPIC),
    ConsolePage("search", ops.TopicSearch.page, _search, TOPIC),
    ConsolePage("backlog", ops.Subscriptions.peek, _backlog, SUBSCRIPTION),
    ConsolePage("trace", ops.RoutedTrace.of, _trace, TOPIC),
    ConsolePage("publish", ops.PUBLISHING, _publish_form, TOPIC),
)
ACTIONS: Final = (
    Action(
        "publish",
        ops.PUBLISHING,
        _publish,
        TOPIC,
        ask_if_due_is_past,
        private_fields=("payload", "properties", "key"),
    ),
)
