"""Dispatches the methods of one channel, and runs its transactions."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from broker.api.refusal import Refusal
from broker.api.requests import CredentialsEnded, LoginOutdated
from broker.features.queues.queue_session import ACKNOWLEDGE
from broker.protocols.amqp.client import AmqpClient
from broker.protocols.amqp.consuming import ChannelConsumers
from broker.protocols.amqp.declarations import Declarations
from broker.protocols.amqp.errors import AmqpCode, described
from broker.protocols.amqp.methods import Method
from broker.protocols.amqp.publishing import Publishing
from magnetar.errors import InvalidArgument, MagnetarError
from serverlib.runtime.cycles import free_when_unused


class Channel:
    """One AMQP channel. It passes each method to its declarations, publishing or consuming."""

    def __init__(self, client: AmqpClient, number: int) -> None:
        self._client = client
        self._number = number
        self.is_closing = False
        """Whether the broker has closed the channel, and waits for the client's confirmation."""
        self.publishing = publishing = Publishing(client, number, self.fail)
        declarations = Declarations(client, number, publishing)
        self.consuming = consuming = ChannelConsumers(
            client, number, declarations, publishing, self.fail
        )
        self._handlers: dict[Method, Callable[..., Awaitable[None]]] = {
            Method.CHANNEL_FLOW: consuming.flow,
            Method.ACCESS_REQUEST: self._access,
            Method.EXCHANGE_DECLARE: declarations.declare_exchange,
            Method.EXCHANGE_DELETE: declarations.delete_exchange,
            Method.EXCHANGE_BIND: declarations.bind_exchange,
            Method.EXCHANGE_UNBIND: declarations.unbind_exchange,
            Method.QUEUE_DECLARE: declarations.declare_queue,
            Method.QUEUE_BIND: declarations.bind_queue,
            Method.QUEUE_UNBIND: declarations.unbind_queue,
            Method.QUEUE_PURGE: declarations.purge_queue,
            Method.QUEUE_DELETE: consuming.delete_queue,
            Method.BASIC_QOS: consuming.qos,
            Method.BASIC_CONSUME: consuming.consume,
            Method.BASIC_CANCEL: consuming.cancel,
            Method.BASIC_CANCEL_OK: self._ignore,
            Method.BASIC_PUBLISH: publishing.begin,
            Method.BASIC_GET: consuming.get,
            Method.BASIC_ACK: consuming.ack,
            Method.BASIC_NACK: consuming.nack,
            Method.BASIC_REJECT: consuming.reject,
            Method.BASIC_RECOVER: consuming.recover,
            Method.BASIC_RECOVER_ASYNC: partial(consuming.recover, responds=False),
            Method.CONFIRM_SELECT: self._select_confirms,
            Method.TX_SELECT: self._select_transactions,
            Method.TX_COMMIT: self._commit,
            Method.TX_ROLLBACK: self._roll_back,
        }

    def handle(self, method: Method, values: list[Any]) -> Awaitable[None]:
        """Return the work for a method. Raises Refusal if the method is not allowed here."""
        self._check_no_content_is_due(method)
        if (handler := self._handlers.get(method)) is None:
            raise Refusal(
                AmqpCode.COMMAND_INVALID, f"a client cannot send {method.name} on a channel"
            )
        return handler(*values)

    def acknowledge(self, tags: list[tuple[int, int]]) -> None:
        """Handle consecutive frames of `basic.ack`, each given as its tag and its flags."""
        self._check_no_content_is_due(Method.BASIC_ACK)
        self.consuming.answer(tags, ACKNOWLEDGE)

    def _check_no_content_is_due(self, method: Method) -> None:
        if self.publishing.incoming is not None:
            raise Refusal(AmqpCode.UNEXPECTED_FRAME, f"expected content, not {method.name}")

    def fail(self, error: MagnetarError, method: Method | None = None) -> None:
        """Close the channel, or the connection if the error calls for that."""
        if isinstance(error, LoginOutdated):
            error = CredentialsEnded(str(error))
        code, text = described(error)
        if self.is_closing:
            return
        if code.closes_connection:
            self._client.fail(error)
        else:
            self.close()
            ids = method.ids if method else (0, 0)
            self._client.send(self._number, Method.CHANNEL_CLOSE, code, text, *ids)
            self._client.failed_channels.add(self._number)

    async def finish(self) -> None:
        """Wait until the channel's publishes and acknowledgements are durable."""
        await self.publishing.stored()
        await self.consuming.finish()

    def close(self) -> None:
        """Drop the open transaction and the consumers, and requeue their messages. Do not wait."""
        self.is_closing = True
        self.publishing.close()
        self.consuming.close()
        free_when_unused(self, self.publishing, self.consuming)

    async def _ignore(self, *_values: object) -> None:
        pass

    async def _access(self, *_values: object) -> None:
        self._client.send(self._number, Method.ACCESS_REQUEST_OK, 1)

    async def _select_confirms(self, no_wait: bool) -> None:
        if self.publishing.transaction is not None:
            raise InvalidArgument("cannot switch from tx to confirm mode; use another channel")
        self.publishing.select_confirms()
        if not no_wait:
            self._client.send(self._number, Method.CONFIRM_SELECT_OK)

    async def _select_transactions(self) -> None:
        if self.publishing.confirms:
            raise InvalidArgument("cannot switch from confirm to tx mode; use another channel")
        if self.publishing.transaction is None:
            await self.publishing.stored()
            self.publishing.transaction, self.consuming.transaction = [], []
        self._client.send(self._number, Method.TX_SELECT_OK)

    def _check_transactional(self) -> None:
        if self.publishing.transaction is None:
            raise InvalidArgument("channel is not transactional; send tx.select first")

    async def _commit(self) -> None:
        """Acknowledge last, so that a failure in between repeats messages and loses none."""
        self._check_transactional()
        await self.publishing.commit()
        await self.consuming.commit()
        self._client.send(self._number, Method.TX_COMMIT_OK)

    async def _roll_back(self) -> None:
        self._check_transactional()
        self.publishing.roll_back()
        self.consuming.roll_back()
        self._client.send(self._number, Method.TX_ROLLBACK_OK)
