"""Traces a message at its owner, and adds its copies in dead-letter topics and queues."""

from dataclasses import replace
from typing import Final

from broker.api.single_ids import stored_place
from broker.features.queues.routing.names import queue_name
from broker.service.administration.cluster.inspection import OwnerTrace
from broker.service.administration.limits import PAYLOAD_BYTES
from broker.service.administration.operation import reads
from broker.service.administration.routing import Routing
from broker.service.administration.search.topic_search import TopicSearch
from broker.service.administration.search.values import SearchQuery
from broker.service.administration.topics.catalog import AdministeredCatalog
from broker.service.administration.trace.causes import OPEN_STATES
from broker.service.administration.trace.exchanges import QUEUE, ExchangeTrace
from magnetar import dead_letter
from magnetar.admin.inspection_values import MessageTrace, SubscriptionTrace
from magnetar.admin.topic_values import StoredMessage
from magnetar.dead_letter import DeadLetter
from magnetar.errors import InvalidArgument, MagnetarError, MessageNotFound
from magnetar.message_id import MessageId
from magnetar.runtime.clock import Clock
from magnetar.scheduled_id import ScheduledId
from magnetar.topic import TopicName

DEAD_LETTERS_S: Final = 3.0
"""How long one trace searches dead-letter topics."""
CLOCK_SKEW_MS: Final = 300_000
"""How much earlier than its original a dead letter may seem to be stored, by another clock."""
_SETTLED: Final = ("dead_lettered", "unknown", "filtered")
"""The states of a message that may have a dead letter."""


class RoutedTrace:
    def __init__(
        self,
        routing: Routing,
        catalog: AdministeredCatalog,
        search: TopicSearch,
        clock: Clock,
    ) -> None:
        self._routing = routing
        self._catalog = catalog
        self._search = search
        self._clock = clock

    @reads("messages.trace")
    async def of(self, topic: str, message_id: MessageId | ScheduledId) -> MessageTrace:
        """Trace a message. Raises MessageNotFound or InvalidArgument."""
        names = await self._routing.names(topic)
        name = next((one for one in names if one.partition == message_id.partition), None)
        if name is None:
            raise InvalidArgument(f"message {message_id} is not in any partition of {topic}")
        trace, targets = await self._at_owner(name, message_id)
        if trace.message is not None:
            message_id = trace.message.message_id
        elif isinstance(message_id, MessageId):
            entry_id, index = stored_place(message_id.entry_id, max(message_id.batch_index, 0))
            message_id = replace(message_id, entry_id=entry_id, batch_index=index)
        trace = await self._with_dead_letters(trace, name, str(message_id))
        is_done = all(one.state not in OPEN_STATES for one in trace.subscriptions)
        if trace.state == "deleted" and is_done and trace.message is None and not trace.warnings:
            raise MessageNotFound(
                f"message {message_id} of {name.full} never existed, or it was deleted when no"
                " subscription needed it any more"
            )
        exchanges = ExchangeTrace(self._search, self._of_copy, self._clock)
        trace = await exchanges.completed(trace, targets)
        named = (
            replace(x, name=queue_name(name)) if x.kind == QUEUE else x for x in trace.subscriptions
        )
        return replace(trace, subscriptions=tuple(named))

    async def _at_owner(self, name: TopicName, message_id: MessageId | ScheduledId) -> OwnerTrace:
        return await self._routing.at_owner(
            name, lambda owner, full: owner.inspection.trace(full, message_id)
        )

    async def _of_copy(self, copy: StoredMessage) -> OwnerTrace:
        return await self._at_owner(TopicName.parse(copy.topic_name), copy.message_id)

    async def _with_dead_letters(
        self, trace: MessageTrace, name: TopicName, message_id: str
    ) -> MessageTrace:
        stored_ms = trace.message.append_timestamp if trace.message else 0
        query = SearchQuery(
            where=f"{dead_letter.MESSAGE_ID} = '{message_id}'",
            since_ms=max(stored_ms - CLOCK_SKEW_MS, 0),
            delayed=False,
            failed_in=name.full,
            max_data_bytes=PAYLOAD_BYTES,
        )
        topics = {one.dead_letter_topic for one in trace.subscriptions if one.state in _SETTLED}
        until_s = self._clock.monotonic_s() + DEAD_LETTERS_S
        letters: list[StoredMessage] = []
        warnings = [*trace.warnings]
        for topic in await self._catalog.existing_among(sorted(topics)):
            if problem := await self._collect(topic, query, until_s, letters):
                warnings.append(
                    f"a dead letter in {topic} may be missing from this trace: {problem}"
                )
        return replace(
            trace,
            message=trace.message or next(iter(letters), None),
            subscriptions=tuple(_with_letter(one, letters) for one in trace.subscriptions),
            warnings=tuple(warnings),
        )

    async def _collect(
        self, topic: str, query: SearchQuery, until_s: float, letters: list[StoredMessage]
    ) -> str:
        """Add the topic's matches to `letters`. Return why some may be missing, or ""."""
        if not await self._search.may_search(topic):
            return "you may not consume that topic"
        token = ""
        while self._clock.monotonic_s() < until_s:
            try:
                page = await self._search.page(topic, query, dead_letters=False, page=token)
            except MagnetarError as error:
                return str(error)
            letters += page.messages
            if not (token := page.next_page):
                return ""
        return f'the topic is too long; use `magnetar search --where "{query.where}"` on it'


def _with_letter(trace: SubscriptionTrace, letters: list[StoredMessage]) -> SubscriptionTrace:
    for message in reversed(letters) if trace.state in _SETTLED else ():
        letter = DeadLetter.of(message.properties)
        if letter is not None and letter.subscription == trace.name:
            return replace(
                trace,
                state="dead_lettered",
                failures=letter.attempts,
                reason=letter.reason,
                dead_letter_id=message.message_id,
            )
    return trace
