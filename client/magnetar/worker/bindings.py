"""Turns a declared handler into a listener of a client."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any

from magnetar.client import Client
from magnetar.handlers.handling import STOP_TIMEOUT_S
from magnetar.handlers.listener import Handler, Listener
from magnetar.handlers.listeners import is_asynchronous
from magnetar.many_topics.topic_choice import Topics
from magnetar.message import Message
from magnetar.sending.payloads import TOMBSTONE
from magnetar.sync.handlers import HandlerThreads, in_loop, in_thread
from magnetar.worker.exactly_once import ExactlyOnceListener
from magnetar.worker.function_listener import AtLeastOnceListener
from magnetar.worker.options import HandlerOptions
from magnetar.worker.outputs import Outputs, Publisher, with_keys
from magnetar.worker.signatures import Signature


@dataclass(frozen=True, slots=True)
class Binding:
    """A handler of an app, with its topics, subscription and options."""

    topics: Topics
    subscription: str
    handler: Callable[..., object]
    signature: Signature
    options: HandlerOptions
    outputs: Outputs | None


def listen(
    binding: Binding,
    client: Client,
    publisher: Publisher,
    concurrency: int,
    stack: AsyncExitStack,
) -> Listener:
    options: dict[str, Any] = {**binding.options, "schema": binding.signature.schema}
    concurrency = options.pop("concurrency", concurrency)
    stack.callback((threads := HandlerThreads(concurrency)).close)
    outputs = binding.outputs
    publisher = publisher.with_schema(outputs.schema if outputs else None)
    kind: Callable[..., Listener] = Listener
    if outputs is not None:
        kind = AtLeastOnceListener
        if outputs.transaction_timeout_s is not None:
            kind = partial(ExactlyOnceListener, timeout_s=outputs.transaction_timeout_s)
        kind = partial(kind, client=client, publisher=publisher, output=outputs.topic)
    return client._all_listeners().add(
        binding.topics,
        binding.subscription,
        _handler(binding, publisher, threads),
        consumer_type=options.pop("consumer_type"),
        concurrency=concurrency,
        stop_timeout_s=options.pop("stop_timeout_s", STOP_TIMEOUT_S),
        options=options,
        kind=kind,
    )


def _handler(binding: Binding, publisher: Publisher, threads: HandlerThreads) -> Handler:
    """Return the coroutine function that the listener calls for each message."""
    function, outputs = binding.handler, binding.outputs
    uses_loop = is_asynchronous(function) or inspect.isasyncgenfunction(function)

    def call(message: Message) -> object:
        if outputs is not None and binding.signature.misses_tombstone(message):
            return TOMBSTONE
        return function(*binding.signature.arguments(message))

    async def call_in_loop(message: Message) -> object:
        result = call(message)
        return await result if inspect.isawaitable(result) else result

    if outputs is None:
        return in_loop(call_in_loop) if uses_loop else in_thread(call, threads)

    def collect(message: Message) -> object:
        result = call(message)
        if inspect.isawaitable(result) or inspect.isasyncgen(result):
            return outputs.collect_asynchronously(result)
        return outputs.collect(result)

    async def collect_in_loop(message: Message) -> object:
        return await outputs.collect_asynchronously(call(message))

    run = in_loop(collect_in_loop) if uses_loop else in_thread(collect, threads)

    async def prepare(message: Message) -> object:
        results = with_keys(message, await run(message))
        await publisher.prepare(results, outputs.topic)
        return results

    return prepare
