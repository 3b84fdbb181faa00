"""Refuses JSON that a caller sends to a topic whose schema is binary."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from broker.schemas.registry import SchemaRegistry
from broker.service.gateway.values import PublishRequest
from magnetar.concurrency.timeouts import timeout_after
from magnetar.errors import MetadataError
from magnetar.runtime.clock import Clock
from magnetar.schema_info import is_binary, refuse_json
from magnetar.topic import TopicName

REMEMBERED_S: Final = 5.0
"""How long a topic is known to accept JSON, so that its requests read no metadata."""
MAX_TOPICS: Final = 10_000
READ_TIMEOUT_S: Final = 1.0


class JsonCheck:
    def __init__(self, registry: SchemaRegistry, clock: Clock) -> None:
        self._registry = registry
        self._clock = clock
        self._accepts_until_s: dict[str, float] = {}

    async def check(self, topic: TopicName, request: PublishRequest) -> None:
        """Raise InvalidArgument. Publishing continues unchecked while the metadata is down."""
        payloads = [one.content for one in request.messages if one.content.startswith(b"{")]
        if not payloads or self._clock.monotonic_s() < self._accepts_until_s.get(topic.full, 0):
            return
        with suppress(MetadataError, TimeoutError):
            async with timeout_after(READ_TIMEOUT_S):
                history = await self._registry.history(topic)
            if is_binary(history.current):
                refuse_json(topic.full, payloads)
                return
        if len(self._accepts_until_s) >= MAX_TOPICS:
            self._accepts_until_s.clear()
        self._accepts_until_s[topic.full] = self._clock.monotonic_s() + REMEMBERED_S
