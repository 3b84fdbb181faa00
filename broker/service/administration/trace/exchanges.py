"""Follows a message to the other queues that an exchange gave it to, and to its dead letter.

The copies share no id. Each is found by its key, payload and properties, near the message's time.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Final

from broker.api.internal_topics import QUEUE_SUBSCRIPTION
from broker.features.mqtt.feature import MQTT_SESSION
from broker.service.administration.cluster.inspection import OwnerTrace, TraceTarget
from broker.service.administration.limits import PAYLOAD_BYTES
from broker.service.administration.search.topic_search import TopicSearch
from broker.service.administration.search.values import SearchQuery
from magnetar.admin.inspection_values import MessageTrace, SubscriptionTrace
from magnetar.admin.topic_values import StoredMessage
from magnetar.errors import MagnetarError, OperationTimeout
from magnetar.runtime.clock import Clock

SEARCH_S: Final = 4.0
"""How long one trace searches for copies."""
NEAR_MS: Final = 2_000
"""Copies are looked for first within this time of the message."""
EARLIER_MS: Final = 300_000
"""How long before a message its copy may be stored, because of a slow queue or another clock."""
PREFIX_BYTES: Final = 256
QUEUE: Final = "queue"
NO_COPY: Final = "no copy is stored: it was consumed, is not due yet, or is older than the binding"

TraceAtOwner = Callable[[StoredMessage], Awaitable[OwnerTrace]]
IsCopy = Callable[[StoredMessage], bool]


class ExchangeTrace:
    """Completes one trace, with the permissions of the current task's principal."""

    def __init__(self, search: TopicSearch, at_owner: TraceAtOwner, clock: Clock) -> None:
        self._search = search
        self._at_owner = at_owner
        self._clock = clock
        self._until_s = clock.monotonic_s() + SEARCH_S
        self._warnings: dict[str, None] = {}

    async def completed(self, trace: MessageTrace, targets: Sequence[TraceTarget]) -> MessageTrace:
        """Return the trace with a row for each other queue, and the dead letters of all."""
        if (message := trace.message) is None or not targets:
            return trace
        own = [await self._with_letter(one, message, targets) for one in trace.subscriptions]
        others = [*trace.others]
        for target in (one for one in targets if not one.died_in):
            try:
                others += await self._in(target, message)
            except MagnetarError as error:
                others.append(_unknown(target, str(error)))
        warnings = (*trace.warnings, *self._warnings)
        return replace(trace, subscriptions=tuple(own), others=tuple(others), warnings=warnings)

    async def _in(self, target: TraceTarget, message: StoredMessage) -> list[SubscriptionTrace]:
        is_converted = not target.queue or message.partition_key != (target.key or None)

        def is_copy(one: StoredMessage) -> bool:
            is_same = is_converted or one.properties == message.properties
            return is_same and _has_payload_of(one, message)

        time_ms = message.append_timestamp
        near = await self._find(target, message, is_copy, time_ms - NEAR_MS, time_ms + NEAR_MS)
        found = near or await self._find(target, message, is_copy, time_ms - EARLIER_MS)
        if not found:
            return [_unknown(target, NO_COPY)] if target.queue else []
        if len(near) != 1:
            where = f"queue {target.queue!r}" if target.queue else target.topic
            self._warnings[f"the copy in {where} may be another message with this content"] = None
        copy = min(found, key=lambda one: abs(one.publish_timestamp - message.publish_timestamp))
        trace, targets = await self._at_owner(copy)
        if target.queue:
            rows = [
                replace(await self._with_letter(one, copy, targets), name=target.queue, kind=QUEUE)
                for one in trace.subscriptions
                if one.name == QUEUE_SUBSCRIPTION
            ]
        else:
            rows = [one for one in trace.others if one.kind == MQTT_SESSION.code]
            self._warnings |= dict.fromkeys(one for one in trace.warnings if "MQTT" in one)
        return [replace(one, topic=copy.topic_name, message_id=copy.message_id) for one in rows]

    async def _with_letter(
        self, row: SubscriptionTrace, message: StoredMessage, targets: Sequence[TraceTarget]
    ) -> SubscriptionTrace:
        """Find the letter of a message that a queue has dead-lettered, or may have."""
        is_settled = row.name == QUEUE_SUBSCRIPTION and row.state in ("dead_lettered", "unknown")
        try:
            for target in (one for one in targets if one.died_in and is_settled):
                if (letter := await self._letter(target, message)) is None:
                    continue
                row = replace(row, dead_letter_topic=target.topic, dead_letter_id=letter.message_id)
                if row.state == "unknown" and await self._has_twin(message, letter):
                    reason = "it or another message with this content was dead-lettered"
                    return replace(row, state="unknown", reason=reason)
                reason = letter.properties.get("x-last-death-reason", "")
                return replace(row, state="dead_lettered", reason=reason)
        except MagnetarError as error:
            self._warnings[f"a dead letter may be missing from this trace: {error}"] = None
        return row

    async def _letter(self, target: TraceTarget, message: StoredMessage) -> StoredMessage | None:
        def is_letter(one: StoredMessage) -> bool:
            is_from_here = one.properties.get("x-last-death-queue") == target.died_in
            own = (pair for pair in message.properties.items() if "death" not in pair[0])
            kept = all(one.properties.get(name, value) == value for name, value in own)
            return is_from_here and kept and _has_payload_of(one, message)

        found = await self._find(target, message, is_letter, message.append_timestamp - NEAR_MS)
        return next(iter(found), None)

    async def _has_twin(self, message: StoredMessage, letter: StoredMessage) -> bool:
        def is_twin(one: StoredMessage) -> bool:
            is_other = one.message_id != message.message_id
            return (
                is_other and one.properties == message.properties and _has_payload_of(one, message)
            )

        queue = TraceTarget(message.topic_name, "", message.partition_key or "")
        since_ms, until_ms = (
            message.append_timestamp - EARLIER_MS,
            letter.append_timestamp + NEAR_MS,
        )
        return bool(await self._find(queue, message, is_twin, since_ms, until_ms))

    async def _find(
        self,
        target: TraceTarget,
        message: StoredMessage,
        is_copy: IsCopy,
        since_ms: int,
        until_ms: int = 0,
    ) -> list[StoredMessage]:
        """Return the copies in the first step of a search that has any. Raises MagnetarError."""
        query = SearchQuery(
            target.key or None,
            message.data[:PREFIX_BYTES],
            since_ms=max(since_ms, 0),
            until_ms=until_ms,
            delayed=False,
            max_data_bytes=PAYLOAD_BYTES,
        )
        token = ""
        while self._clock.monotonic_s() < self._until_s:
            page = await self._search.page(target.topic, query, dead_letters=False, page=token)
            found = [*filter(is_copy, page.messages)]
            if found or not (token := page.next_page):
                return found
        raise OperationTimeout(f"{target.topic} was not searched within {SEARCH_S:g} s")


def _has_payload_of(one: StoredMessage, message: StoredMessage) -> bool:
    return (one.data_bytes, one.data) == (message.data_bytes, message.data)


def _unknown(target: TraceTarget, reason: str) -> SubscriptionTrace:
    kind = QUEUE if target.queue else MQTT_SESSION.code
    name = target.queue or target.key
    return SubscriptionTrace(name, "unknown", reason=reason, kind=kind, topic=target.topic)
