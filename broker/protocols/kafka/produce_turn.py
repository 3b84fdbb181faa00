"""Handles the small Produce requests of all connections together, once per turn of the event loop.

Each step has its own loop over the connections. Without system calls or other steps in between,
its code stays in the processor's caches.
"""

import asyncio
from typing import Protocol

from broker.protocols.kafka.apis import Header
from broker.protocols.kafka.messages.records import ProduceRequest


class Producing(Protocol):
    """The members of `KafkaConnection` that a turn uses."""

    def take_produce(self) -> tuple[Header, ProduceRequest] | None: ...

    def begin_produce(self, header: Header, request: ProduceRequest) -> None: ...

    def take_responses(self) -> bytes: ...

    def write(self, frames: bytes) -> None: ...

    def fail(self) -> None: ...


class ProduceTurn:
    """The connections of a port that have received a request, or may have a response ready."""

    def __init__(self) -> None:
        self._arrived: dict[Producing, None] = {}
        self._answered: dict[Producing, None] = {}

    def begin_soon(self, connection: Producing) -> None:
        if not self._arrived:
            asyncio.get_running_loop().call_soon(self._begin)
        self._arrived[connection] = None

    def respond_soon(self, connection: Producing) -> None:
        if not self._answered:
            asyncio.get_running_loop().call_soon(self._respond)
        self._answered[connection] = None

    def _begin(self) -> None:
        arrived, self._arrived = self._arrived, {}
        requests = []
        for connection in arrived:
            try:
                if (taken := connection.take_produce()) is not None:
                    requests.append((connection, taken))
            except Exception:
                connection.fail()
        for connection, (header, request) in requests:
            try:
                connection.begin_produce(header, request)
            except Exception:
                connection.fail()

    def _respond(self) -> None:
        answered, self._answered = self._answered, {}
        responses = []
        for connection in answered:
            try:
                responses.append((connection, connection.take_responses()))
            except Exception:
                connection.fail()
        for connection, frames in responses:
            try:
                connection.write(frames)
            except Exception:
                connection.fail()
