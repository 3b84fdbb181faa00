"""Authenticates each call, reads its request, and writes its response.

All requests are registered as streams, which look the same on the wire. A request is therefore not
read before its caller is authenticated. Errors go into the response's status, as clients expect.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import grpc
from google.protobuf.message import DecodeError, Message

from broker.protocols.handler import HandlerContext
from broker.protocols.rocketmq import service_pb2 as pb
from broker.protocols.rocketmq.caller import Caller, authenticate
from broker.protocols.rocketmq.consuming import ConsumerCalls
from broker.protocols.rocketmq.errors import OK, status_of
from broker.protocols.rocketmq.producing import Producing
from broker.protocols.rocketmq.renewals import Renewals
from broker.protocols.rocketmq.routes import Routes
from broker.protocols.rocketmq.telemetry import Telemetry
from magnetar.concurrency.soft_limit import SoftLimit
from magnetar.errors import InvalidFrame, MagnetarError, NotSupported

SERVICE: Final = "apache.rocketmq.v2.MessagingService"
MAX_CONTROL_BYTES: Final = 1 << 20
"""The size limit of all requests but SendMessage."""
CONCURRENT_READS: Final = 64
"""How many SendMessage requests are read at a time. Their size is known only afterwards."""
SLOW_READ_S: Final = 1.0
STREAMS: Final = ("ReceiveMessage", "Telemetry")
"""The methods with several responses. gRPC sends that of any other together with its status."""
UNSUPPORTED: Final = (
    "PullMessage",
    "UpdateOffset",
    "GetOffset",
    "QueryOffset",
    "SyncLiteSubscription",
)

Method = Callable[[Caller, Any], Awaitable[Message | None]]
"""Takes the caller and gRPC's context, and returns the last response."""


class _Gone(Exception):
    """The client has cancelled the call."""


