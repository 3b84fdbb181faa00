"""Request and reply over ordinary topics."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from random import Random
from typing import Any, Final, NamedTuple

from magnetar.enums import InitialPosition
from magnetar.errors import (
    AlreadyClosed,
    BacklogQuotaExceeded,
    InvalidArgument,
    MagnetarError,
    OperationTimeout,
    TopicNotFound,
)
from magnetar.handlers.failures import failure_text
from magnetar.handlers.inbox import CORRELATION_ID, REPLY_ERROR, REPLY_TO, Inbox
from magnetar.handlers.listener import Handler
from magnetar.message import Message
from magnetar.receiving.consuming import Consumer
from magnetar.redelivery_backoff import Delay, delay_ms_of
from magnetar.sending.partitioned_producer import AnyProducer
from magnetar.sending.producer_cache import ProducerCache
from magnetar.sending.ticket import Ticket
from magnetar.topic import REPLY_PREFIX, TopicName
from magnetar.wire.errors import RETRYABLE

REQUESTS_IN_FLIGHT: Final = 10_000
"""The maximum number of concurrent requests of a client. Further requests wait."""
MAX_PRODUCERS: Final = 500
"""Number of producers that a client keeps open for requests and replies."""
SUBSCRIPTION: Final = "replies"
MAX_ERROR_CHARACTERS: Final = 1000
"""Maximum length of the exception text that is sent to the requester."""

_log = logging.getLogger(__name__)


class Reply(NamedTuple):
    """A reply with properties, which a `Client.reply` handler may return instead of bytes.

    Args:
        content: The reply's payload.
        properties: The reply's properties.
    """

    content: bytes = b""
    properties: Mapping[str, str] | None = None


ReplyValue = bytes | Reply | None
Replier = Callable[[Message], Coroutine[Any, Any, ReplyValue]]


class Requests:
    """Sends one client's requests and replies.

    It keeps one `Inbox` for replies in each namespace to which it sends requests.
    """

    def __init__(
        self,
        subscribe: Callable[..., Awaitable[Consumer]],
        create_producer: Callable[[str], Awaitable[AnyProducer]],
        random: Random,
        authenticated: bool = False,
    ) -> None:
        self._authenticated = authenticated
        self._subscribe = subscribe
        self._producers = ProducerCache(create_producer, MAX_PRODUCERS)
        self._random = random
        self._inboxes: dict[str, Inbox] = {}
        self._late_before = 0
        self._opening = asyncio.Lock()
        self._semaphore = asyncio.Semaphore(REQUESTS_IN_FLIGHT)
        self._closed = False

    @property
    def late_replies(self) -> int:
        """The number of replies that were duplicates, or that arrived after the request timed
        out.
        """
        return self._late_before + sum(inbox.late for inbox in self._inboxes.values())

    async def request(
        self,
        topic: str,
        content: bytes,
        timeout: Delay,
        properties: Mapping[str, str] | None,
        partition_key: str | None,
    ) -> Message:
        """Send a request and wait for its reply; see `Client.request`."""
        timeout_s = delay_ms_of(timeout) / 1000
        if timeout_s <= 0:
            raise InvalidArgument("the timeout of a request must be above 0")
        for name in (REPLY_TO, CORRELATION_ID):
            if name in (properties or ()):
                raise InvalidArgument(
                    f"the property {name!r} is reserved for requests and must not be set"
                )
        try:
            deadline_s = asyncio.get_running_loop().time() + timeout_s
            async with asyncio.timeout_at(deadline_s), self._semaphore:
                return await self._send_request(
                    topic, content, deadline_s, properties or {}, partition_key
                )
        except TimeoutError as error:
            raise OperationTimeout(
                f"no reply from {topic} within {timeout_s} s; the request may have been handled"
            ) from error

    async def _send_request(
        self,
        topic: str,
        content: bytes,
        deadline_s: float,
        properties: Mapping[str, str],
        partition_key: str | None,
    ) -> Message:
        inbox = await self._inbox(TopicName.parse(topic))
        correlation_id, reply = inbox.expect()
        left_s = max(deadline_s - asyncio.get_running_loop().time(), 0.001)
        try:
            ticket = await self._producers.send(
                topic,
                content,
                {**properties, REPLY_TO: inbox.topic, CORRELATION_ID: correlation_id},
                partition_key,
                left_s,
            )

            def sent(ticket: Ticket) -> None:
                try:
                    ticket.result()
                except MagnetarError as error:
                    if not reply.done():
                        reply.set_exception(error)

            ticket.add_done_callback(sent)
            return await reply
        finally:
            inbox.forget(correlation_id)
            if not reply.cancel() and not reply.cancelled():
                reply.exception()  # mark it as retrieved, so that asyncio does not log it

    async def _inbox(self, topic: TopicName) -> Inbox:
        namespace = f"{topic.tenant}/{topic.namespace}"
        async with self._opening:
            inbox = self._inboxes.get(namespace)
            if inbox is not None and not inbox.ended:
                return inbox
            if self._closed:
                raise AlreadyClosed("the client is closed; create a new one")
            consumer = await self._subscribe_to_replies(namespace)
            if self._closed:
                await consumer.close()
                raise AlreadyClosed("the client is closed; create a new one")
            made = Inbox(consumer)
            if inbox is not None:
                self._late_before += inbox.late
            self._inboxes[namespace] = made
            return made

    async def _subscribe_to_replies(self, namespace: str) -> Consumer:
        name = f"{REPLY_PREFIX}{self._random.getrandbits(128):032x}"
        try:
            # Start at the earliest: after the topic moves, replies may arrive before this consumer.
            return await self._subscribe(
                f"non-persistent://{namespace}/{name}",
                SUBSCRIPTION,
                initial_position=InitialPosition.Earliest,
            )
        except TopicNotFound as error:
            error.args = (f"cannot create the topic for replies: {error}",)
            raise

    def replier(self, handler: Replier) -> Handler:
        """Wrap `handler` in a message handler that sends its result as the reply.

        If `handler` raises, the error is sent to the requester and the request is acknowledged.
        """

        async def handle(message: Message) -> None:
            try:
                self._check_tenant(message)
            except InvalidArgument as error:  # delivering it again would not help
                _log.warning(
                    "dropped the request %s of %s: %s",
                    message.message_id,
                    message.topic_name,
                    error,
                )
                return
            try:
                result = await handler(message)
                reply = result if isinstance(result, Reply) else Reply(result or b"")
            except Exception as error:
                _log.warning(
                    "a request of %s failed: %s",
                    message.topic_name,
                    message.message_id,
                    exc_info=error,
                )
                reply = _error_reply(failure_text(error))
            if REPLY_TO in message.properties:
                await self._send_reply(message, reply)

        return handle

    async def _send_reply(self, request: Message, reply: Reply) -> None:
        """Send a reply. If sending fails, send the requester an error reply with the reason.

        If the error reply cannot be sent either and the cause is temporary, the exception is raised
        so that the request is redelivered. A permanent cause is only logged.
        """
        try:
            await self.reply(request, reply.content, reply.properties)
            return
        except Exception as error:
            problem = f"the request was handled, but its reply was not sent: {failure_text(error)}"
        _log.warning("%s of %s: %s", request.message_id, request.topic_name, problem)
        try:
            await self.reply(request, *_error_reply(problem))
        except (*RETRYABLE, BacklogQuotaExceeded):
            raise
        except MagnetarError as error:
            _log.warning(
                "cannot send the error to the requester of %s: %s", request.message_id, error
            )

    async def reply(
        self, request: Message, content: bytes, properties: Mapping[str, str] | None
    ) -> None:
        """Send a reply to a request; see `Client.reply_to`."""
        request_properties = request.properties
        reply_to, correlation_id = (
            request_properties.get(REPLY_TO),
            request_properties.get(CORRELATION_ID),
        )
        if reply_to is None or correlation_id is None:
            raise InvalidArgument(
                "the message is not a request: it lacks the property 'reply_to' or 'correlation_id'"
            )
        self._check_tenant(request)
        await (
            await self._producers.send(
                reply_to, content, {**(properties or {}), CORRELATION_ID: correlation_id}
            )
        )

    async def close(self) -> None:
        """Close the inboxes. Requests that are waiting for a reply raise AlreadyClosed."""
        self._closed = True
        for inbox in self._inboxes.values():
            await inbox.close()
        await self._producers.close()

    def _check_tenant(self, request: Message) -> None:
        """Raise InvalidArgument if the reply topic is outside the request's tenant.

        The requester chooses the reply topic, but the reply is sent with this client's permissions.
        Without the check, a requester could make this client write to another tenant's topics.
        Clients without credentials skip the check.
        """
        reply_to = request.properties.get(REPLY_TO)
        if reply_to is None or not self._authenticated:
            return
        tenant = TopicName.parse(request.topic_name).tenant
        if TopicName.parse(reply_to).tenant != tenant:
            raise InvalidArgument(
                f"cannot reply to topic {reply_to!r}: it is outside the request's tenant {tenant}"
            )


def _error_reply(text: str) -> Reply:
    return Reply(b"", {REPLY_ERROR: text[:MAX_ERROR_CHARACTERS]})
