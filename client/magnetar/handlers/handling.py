"""The part of a client that binds functions to topics."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, TypeVar

from magnetar.enums import ConsumerType
from magnetar.errors import InvalidArgument
from magnetar.handlers.listener import Handler
from magnetar.handlers.listeners import Listeners, Subscribe, is_asynchronous
from magnetar.handlers.requests import Replier, Requests
from magnetar.handlers.sigterm import sigterm_event
from magnetar.links.connection import Connections
from magnetar.many_topics.topic_choice import Topics
from magnetar.message import Message
from magnetar.redelivery_backoff import Delay
from magnetar.sending.partitioned_producer import AnyProducer

Function = TypeVar("Function", bound=Handler)

ReplierFunction = TypeVar("ReplierFunction", bound=Replier)

STOP_TIMEOUT_S = 30.0
REQUEST_TIMEOUT_S = 10.0


class Handling:
    """A part of Client."""

    _listeners: Listeners | None = None

    _requests: Requests | None = None

    subscribe: Subscribe
    """See Client."""
    create_producer: Callable[..., Coroutine[Any, Any, AnyProducer]]
    """See Client."""
    _connections: Connections

    def on(
        self,
        topics: Topics | None,
        subscription: str,
        *,
        consumer_type: ConsumerType = ConsumerType.Shared,
        concurrency: int = 1,
        stop_timeout_s: float = STOP_TIMEOUT_S,
        **options: Any,
    ) -> Callable[[Function], Function]:
        """Bind an `async def handler(message)` to a subscription; `run` serves it.

        A message is acknowledged when its handler returns. If the handler raises, the message is
        delivered again, with the text of the exception as the reason. All options of `subscribe`
        are accepted, such as `redelivery_backoff`, `dead_letter_policy`, or a `pattern` with None
        for `topics`. Up to `concurrency` messages are handled at a time; unless the subscription is
        shared, messages with the same key are handled one after the other.

        On a stop, running handlers have `stop_timeout_s` to finish and are then cancelled. Other
        messages go to other consumers, or are delivered after the next start.

        A new subscription starts at `initial_position`; the stored messages that it skips are
        counted in a warning.
        """

        def bind(handler: Function) -> Function:
            self._all_listeners().add(
                topics,
                subscription,
                handler,
                consumer_type=consumer_type,
                concurrency=concurrency,
                stop_timeout_s=stop_timeout_s,
                options=options,
            )
            return handler

        return bind

    async def run(self) -> None:
        """Run all handlers until `stop_listeners` is called, their topics end, or this is
        cancelled. In the main thread SIGTERM stops them too, and this returns, unless the program
        has its own handler for that signal.

        Raises InvalidArgument if there is no handler, and the error that ended one of them. When it
        returns or raises, all handlers are stopped, and the messages they handled are acknowledged.
        """
        with sigterm_event(asyncio.get_running_loop()) as stop:
            await self._all_listeners().run(stop)

    async def start_listeners(self) -> None:
        """Run the handlers bound so far in the background; raises what `subscribe` raises."""
        await self._all_listeners().start()

    async def stop_listeners(self) -> None:
        """Let running handlers finish, and give back the other messages. `run` then returns.

        In a handler this returns at once, and the stop ends after that handler.
        """
        if self._listeners is not None:
            await self._listeners.stop()

    async def request(
        self,
        topic: str,
        content: bytes,
        timeout: Delay = REQUEST_TIMEOUT_S,
        *,
        properties: Mapping[str, str] | None = None,
        partition_key: str | None = None,
    ) -> Message:
        """Send a request and wait for the reply; see `reply` for the other side.

        `timeout` is in seconds or a timedelta. Raises OperationTimeout if there is no reply in
        time; the request then expires. Raises RequestFailed if the handler raised, and what `send`
        raises.
        """
        return await self._all_requests().request(
            topic, content, timeout, properties, partition_key
        )

    def reply(
        self,
        topics: Topics | None,
        subscription: str = "repliers",
        *,
        concurrency: int = 1,
        **options: Any,
    ) -> Callable[[ReplierFunction], ReplierFunction]:
        """Bind an `async def handler(message)` that returns the reply to each request: bytes, a
        Reply with properties, or None. The options are those of `on`. If the handler raises, or
        its reply cannot be sent, the requester gets the error, and the request is not handled
        again. A request whose timeout has passed is not handled.
        """
        consumer_type = options.pop("consumer_type", ConsumerType.Shared)
        stop_timeout_s = options.pop("stop_timeout_s", STOP_TIMEOUT_S)

        def bind(handler: ReplierFunction) -> ReplierFunction:
            if not is_asynchronous(handler):
                raise InvalidArgument(
                    "a handler is an `async def`; plain functions are for magnetar.sync"
                )
            self._all_listeners().add(
                topics,
                subscription,
                self._all_requests().replier(handler),
                consumer_type=consumer_type,
                concurrency=concurrency,
                stop_timeout_s=stop_timeout_s,
                options=options,
                expiry_clock=self._connections.clock,
            )
            return handler

        return bind

    async def reply_to(
        self, request: Message, content: bytes, properties: Mapping[str, str] | None = None
    ) -> None:
        """Reply to a request that was received without `reply`; returns when the reply is sent.

        Raises InvalidArgument if the message does not ask for a reply, or asks a client with
        credentials for one in another tenant, and what `send` raises.
        """
        await self._all_requests().reply(request, content, properties)

    @property
    def late_replies(self) -> int:
        """Number of replies that arrived after their requests had timed out."""
        return 0 if self._requests is None else self._requests.late_replies

    @property
    def _in_handler(self) -> bool:
        return self._listeners is not None and self._listeners.in_handler

    async def _stop_handling(self) -> None:
        """Stop the handlers first, since they may still send requests and replies."""
        try:
            await self.stop_listeners()
        finally:
            if self._requests is not None:
                await self._requests.close()

    def _all_requests(self) -> Requests:
        if self._requests is None:
            settings = self._connections.settings
            self._requests = Requests(
                self.subscribe,
                self.create_producer,
                self._connections.random,
                authenticated=bool(settings.authentication or settings.tls.certificate),
            )
        return self._requests

    def _all_listeners(self) -> Listeners:
        if self._listeners is None:
            self._listeners = Listeners(self.subscribe)
        return self._listeners
