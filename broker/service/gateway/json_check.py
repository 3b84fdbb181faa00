"""Refuses JSON that a caller sends to a topic whose schema is binary."""

import asyncio
from contextlib import suppress
from typing import Final

from cachetools import TTLCache

from broker.schemas.registry import SchemaRegistry
from broker.service.gateway.values import PublishRequest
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
        self._accepting = TTLCache[str, None](MAX_TOPICS, REMEMBERED_S, clock.monotonic_s)

    async def check(self, topic: TopicName, request: PublishRequest) -> None:
        """Raise InvalidArgument. Publishing continues unchecked while the metadata is down."""
        payloads = [one.content for one in request.messages if one.content.startswith(b"{")]
        if not payloads or topic.full in self._accepting:
            return
        with suppress(MetadataError, TimeoutError):
            async with asyncio.timeout(READ_TIMEOUT_S):
                history = await self._registry.history(topic)
            if is_binary(history.current):
                refuse_json(topic.full, payloads)
                return
        self._accepting[topic.full] = None
