"""pika on asyncio: persistent messages, publisher confirms, and a channel for each producer."""

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import count, takewhile
from typing import Any

import pika
from pika.adapters.asyncio_connection import AsyncioConnection

PERSISTENT = pika.BasicProperties(delivery_mode=2)


async def result_of(start: Callable[[Callable[[Any], None]], object]) -> Any:
    future = asyncio.get_running_loop().create_future()
    start(future.set_result)
    return await asyncio.wait_for(future, 30)


async def connect(address: str) -> Any:
    return await result_of(partial(AsyncioConnection, pika.URLParameters(address)))


async def open_channel(connection: Any) -> Any:
    return await result_of(lambda done: connection.channel(on_open_callback=done))


class RabbitProducers:
    """`confirmed` gets the slot of each sent message, and its error or None."""

    def __init__(self, queue: str, confirmed: Callable[[int, object], None]) -> None:
        self._queue = queue
        self._report = confirmed
        self._channels: list[tuple[Any, count[int], dict[int, int]]] = []

    async def add(self, channel: Any) -> None:
        slot_by_tag: dict[int, int] = {}
        self._channels.append((channel, count(1), slot_by_tag))
        await result_of(partial(channel.confirm_delivery, partial(self._on_confirm, slot_by_tag)))

    def _on_confirm(self, slot_by_tag: dict[int, int], frame: Any) -> None:
        confirm = frame.method
        error = None if isinstance(confirm, pika.spec.Basic.Ack) else confirm
        last = confirm.delivery_tag
        for tag in [*takewhile(last.__ge__, slot_by_tag)] if confirm.multiple else [last]:
            self._report(slot_by_tag.pop(tag), error)

    def send(self, slot: int, payload: bytes, _key: str | None) -> None:
        channel, tags, slot_by_tag = self._channels[slot % len(self._channels)]
        slot_by_tag[next(tags)] = slot
        channel.basic_publish("", self._queue, payload, PERSISTENT)