class Service:
    """RocketMQ's `MessagingService` at one broker."""

    def __init__(self, context: HandlerContext) -> None:
        self._broker = context.broker
        self.telemetry = Telemetry(context.broker)
        self.renewals = Renewals(context.gateway)
        self._reads = SoftLimit(CONCURRENT_READS, SLOW_READ_S)
        self._routes = Routes(context.broker)
        self._producing = Producing(context, self.telemetry)
        self._consuming = ConsumerCalls(context, self.renewals)

    def handlers(self) -> grpc.GenericRpcHandler:
        """Return the gRPC handler for all methods of the service."""
        routes, producing, consuming = self._routes, self._producing, self._consuming
        unary = self._unary
        methods: dict[str, Method] = {
            "QueryRoute": unary(pb.QueryRouteRequest, routes.route),
            "QueryAssignment": unary(pb.QueryAssignmentRequest, routes.assignment),
            "SendMessage": self._send,
            "RecallMessage": unary(pb.RecallMessageRequest, producing.recall),
            "EndTransaction": unary(pb.EndTransactionRequest, producing.end_transaction),
            "ReceiveMessage": self._receive,
            "AckMessage": unary(pb.AckMessageRequest, consuming.acknowledge),
            "ChangeInvisibleDuration": unary(
                pb.ChangeInvisibleDurationRequest, consuming.change_invisible_duration
            ),
            "ForwardMessageToDeadLetterQueue": unary(
                pb.ForwardMessageToDeadLetterQueueRequest, consuming.dead_letter
            ),
            "Heartbeat": unary(pb.Unread, _heartbeat),
            "NotifyClientTermination": unary(pb.Unread, self._terminate),
            "Telemetry": self._serve_telemetry,
            **{name: unary(pb.Unread, partial(_refuse, name)) for name in UNSUPPORTED},
        }
        handlers: dict[str, Any] = {
            name: grpc.stream_stream_rpc_method_handler(partial(self._stream, method))
            if name in STREAMS
            else grpc.stream_unary_rpc_method_handler(partial(self._call, method))
            for name, method in methods.items()
        }
        return grpc.method_handlers_generic_handler(SERVICE, handlers)

    async def _stream(self, method: Method, requests: object, context: Any) -> None:
        if last := await self._call(method, requests, context):
            with suppress(_Gone):
                await _write_frame(context, last)

    async def _call(self, method: Method, _requests: object, context: Any) -> bytes:
        try:
            caller = self.telemetry.on_connection(await self._authenticate(context))
            self.renewals.seen(caller)
            response = await method(caller, context)
        except _Gone:
            return b""
        except Exception as error:
            response = pb.StatusResponse(status=status_of(error))  # every response begins so
        return b"" if response is None else response.SerializeToString()

    async def _authenticate(self, context: Any) -> Caller:
        try:
            return await authenticate(self._broker, context)
        except MagnetarError:
            await self._skip_request(context)
            raise

    async def _skip_request(self, context: Any) -> None:
        """Wait for the first request of a call that is refused.

        If a call ends while its client still writes, gRPC's Python client reports an internal
        error instead of the response.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(self._broker.settings.gateway.timeout_s):
                await context.read()

    def _unary[Request: Message](
        self, kind: type[Request], handle: Callable[[Caller, Request], Awaitable[Message]]
    ) -> Method:
        async def method(caller: Caller, context: Any) -> Message:
            return await handle(caller, await self._request(kind, context))

        return method

    async def _request[Request: Message](self, kind: type[Request], context: Any) -> Request:
        async with asyncio.timeout(self._broker.settings.gateway.timeout_s):
            request = await _read(kind, context)
        if request is None:
            raise InvalidFrame(f"the call has no request; send one {kind.__name__}")
        return request

    async def _send(self, caller: Caller, context: Any) -> Message:
        async with self._reads.permit():
            request = await self._request(pb.SendMessageRequest, context)
        return await self._producing.send(caller, request)

    async def _receive(self, caller: Caller, context: Any) -> Message:
        request = await self._request(pb.ReceiveMessageRequest, context)
        return await self._consuming.receive(caller, request, partial(_write, context))

    async def _serve_telemetry(self, caller: Caller, context: Any) -> None:
        """Serve the stream. If its connection is lost, a response with messages may be lost too."""
        read = partial(_read, pb.TelemetryCommand, context)
        try:
            entry = await self.telemetry.admit(caller, context)
        except MagnetarError:
            await self._skip_request(context)
            raise
        try:
            await self.telemetry.serve(caller, entry, read, partial(_write, context))
        except asyncio.CancelledError, _Gone, TimeoutError:
            self.renewals.let_expire(caller)
            raise
        # gRPC may report a lost connection as the end of the requests, before it cancels the call.
        self.renewals.let_expire(caller)

    async def _terminate(self, caller: Caller, _request: pb.Unread) -> pb.StatusResponse:
        await self.renewals.give_back_all(caller)
        return pb.StatusResponse(status=OK)


async def _heartbeat(_caller: Caller, _request: pb.Unread) -> pb.StatusResponse:
    return pb.StatusResponse(status=OK)


async def _refuse(name: str, _caller: Caller, _request: pb.Unread) -> Message:
    raise NotSupported(f"{name} is not supported; use a simple consumer or a push consumer")


async def _read[Request: Message](kind: type[Request], context: Any) -> Request | None:
    if not isinstance(frame := await context.read(), bytes):
        return None
    if kind is not pb.SendMessageRequest and len(frame) > MAX_CONTROL_BYTES:
        raise InvalidFrame(
            f"the request has {len(frame):,} bytes; send {MAX_CONTROL_BYTES:,} at most"
        )
    try:
        return kind.FromString(frame)
    except DecodeError as error:
        raise InvalidFrame(f"invalid {kind.__name__}: {error}") from None


async def _write(context: Any, response: Message) -> None:
    await _write_frame(context, response.SerializeToString())


async def _write_frame(context: Any, frame: bytes) -> None:
    try:
        await context.write(frame)
    except Exception:  # gRPC raises several undocumented types for a call that has ended
        raise _Gone from None
