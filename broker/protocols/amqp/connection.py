"""Reads the frames of one client, and handles them one after another."""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Any, Final, NoReturn, cast, override

from broker.api.refusal import Refusal
from broker.features.queues.context import future_of
from broker.protocols.amqp import methods
from broker.protocols.amqp.channel import Channel
from broker.protocols.amqp.client import AmqpClient
from broker.protocols.amqp.errors import AmqpCode, described
from broker.protocols.amqp.login import shake_hands, update_secret
from broker.protocols.amqp.methods import (
    FRAME_HEADER,
    Method,
    Publishes,
    decode_method,
    peek_acks,
    peek_publishes,
)
from broker.protocols.amqp.pending_outcomes import PendingOutcomes
from broker.protocols.handler import HandlerContext
from broker.protocols.tcp_port import OpenConnection, ReadBuffer
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import yield_to_loop
from serverlib.runtime.cycles import free_when_unused
from serverlib.runtime.log_throttle import LogThrottle

MAX_LOGIN_FRAME_BYTES: Final = 32 << 10
FRAMES_PER_TURN: Final = 768
FRAMES_PER_MESSAGE: Final = 3
CLOSE_TIMEOUT_S: Final = 3.0
"""The time for a client to confirm a close, and for the frames of one that has disconnected."""
MISSED_HEARTBEATS: Final = 4
"""How many intervals, each half the heartbeat timeout, a client may be silent."""

_CHANNEL_CLASS: Final = Method.CHANNEL_OPEN.ids[0]
_TAG_AND_FLAGS: Final = itemgetter(1, 2)

_log = logging.getLogger(__name__)
_closings = LogThrottle()


class _Disconnected(Exception):
    """The connection has ended, and no frame is left to handle."""


def _not_open(channel: int) -> Refusal:
    return Refusal(AmqpCode.CHANNEL_ERROR, f"channel {channel} is not open")


