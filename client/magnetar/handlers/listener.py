"""Runs one handler on a subscription, and acknowledges or negatively acknowledges each message."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from dataclasses import dataclass
from typing import Any

from magnetar.concurrency.shielded import shield
from magnetar.errors import EndOfTopic, MagnetarError
from magnetar.handlers.adaptive_prefetch import AdaptivePrefetch
from magnetar.handlers.key_queues import KeyQueues, PartitionQueues
from magnetar.message import Message
from magnetar.receiving.consuming import Consumer
from magnetar.receiving.keyed_queue import key_of
from magnetar.runtime.clock import Clock

WAITING_A_HANDLER = 16
"""Limits how many messages may wait for an earlier message with the same key to be handled.

A listener's limit is this number multiplied by its `concurrency`.
"""
CANCEL_TIMEOUT_S = 5.0
"""The time that a cancelled handler has to finish."""
ACKNOWLEDGE_TIMEOUT_S = 5.0
"""How long a stopping listener waits for its acknowledgements to become durable."""
GENERATOR_ERROR = (
    "the handler is a generator, so calling it runs none of its code; remove the `yield`"
)

Handler = Callable[[Message], Coroutine[Any, Any, object]]
Subscribe = Callable[[], Awaitable[Consumer]]

_log = logging.getLogger(__name__)
_CALL: ContextVar[asyncio.Task[Any] | None] = ContextVar("magnetar handler call", default=None)
"""The task of the current handler call. Tasks and threads that the handler starts inherit it."""


class HandlerInterrupted(Exception):
    """Replaces a handler's exception that would break the event loop, such as SystemExit."""


@dataclass(slots=True)
class _Call:
    """One call of a handler, together with the message that is being handled."""

    message: Message
    started: bool = True
    interrupted: bool = False
    """Whether the call was cancelled because the listener is stopping."""


