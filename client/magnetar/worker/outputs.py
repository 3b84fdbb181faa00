"""Publishes the results of a function."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from contextlib import aclosing
from dataclasses import KW_ONLY, dataclass
from functools import lru_cache
from typing import Any, Final, Generic, NamedTuple

from magnetar.errors import InvalidArgument, MagnetarError
from magnetar.message import Message
from magnetar.runtime.clock import SystemClock
from magnetar.schema import Schema, Value, encoded, schema_for
from magnetar.sending.batch import Options
from magnetar.sending.producer_cache import ProducerCache
from magnetar.sending.send_options import options_of
from magnetar.sending.ticket import Ticket
from magnetar.topic import TopicName

MAX_OUTPUTS: Final = 100_000
"""The max number of results per input. They are all held in memory until the function returns."""


@dataclass(frozen=True, slots=True)
class Output(Generic[Value]):
    """A result of a function, with its own topic or options; see `App.function`.

    Args:
        value: The result.
        topic: The topic to publish it to. The default is the function's `output`.
        partition_key: Replaces the input's partition key and ordering key.
        properties: The output's properties. Those of the input are not copied.
        tag: A label by which consumers can select the output.
    """

    value: Value
    _: KW_ONLY
    topic: str | None = None
    partition_key: str | None = None
    properties: Mapping[str, str] | None = None
    tag: str | None = None


class Encoded(NamedTuple):
    topic: str
    payload: bytes
    options: Options


_CLOCK: Final = SystemClock()  # never read, because outputs have no delay
_cached_schema_for = lru_cache(256)(schema_for)


@dataclass(frozen=True, slots=True)
class Outputs:
    """Encodes one function's results as they come, because a generator may reuse its object."""

    topic: str
    schema: Schema | None

    def collect(self, result: object) -> list[Encoded]:
        """Encode what a function has returned, or what the returned generator yields."""
        found: list[Encoded] = []
        if isinstance(result, Iterator):
            for one in result:
                self._add(found, one)
        else:
            self._add(found, result)
        return found

    async def collect_asynchronously(self, result: object) -> list[Encoded]:
        """Like `collect`, but also for a coroutine or an asynchronous generator."""
        while inspect.isawaitable(result):
            result = await result
        if not inspect.isasyncgen(result):
            return self.collect(result)
        found: list[Encoded] = []
        async with aclosing(result):
            async for one in result:
                self._add(found, one)
        return found

    def _add(self, found: list[Encoded], result: object) -> None:
        if result is None:
            return
        if len(found) >= MAX_OUTPUTS:
            raise InvalidArgument(
                f"the function has yielded more than {MAX_OUTPUTS:,} results for one message; split"
                " the work over several messages"
            )
        output: Output[Any] = result if isinstance(result, Output) else Output(result)
        kind: Any = type(output.value)
        topic = self.topic if output.topic is None else TopicName.parse(output.topic).full
        payload = encoded(self.schema or _cached_schema_for(kind), output.value)
        options = options_of(_CLOCK, output.properties, output.partition_key, tag=output.tag)
        found.append(Encoded(topic, payload, options))


async def publish(producers: ProducerCache, source: Message, outputs: list[Encoded]) -> None:
    """Publish the outputs in order, and wait until all are durable."""
    tickets: list[Ticket] = []
    try:
        for topic, payload, options in outputs:
            keys = source if options.partition_key is None else options
            ticket = await producers.send(
                topic,
                payload,
                options.properties or {},
                keys.partition_key,
                ordering_key=keys.ordering_key,
                tag=options.tag,
            )
            tickets.append(ticket)
    except Exception:
        await _durable(tickets)  # or a retry could overtake these
        raise
    await _durable(tickets)


async def _durable(tickets: list[Ticket]) -> None:
    """Wait for every ticket, so that none of their errors stays unreported. Raise the first."""
    errors: list[MagnetarError] = []
    for ticket in tickets:
        try:
            await ticket
        except MagnetarError as error:
            errors.append(error)
    if errors:
        raise errors[0]
