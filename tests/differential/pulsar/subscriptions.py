"""Tracks which messages are due, so that a step can wait for them.

A message that arrives without being due is part of the observation of that step or a later one.
"""

import time
import zlib
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from broker.protocols.pulsar.index_support import CONFIRM_S
from tests.differential.pulsar.java import PATIENCE_S, Remote
from tests.differential.subject import Observation
from tests.support.waiting import WaitTimeout, eventually

Message = dict[str, Any]
"""The fields of `Driver.describe`."""
SHARED = ("Shared", "Key_Shared")

until = partial(eventually, timeout_s=PATIENCE_S, pause_s=0.03)


@dataclass(frozen=True)
class Sent:
    """A stored message. Its number is its index in the session's log."""

    receipt: Remote
    form: str
    is_first_of_step: bool


def number_of(message: Message) -> int:
    return int(message["properties"]["number"])


def content_of(message: Message) -> str:
    topic = message["topic"].rpartition("/")[2]
    checksum = zlib.crc32(repr(message["value"]).encode())
    fields = (message[name] for name in ("key", "event_time", "sequence_id"))
    return " ".join(map(str, (topic, checksum, *fields, *sorted(message["properties"].items()))))


@dataclass
class Subscription:
    java: Remote
    backlog: set[int]
    run_started_s: float
    kind: str = ""
    has_failures: bool = False
    consumers: list[Remote] = field(default_factory=list)
    held: dict[int, Message] = field(default_factory=dict)
    """The messages that were received and are not acknowledged, in the order of their arrival."""
    acknowledged: set[int] = field(default_factory=set)
    ids: dict[int, list[int]] = field(default_factory=dict)

    def remove(self, numbers: Iterable[int]) -> None:
        for number in list(numbers):
            self.backlog.discard(number)
            self.held.pop(number, None)
            self.acknowledged.add(number)

    async def close(self) -> None:
        while self.consumers:
            await self.consumers.pop().close()
        self.held.clear()

    @asynccontextmanager
    async def reconnecting(self) -> AsyncIterator[None]:
        """Wait until the broker has closed each consumer. None gets permits before all are back."""
        before = {}
        for consumer in self.consumers:
            await consumer.pause()
            for part in await self.java.partsOf(consumer):
                before[part] = await part.getLastDisconnectedTimestamp()

        async def is_back(part: Remote) -> bool:
            has_left = await part.getLastDisconnectedTimestamp() != before[part]
            return has_left and await part.isConnected()

        yield
        for part in before:
            await until(partial(is_back, part), what="a reconnect")
        self.held.clear()
        for consumer in self.consumers:
            await self.java.drain(consumer)
        for consumer in self.consumers:
            await consumer.resume()

    async def receive(self) -> Observation:
        """Wait until the consumers hold the whole backlog, and describe what has arrived."""
        arrived: dict[int, Message] = {}
        repeated = set()

        async def has_all() -> bool:
            for consumer in self.consumers:
                for message in await self.java.drain(consumer):
                    number = number_of(message)
                    if number in self.acknowledged:
                        repeated.add(number)
                        await consumer.acknowledge(message["object"])
                        continue
                    if number in self.held:
                        repeated.add(number)
                    else:
                        arrived[number] = message
                    self.held[number] = message | {"consumer": consumer}
            return self.backlog <= self.held.keys()

        try:
            await until(has_all)
        except WaitTimeout:
            raise WaitTimeout(f"{self.kind} lacks {self.backlog - self.held.keys()}") from None
        seen = {"messages": {}, "order": {}, "changed_ids": [], "repeated": sorted(repeated)}
        for number, message in arrived.items():
            seen["messages"][str(number)] = content_of(message)
            if self.ids.setdefault(number, message["id"]) != message["id"]:
                seen["changed_ids"].append(number)
            if self.kind not in SHARED:
                seen["order"].setdefault(message["topic"].rpartition("/")[2], []).append(number)
            elif self.kind == "Key_Shared" and len(self.consumers) == 1:
                # With more consumers, Pulsar routes a batch by its first key.
                seen["order"].setdefault(str(message["key"]), []).append(number)
        if self.kind in SHARED and time.monotonic() - self.run_started_s > CONFIRM_S:
            # On a slow machine, the broker may have taken parts of batches back, as is listed.
            del seen["changed_ids"], seen["repeated"]
        return {name: value for name, value in seen.items() if value}