class Listener:
    """Calls a handler for each message of a subscription.

    A message is acknowledged when the handler returns, and negatively acknowledged if it raises.

    Args:
        concurrency: The maximum number of messages that are handled at a time.
        keeps_order: Whether messages with the same key are handled one after the other.
        holds_keys: Whether later messages with a failed message's key wait for its redelivery.
        holds_all: Whether the other later messages of its partition wait too.
        stop_timeout_s: How long running handlers may take to finish when the listener stops.
        max_deliveries: The limit of the listener's dead-letter policy, for the log, or 0.
        speed_clock: If given, the listener prefetches only what it will handle soon by this clock.
        expiry_clock: If given, messages that have expired by this clock go back to the broker.
    """

    def __init__(
        self,
        name: str,
        subscribe: Subscribe,
        handler: Handler,
        *,
        concurrency: int,
        keeps_order: bool,
        holds_keys: bool,
        holds_all: bool,
        stop_timeout_s: float,
        max_deliveries: int = 0,
        speed_clock: Clock | None = None,
        expiry_clock: Clock | None = None,
    ) -> None:
        self.name = name
        self._open_consumer = subscribe
        self._max_deliveries = max_deliveries
        self._speed_clock = speed_clock
        self._prefetch: AdaptivePrefetch | None = None
        self._handler = handler
        self._concurrency = concurrency
        self._holds_keys = holds_keys
        self._stop_timeout_s = stop_timeout_s
        ordered_by_key = keeps_order and concurrency > 1
        queues = PartitionQueues if holds_all and ordered_by_key else KeyQueues
        self._queues = queues(_key_of if ordered_by_key else _no_key)
        self._max_waiting = concurrency * WAITING_A_HANDLER if ordered_by_key else 0
        self._expiry_clock = expiry_clock
        self._context = Context()
        self._running: dict[asyncio.Task[None], _Call] = {}
        self._capacity_freed = asyncio.Event()
        self._consumer: Consumer | None = None
        self._fetching: asyncio.Task[None] | None = None
        self._stopping: asyncio.Task[None] | None = None
        self._last_acknowledgement: Awaitable[None] | None = None
        self._failures: list[tuple[Message, str]] = []
        """The messages whose handler failed while the listener was stopping, each with the
        reason.
        """
        self._interrupted: list[Message] = []
        """Messages whose handlers were cancelled by a stop. They do not count as failed."""
        self.handled = 0
        """Number of messages whose handler succeeded."""
        self.failed = 0

    @property
    def consumer(self) -> Consumer | None:
        """The listener's consumer, or None before the first start."""
        return self._consumer

    @property
    def started(self) -> bool:
        """Whether the listener was started since the last `stop`."""
        return self._fetching is not None

    @property
    def stopping(self) -> bool:
        """Whether a stop has begun and not ended."""
        return self._stopping is not None

    @property
    def is_calling(self) -> bool:
        """Whether the caller runs inside one of this listener's handler calls."""
        return _CALL.get() in self._running

    async def start(self) -> None:
        """Subscribe and start handling messages. Errors of `subscribe` propagate."""
        self._consumer = await self._subscribe()
        self._consumer.poison_guard.for_handlers = True
        self._context = copy_context()
        self._fetching = asyncio.get_running_loop().create_task(
            self._fetch(self._consumer), name=f"magnetar listener {self.name}"
        )
        self._fetching.add_done_callback(self._log_error)

    async def _subscribe(self) -> Consumer:
        consumer = await self._open_consumer()
        if self._speed_clock is not None:
            self._prefetch = AdaptivePrefetch(
                consumer, concurrency=self._concurrency, clock=self._speed_clock
            )
        return consumer

    async def finished(self) -> None:
        """Wait until the listener is stopped or its topic ends.

        If the listener failed, raise the error that ended it.
        """
        if (fetching := self._fetching) is not None:
            await asyncio.wait({fetching})
            if not fetching.cancelled():
                fetching.result()

    @property
    def is_receiving(self) -> bool:
        """Whether the listener is running and connected to all its topics."""
        fetching, consumer = self._fetching, self._consumer
        return bool(fetching and not fetching.done() and consumer and consumer.is_connected)

    @property
    def running_calls(self) -> int:
        return len(self._running)

    def raise_if_failed(self) -> None:
        """Raise the error that has ended the listener, if any."""
        if (fetching := self._fetching) and fetching.done() and not fetching.cancelled():
            fetching.result()

    async def stop(self) -> None:
        """Stop the listener and close its consumer. It is safe to call this twice.

        Handler calls in progress have `stop_timeout_s` to finish, and are then cancelled. Messages
        that were not handled are returned to the broker for redelivery.
        """
        self.begin_stop()
        if self._stopping is not None:
            await shield(self._stopping)

    def begin_stop(self) -> None:
        """Begin to stop the listener, and return without waiting. No new handler calls start."""
        if self._consumer is not None and self._fetching is not None and self._stopping is None:
            self._stopping = asyncio.get_running_loop().create_task(self._stop(self._fetching))
            self._stopping.add_done_callback(self._log_error)

    @property
    def _is_ending(self) -> bool:
        """Whether the consumer is about to be closed."""
        return self._stopping is not None

    async def _stop(self, fetching: asyncio.Task[None]) -> None:
        assert self._consumer is not None
        try:
            fetching.cancel()
            await asyncio.wait({fetching})
            await self._end_handlers(self._consumer)
        finally:
            try:
                await self._consumer.close()
            finally:
                self._stopping = self._fetching = self._last_acknowledgement = None
                self._failures, self._interrupted = [], []

    async def _end_handlers(self, consumer: Consumer) -> None:
        with suppress(MagnetarError):
            consumer.pause()
        if self._prefetch is not None:
            self._prefetch.stop()
        if self._running:
            await asyncio.wait(self._running, timeout=self._stop_timeout_s)
        for task, call in self._running.items():
            call.interrupted = True
            task.cancel()
        if self._running:
            await asyncio.wait(self._running, timeout=CANCEL_TIMEOUT_S)
        if self._running:
            _log.error(
                "%d handlers of %s are still running after they were cancelled",
                len(self._running),
                self.name,
            )
            self._interrupted += [call.message for call in self._running.values()]
            self._running = {}
        # Acknowledge first, or the messages given back could be redelivered here.
        await self._finish_acknowledging()
        for message, failure in self._failures:
            with suppress(MagnetarError):
                consumer.negative_acknowledge(message, reason=failure)
        with suppress(MagnetarError):
            consumer.give_back([*self._interrupted, *self._queues.drain()])
        self._failures, self._interrupted = [], []

    async def _finish_acknowledging(self) -> None:
        if self._last_acknowledgement is not None:
            with suppress(MagnetarError, TimeoutError):
                async with asyncio.timeout(ACKNOWLEDGE_TIMEOUT_S):
                    await self._last_acknowledgement

    # Handling.

    def _capacity(self, consumer: Consumer) -> int:
        """Return how many more messages to receive."""
        free = self._concurrency - len(self._running) - self._queues.count
        if consumer.poison_guard.needed:
            # Queued messages would count as delivered if this process crashed now.
            return min(free, 1)
        return free + self._max_waiting

    async def _fetch(self, consumer: Consumer) -> None:
        while True:
            if (capacity := self._capacity(consumer)) <= 0:
                self._capacity_freed.clear()
                await self._capacity_freed.wait()
                continue
            failed = self.failed
            try:
                messages = await consumer.receive_many(capacity)
            except EndOfTopic:
                if not self._running:
                    return
                # A message whose handler fails now is redelivered.
                await asyncio.wait(self._running, return_when=asyncio.FIRST_COMPLETED)
                continue
            except MagnetarError as error:
                if consumer.closed:
                    raise
                # A damaged entry, or one failed topic of several. It is raised only once.
                _log.error("%s: skipped a message or topic: %s", self.name, error)
                continue
            if self.failed != failed and self._holds_keys and messages[0].entry.suspects:
                # A suspect leaves the consumer's queue a round trip before it arrives here.
                consumer.give_back(messages)
                continue
            for message in messages:
                self._queues.add(message)
            self._begin()

    def _log_error(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            _log.error("%s ended: %s", self.name, error)

    def _begin(self) -> None:
        loop = asyncio.get_running_loop()
        while (
            not self._is_ending
            and len(self._running) < self._concurrency
            and (message := self._queues.next()) is not None
        ):
            # Each handler call gets its own context variables.
            call, context = _Call(message), self._context.copy()
            task = loop.create_task(
                self._handle(call), name=f"handler of {self.name}", context=context
            )
            self._running[task] = call
            task.add_done_callback(self._done, context=context)
            if self._prefetch is not None:
                self._prefetch.call_began()

    async def _handle(self, call: _Call) -> None:
        assert self._consumer is not None
        _CALL.set(asyncio.current_task())
        clock = self._expiry_clock
        expired = clock is not None and _expired_here(call.message, clock.wall_ms())
        message = None if expired else self._consumer._start_handling(call.message)
        if message is None:
            call.started = False
        else:
            call.message = message
            result = await self._handler(message)
            if result is None:
                return
            while inspect.iscoroutine(result):  # a decorator did not await it
                result = await result
            if inspect.isgenerator(result) or inspect.isasyncgen(result):
                raise TypeError(GENERATOR_ERROR)

    def _done(self, task: asyncio.Task[None]) -> None:
        call = self._running.pop(task, None)
        if call is None:
            _log.warning("%s: a cancelled handler ended late", self.name)
            return
        if self._prefetch is not None:
            self._prefetch.call_ended()
        if task.cancelled() and call.interrupted:
            self._interrupted.append(call.message)
            return
        if task.cancelled():
            failure: str | None = "the handler was cancelled"
            _log.warning("%s: the handler of %s was cancelled", self.name, call.message.message_id)
        elif (error := task.exception()) is not None:
            failure = failure_text(error)
            _log.warning(
                "%s: the handler of %s failed in %s",
                self.name,
                call.message.message_id,
                _attempt_text(call.message.redelivery_count + 1, self._max_deliveries),
                exc_info=error,
            )
        else:
            failure = None
        try:
            self._settle(call, failure)
        except MagnetarError as error:
            _log.warning("%s: a handled message may be redelivered: %s", self.name, error)
        self._capacity_freed.set()
        self._begin()

    def _settle(self, call: _Call, failure: str | None) -> None:
        assert self._consumer is not None
        message = call.message
        if not call.started:
            self._queues.handled(message)
            self._consumer.give_back([message])
            return
        if failure is None:
            self._queues.handled(message)
            self._acknowledge(self._consumer, message)
            return
        self.failed += 1
        if self._is_ending:
            self._failures.append((message, failure))
            return
        waiting: list[Message] = []
        if self._holds_keys:
            waiting = self._queues.failed(message)
        else:
            self._queues.handled(message)
        self._consumer.negative_acknowledge(message, reason=failure)
        self._consumer.give_back(waiting)

    def _acknowledge(self, consumer: Consumer, message: Message) -> None:
        self.handled += 1
        self._last_acknowledgement = consumer.acknowledge(message)


def _attempt_text(attempt: int, max_deliveries: int) -> str:
    if attempt > max_deliveries:  # there is no limit, or a policy has raised it
        return f"attempt {attempt}"
    if attempt < max_deliveries:
        return f"attempt {attempt} of {max_deliveries}"
    return (
        f"attempt {attempt} of {max_deliveries}; the message becomes a dead letter, unless the"
        " policy dead_letter_policies allows more"
    )


def failure_text(error: BaseException) -> str:
    """Format an exception as `TypeName: text`, replacing characters that UTF-8 cannot encode."""
    try:
        text = str(error)
    except Exception:
        text = "(its text cannot be shown)"
    return f"{type(error).__name__}: {text}".encode(errors="replace").decode()


def _expired_here(message: Message, now_ms: int) -> bool:
    """Return whether a message's time to live ran out while the message waited in this client.

    The broker does not deliver expired messages. If a message seems expired on arrival, the
    client's clock is therefore probably fast, and the time to live is counted from the arrival
    instead.
    """
    entry = message.entry
    ttl_ms = entry.view.expires_after_ms(message.index)
    if not ttl_ms:
        return False
    end_ms = min(entry.appended_ms, entry.received_ms) + ttl_ms
    if end_ms <= entry.received_ms:
        end_ms = entry.received_ms + ttl_ms
    return now_ms >= end_ms


def _key_of(message: Message) -> str | None:
    return key_of(message.entry.view, message.index)


def _no_key(_message: Message) -> str | None:
    return None