class AmqpConnection(asyncio.Protocol):
    """One client's connection. `connections` has all that are open at this broker."""

    def __init__(self, context: HandlerContext, connections: set[OpenConnection]) -> None:
        self._context = context
        self._connections = connections
        self._channels: dict[int, Channel] = {}
        self._of_failed_channels = PendingOutcomes()
        self._is_lost = self._is_open = False
        self._silent_beats = 0
        self._failure: MagnetarError | None = None
        self._method: Method | None = None
        """The method that is being handled."""
        self._limit: asyncio.Timeout | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._received = ReadBuffer(self._transport)
        self._client = AmqpClient(self._context.broker, self._transport, self)
        self._connections.add(self)
        self._task = asyncio.get_running_loop().create_task(
            self._serve(), name=f"AMQP client {self._client.address}"
        )
        self._task.add_done_callback(self._ended)

    @override
    def data_received(self, data: bytes) -> None:
        self._silent_beats = 0
        memory = self._context.broker.memory
        ahead_bytes = memory.socket_read_ahead_bytes if self._is_open else 2 * MAX_LOGIN_FRAME_BYTES
        if self._received.add(data, ahead_bytes):
            self._client.changed.wake()

    @override
    def pause_writing(self) -> None:
        self._client.is_write_paused = True

    @override
    def resume_writing(self) -> None:
        """Give the consumers credit again, because the socket has room."""
        self._client.is_write_paused = False
        self._client.unsent.clear()
        self._client.changed.wake()
        for channel in self._channels.values():
            channel.consuming.offer()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        """Allow `CLOSE_TIMEOUT_S` for handling the frames that have already arrived."""
        self._is_lost = self._client.is_write_paused = True
        self._client.unsent.clear()
        self._client.changed.wake()
        self._interrupt_after(CLOSE_TIMEOUT_S)

    @property
    def streams(self) -> int:
        """The number of consumers on all channels."""
        return sum(len(one.consuming.consumers) for one in self._channels.values())

    def close(self) -> None:
        """Begin the closing handshake, because the broker is stopping."""
        self.end(Refusal(AmqpCode.CONNECTION_FORCED, "the broker is stopping; use another one"))

    def abort(self) -> None:
        """Drop the socket without the closing handshake."""
        self._task.cancel()
        self._transport.abort()

    def end(self, error: MagnetarError) -> None:
        """Begin the closing handshake with this error."""
        self._failure = self._failure or error
        self._interrupt_after(0)

    def _interrupt_after(self, seconds: float) -> None:
        if (limit := self._limit) is not None and not limit.expired():
            when_s = asyncio.get_running_loop().time() + seconds
            limit.reschedule(min(when_s, limit.when() or when_s))

    def _ended(self, _task: asyncio.Task[None]) -> None:
        self._release()
        self._client.flush()
        self._context.broker.connections.remove(self._client.connection)
        self._connections.discard(self)
        if self._client.is_write_paused:
            self._transport.abort()
        else:
            self._transport.close()
        free_when_unused(self, self._client)

    def _release(self) -> list[asyncio.Future[MagnetarError | None]]:
        """Requeue the unacknowledged messages, and start deleting the exclusive queues."""
        client = self._client
        while self._channels:
            self._channels.popitem()[1].close()
        client.publisher.close()
        names, client.exclusive_queues = client.exclusive_queues, {}
        release = partial(client.requests.release, client.namespace, client.connection_id)
        return [future_of(partial(release, name)) for name in names]

    # --- the life of the connection

    async def _serve(self) -> None:
        client = self._client
        try:
            async with asyncio.timeout(client.limits.login_timeout_s) as self._limit:
                await self._open()
                if self._failure is None and not self._is_lost:
                    self._limit.reschedule(None)
                beating = asyncio.create_task(self._beat(), name="AMQP heartbeats")
                try:
                    await self._handle_frames()
                finally:
                    beating.cancel()
        except _Disconnected, TimeoutError:
            pass
        except MagnetarError as error:
            self._failure = self._failure or error
        except Exception:
            _log.exception("a request of AMQP client %s failed", client.address)
            self._failure = Refusal(
                AmqpCode.INTERNAL_ERROR, "a request failed; see the broker's log"
            )
        self._limit = None
        if self._failure is not None and not self._is_lost:
            await self._close_with(self._failure)

    async def _open(self) -> None:
        client, size = self._client, len(methods.PROTOCOL_HEADER)
        while len(self._received) < size:
            await self._more(size)
        if self._received[:size] != methods.PROTOCOL_HEADER:
            client.write(methods.PROTOCOL_HEADER)
            raise _Disconnected
        del self._received[:size]
        await shake_hands(client, self._context.cluster_id, self._expect)
        self._is_open = True

    async def _expect(self, wanted: Method) -> list[Any]:
        while (found := await self._next_frame())[0] == methods.HEARTBEAT:
            await yield_to_loop()
        if found[:2] == (methods.METHOD, 0):
            self._method, values = decode_method(found[2])
            if self._method is wanted:
                return values
        raise Refusal(AmqpCode.COMMAND_INVALID, f"expected {wanted.name}")

    async def _beat(self) -> None:
        client = self._client
        while client.heartbeat_s:
            await client.broker.clock.sleep(client.heartbeat_s / 2)
            if not client.is_write_paused:
                client.write(methods.HEARTBEAT_FRAME)
            self._silent_beats += not self._received.is_paused or client.is_write_paused
            if self._silent_beats > MISSED_HEARTBEATS:
                _log.info("AMQP client %s has missed its heartbeats", client.address)
                self._transport.abort()
                return

    async def _close_with(self, error: MagnetarError) -> None:
        client, (code, text) = self._client, described(error)
        if _closings.should_log(client.address.host):
            _log.info("closing the connection of AMQP client %s: %s", client.address, error)
        if not client.expects_reasons:
            return
        with suppress(TimeoutError, MagnetarError):  # so that the client gets its confirms
            async with asyncio.timeout(CLOSE_TIMEOUT_S / 3):
                for channel in [*self._channels.values()]:
                    await channel.publishing.stored()
        if deletions := self._release():  # the client may reconnect, and declare them again
            await asyncio.wait(deletions, timeout=CLOSE_TIMEOUT_S / 3)
        ids = self._method.ids if self._method else (0, 0)
        client.send(0, Method.CONNECTION_CLOSE, code, text, *ids)
        ends = Method.CONNECTION_CLOSE.prefix, Method.CONNECTION_CLOSE_OK.prefix
        with suppress(TimeoutError, MagnetarError, _Disconnected):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                while (found := await self._next_frame())[1] or found[2][:4] not in ends:
                    await yield_to_loop()
                if found[2][:4] == Method.CONNECTION_CLOSE.prefix:
                    client.send(0, Method.CONNECTION_CLOSE_OK)

    # --- frames

    async def _more(self, size_bytes: int) -> None:
        if self._is_lost:
            raise _Disconnected
        self._received.want(size_bytes)
        await self._client.changed.wait()

    async def _next_frame(self) -> tuple[int, int, bytes]:
        """Return the type, the channel and the payload."""
        received = self._received
        while len(received) < FRAME_HEADER.size:
            await self._more(FRAME_HEADER.size)
        kind, channel, size = FRAME_HEADER.unpack_from(received)
        limit = self._client.max_frame_bytes if self._is_open else MAX_LOGIN_FRAME_BYTES
        if size > limit:
            raise Refusal(
                AmqpCode.FRAME_ERROR, f"a frame has {size:,} bytes; the limit is {limit:,}"
            )
        while len(received) <= (end := FRAME_HEADER.size + size):
            await self._more(end + 1)
        if received[end] != methods.FRAME_END[0]:
            raise Refusal(
                AmqpCode.FRAME_ERROR, "invalid frame: no frame-end byte follows its payload"
            )
        payload = bytes(received[FRAME_HEADER.size : end])
        del received[: end + 1]
        return kind, channel, payload

    async def _handle_frames(self) -> NoReturn:
        client, received = self._client, self._received
        frames = single_frames = 0
        while True:
            if self._failure is not None:
                raise self._failure
            while not received:
                await self._more(FRAME_HEADER.size)
            found = None
            if not single_frames:
                max_messages = (FRAMES_PER_TURN - frames) // FRAMES_PER_MESSAGE
                found = peek_publishes(received, client.max_frame_bytes, max_messages)
            if found is None and (acks := peek_acks(received, FRAMES_PER_TURN - frames)):
                del received[: len(acks) * methods.ACK_FRAME.size]
                self._acknowledge(acks)
                frames += len(acks)
            elif found is None:
                await self._handle(*await self._next_frame())
                frames, single_frames = frames + 1, max(single_frames - 1, 0)
            elif await self._publish_together(found):
                del received[: found.size_bytes]
                frames += FRAMES_PER_MESSAGE * len(found.messages)
            else:
                single_frames = FRAMES_PER_MESSAGE * len(found.messages)
            while client.is_write_paused and self._has_unread_responses():
                await client.changed.wait()
            if frames >= FRAMES_PER_TURN:
                frames = 0
                await yield_to_loop()

    def _acknowledge(self, acks: list[tuple[int, int, int]]) -> None:
        """Handle frames of `basic.ack`, with one call for those that a channel sent in a row."""
        self._method = Method.BASIC_ACK
        for number, frames in groupby(acks, itemgetter(0)):
            if self._failure is not None:
                return
            if (channel := self._channels.get(number)) is None:
                raise _not_open(number)
            if not channel.is_closing:
                try:
                    channel.acknowledge([*map(_TAG_AND_FLAGS, frames)])
                except MagnetarError as error:
                    channel.fail(error, self._method)

    async def _publish_together(self, found: Publishes) -> bool:
        """Return False if the frames must be handled one by one."""
        if (channel := self._channels.get(found.channel)) is None or channel.is_closing:
            return False
        self._method = Method.BASIC_PUBLISH
        try:
            return await channel.publishing.publish_together(found)
        except MagnetarError as error:
            channel.fail(error, self._method)
            return True

    def _has_unread_responses(self) -> bool:
        limit = self._client.limits.pending_bytes
        return not self._is_lost and self._transport.get_write_buffer_size() > limit

    async def _handle(self, kind: int, number: int, payload: bytes) -> None:
        if kind == methods.HEARTBEAT:
            return
        channel, method = self._channels.get(number), None
        if kind == methods.METHOD:
            self._method = None
            method, values = decode_method(payload)
            self._method = method
            if not number:
                await self._handle_own(method, values)
                return
            if method.ids[0] == _CHANNEL_CLASS and await self._opens_or_closes(number):
                return
        if channel is None:
            raise _not_open(number)
        if not channel.is_closing:
            try:
                if method is None:
                    await channel.publishing.content(kind, payload)
                else:
                    await channel.handle(method, values)
            except MagnetarError as error:
                channel.fail(error, method or Method.BASIC_PUBLISH)

    async def _opens_or_closes(self, number: int) -> bool:
        client, channel = self._client, self._channels.get(number)
        match self._method:
            case Method.CHANNEL_OPEN if channel is not None:
                raise Refusal(AmqpCode.CHANNEL_ERROR, f"channel {number} is already open")
            case Method.CHANNEL_OPEN if number > client.max_channels:
                raise Refusal(
                    AmqpCode.NOT_ALLOWED,
                    f"invalid channel {number}; the limit is {client.max_channels:,} (setting"
                    " amqp.max_channels)",
                )
            case Method.CHANNEL_OPEN:
                client.failed_channels.discard(number)
                self._channels[number] = Channel(client, number)
                client.send(number, Method.CHANNEL_OPEN_OK, b"")
            case Method.CHANNEL_CLOSE if channel is not None:
                await channel.finish()
                if not channel.is_closing:  # otherwise both have closed it, and both confirm
                    self._channels.pop(number).close()
                client.send(number, Method.CHANNEL_CLOSE_OK)
            case Method.CHANNEL_CLOSE_OK:
                if channel is not None and channel.is_closing:
                    self._of_failed_channels.add_all(self._channels.pop(number).consuming.pending)
            case _:
                return False
        return True

    async def _handle_own(self, method: Method, values: list[Any]) -> None:
        client = self._client
        if method is Method.CONNECTION_UPDATE_SECRET:
            await update_secret(client, values[0])
        elif method is Method.CONNECTION_CLOSE:
            for channel in [*self._channels.values()]:
                await channel.finish()
            async with client.requests.in_time():
                await self._of_failed_channels.stored()
                await asyncio.gather(*self._release())
            if self._failure is None:
                client.send(0, Method.CONNECTION_CLOSE_OK)
            raise _Disconnected
        elif method not in (Method.CONNECTION_BLOCKED, Method.CONNECTION_UNBLOCKED):
            raise Refusal(
                AmqpCode.COMMAND_INVALID, f"a client cannot send {method.name} on channel 0"
            )
