"""Dead letters: the topics that have some, their reasons, and redriving them."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from broker.access.rules import Resource
from broker.api.requests import NotPermitted, RedriveRequest
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    TOPIC,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.protocols.http.console.pages.dead_letter_queues import (
    DeadLetterQueue,
    dead_letter_queues,
)
from broker.protocols.http.console.pages.reason_groups import ESCAPE, grouped
from broker.protocols.http.console.pages.topic_pages import topic_listing
from broker.selector import MessageFilter, parse_filter
from broker.selector.like import LikePattern
from broker.service.administration import operations as ops
from broker.service.administration.limits import PEEK_MESSAGES_MAX
from broker.service.doctor.findings import counted, short_name
from broker.service.monitoring.usage import TopicUsage
from magnetar import dead_letter
from magnetar.dead_letter import REDRIVE, DeadLetter
from magnetar.errors import MagnetarError, MessageNotFound, ResourceInUse, SubscriptionNotFound
from magnetar.message_id import MessageId
from magnetar.topic import TopicName

MAX_EXAMINED: Final = 5_000
"""The number of dead letters, oldest first, that a page groups by reason."""
MAX_PEEKS: Final = 10
MAX_REDRIVEN: Final = 100_000
"""The number of dead letters that one click moves."""
STALL_TIMEOUT_S: Final = 10.0
PAGE_ROWS: Final = 10
MAX_CANDIDATES: Final = 10
"""The number of dead-letter topics that are examined for letters of deleted subscriptions."""
CANDIDATE_LETTERS: Final = 10
_GONE: Final = "nothing was redriven: these dead letters no longer wait here; reload the page"
_SELECTORS: Final = {
    "reason": dead_letter.REASON,
    "id": dead_letter.MESSAGE_ID,
    "origin": dead_letter.TOPIC,
    "failed-in": dead_letter.SUBSCRIPTION,
}
"""The query parameters that select dead letters, and the properties that they are compared with."""


class Letter(NamedTuple):
    message_id: MessageId
    failure: DeadLetter
    offset: int | None


async def _topics(call: PageCall) -> Values:
    usage = await call.administration.cluster.usage()
    topics = (one for one in usage.topics if one.dead_letters)
    return {
        "usage": usage,
        "topics": topic_listing(call, topics, "-dead"),
        "queues": await _queues(call, usage.topics),
        "forbidden": (),
    }


async def _queues(
    call: PageCall, topics: Sequence[TopicUsage], source: str | None = None
) -> Listing[DeadLetterQueue]:
    """List the dead-letter queues of all queues, or of the queue `source` if that is not empty."""
    rows: list[DeadLetterQueue] = []
    unanswered: Mapping[str, str] = {}
    if source != "":
        with suppress(NotPermitted):
            topologies, unanswered = await call.administration.queue_lists.topologies(
                call.namespace
            )
            usage = {one.name: one for one in topics}
            for namespace, topology in topologies.items():
                queues = (one for one in topology.queues.values() if source in (None, one.name))
                rows += await dead_letter_queues(namespace, topology, queues, usage)
    columns = {"name": lambda one: one.name, "messages": lambda one: one.messages or 0}
    listing = Listing("queues", rows, call.query, columns, "-messages")
    listing.unanswered = unanswered
    return listing


async def _of_former_subscriptions(call: PageCall, others: Iterable[str]) -> set[str]:
    """Return the dead-letter topics whose oldest letters are from the topic of the request."""
    namespace = f"persistent://{call.namespace}/"
    usual = namespace + TopicName.parse(call.topic).local
    nearby = (one for one in others if one.startswith(namespace))
    found = set()
    for name in sorted(nearby, key=lambda one: (not one.startswith(usual), one))[:MAX_CANDIDATES]:
        with suppress(MagnetarError):  # the page links to the list of all
            for one in await call.administration.subscriptions.peek(
                name, REDRIVE, CANDIDATE_LETTERS
            ):
                origin = TopicName.parse(one.properties.get(dead_letter.TOPIC, name))
                if origin.base.full == call.topic:
                    found.add(name)
    return found


async def _oldest(call: PageCall) -> tuple[list[Letter], int]:
    """Return the oldest dead letters that wait for a redrive, and the number of all that wait."""
    subscriptions = call.administration.subscriptions
    total = (await subscriptions.stats(call.topic, REDRIVE)).backlog_messages
    letters: list[Letter] = []
    last: dict[int, MessageId] = {}
    for _ in range(MAX_PEEKS):
        found = await subscriptions.peek(
            call.topic, REDRIVE, PEEK_MESSAGES_MAX, after=[*last.values()]
        )
        for message in found:
            last[message.message_id.partition] = message.message_id
            if failure := DeadLetter.of(message.properties):
                letters.append(Letter(message.message_id, failure, message.offset))
        if not found or len(letters) >= min(total, MAX_EXAMINED):
            break
    return letters, total


async def _dead_letters(call: PageCall) -> Values:
    with suppress(SubscriptionNotFound):
        letters, total = await _oldest(call)
        reasons = grouped(one.failure.reason for one in letters)
        by_count = {"reason": lambda one: one.text, "count": lambda one: one.letters}
        by_time = {
            "reason": lambda one: one.failure.reason,
            "time": lambda one: one.failure.failed_at_ms,
        }
        return {
            "total": total,
            "reasons": Listing("reasons", reasons, call.query, by_count, "-count", PAGE_ROWS),
            "letters": Listing("letters", letters, call.query, by_time, "time", 2 * PAGE_ROWS),
        }
    stats = await call.administration.topics.stats(call.topic)
    targets = {one.dead_letter_topic for one in stats.subscriptions}
    usage = await call.administration.cluster.usage()
    holders = {one.name: one for one in usage.topics if one.dead_letters}
    targets |= await _of_former_subscriptions(call, holders.keys() - targets)
    return {
        "template": "dead-letter-topics",
        "usage": usage,
        "topics": topic_listing(call, (holders[x] for x in targets & holders.keys()), "-dead"),
        "queues": await _queues(call, usage.topics, stats.queue),
        "forbidden": [
            name
            for name in sorted(filter(None, targets))[:MAX_CANDIDATES]
            if not await call.may(ops.Topics.stats, Resource.named(topic=name))
        ],
    }


def _selected(call: PageCall) -> dict[str, str]:
    """Return the properties that the dead letters to move must have."""
    selected = {name: call.query[key] for key, name in _SELECTORS.items() if key in call.query}
    return selected | ({dead_letter.REASON: ""} if "no-reason" in call.query else {})


def _filter(call: PageCall) -> MessageFilter | None:
    conditions = [f"{name} = {_literal(value)}" for name, value in _selected(call).items()]
    if "like" in call.query:
        pattern = _literal(call.query["like"])
        conditions.append(f"{dead_letter.REASON} LIKE {pattern} ESCAPE '{ESCAPE}'")
    return parse_filter("*", " AND ".join(conditions))


def _literal(text: str) -> str:
    return "'{}'".format(text.replace("'", "''"))


async def _ask_to_redrive(call: PageCall) -> Question:
    _filter(call)  # an invalid pattern is refused before the question
    (letters, total), selected = await _oldest(call), _selected(call)
    like = LikePattern(call.query.get("like", "%"), ESCAPE)
    matching = sum(
        selected.items() <= one.failure.properties().items()
        and bool(like.matches(one.failure.reason))
        for one in letters
    )
    is_part = bool(selected) or "like" in call.query
    count = min(matching if is_part else total, MAX_REDRIVEN)
    if not count and len(letters) >= total:
        raise MessageNotFound(_GONE)
    amount = counted(count, "dead letter")
    is_estimate = is_part and len(letters) < total and dead_letter.MESSAGE_ID not in selected
    return Question(
        f"Redrive from {short_name(call.topic)}?",
        f"This publishes {'at least ' * bool(is_estimate)}{amount} to the original topic again."
        " Only the subscription that failed a message gets it.",
        "Redrive",
        {} if is_estimate else {"limit": str(count)},
    )


async def _redrive(call: PageCall) -> Done:
    limit = call.number("limit", 0, MAX_REDRIVEN) or MAX_REDRIVEN
    request = RedriveRequest(call.topic, REDRIVE, "", _filter(call), limit, STALL_TIMEOUT_S)
    done = await call.administration.dead_letters.redrive(request)
    notice = f"Redrove {counted(done.moved, 'dead letter')}."
    if done.refused or done.without_target:
        reason = done.problem or "they name no original topic; use `magnetar dlq redrive --to`"
        raise ResourceInUse(f"{notice} {done.refused + done.without_target:,} remain: {reason}")
    if not done.moved:
        raise MessageNotFound(_GONE)
    return Done(url("dead-letters", topic=call.topic), notice)


PAGES: Final = (
    ConsolePage("dead-letter-topics", ops.ClusterView.usage, _topics),
    ConsolePage("dead-letters", ops.Subscriptions.peek, _dead_letters, TOPIC, subscription=REDRIVE),
)
ACTIONS: Final = (
    Action(
        "redrive", ops.DeadLetters.redrive, _redrive, TOPIC, _ask_to_redrive, subscription=REDRIVE
    ),
)
