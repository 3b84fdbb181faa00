"""A small client of RocketMQ's gRPC protocol. It never retries, and raises every status but OK."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count

import grpc

from broker.protocols.rocketmq import service_pb2 as pb
from broker.protocols.rocketmq.conversion import time_of
from broker.protocols.rocketmq.service import SERVICE

WAIT_S = 60
HOUR_MS = 3_600_000
ENDPOINTS = pb.Endpoints(scheme=1, addresses=[pb.Address(host="127.0.0.1", port=1)])

_numbers = count()


class Refused(Exception):
    def __init__(self, status: pb.Status) -> None:
        self.code = pb.Code.Name(status.code)
        super().__init__(f"{self.code}: {status.message}")


def checked(response):
    if response.status.code != pb.OK:
        raise Refused(response.status)
    return response


def bodies(messages) -> list[bytes]:
    return [one.body for one in messages]


class Raw:
    """`key` is the access key. A group is `g` unless another is given."""

    def __init__(self, channel, key: str = "", namespace: str = "", client_id: str = "") -> None:
        self.channel, self.namespace = channel, namespace
        self.client_id = client_id or f"raw-{next(_numbers)}"
        signed = f"MQv2-HMAC-SHA1 Credential={key}, SignedHeaders=x-mq-date-time, Signature=00"
        self.metadata = [("x-mq-client-id", self.client_id), ("authorization", signed)]

    def resource(self, name: str) -> pb.Resource:
        return pb.Resource(resource_namespace=self.namespace, name=name)

    async def frames(self, method: str, frame: bytes, timeout_s: float = WAIT_S) -> list[bytes]:
        call = self.channel.unary_stream(f"/{SERVICE}/{method}")
        return [one async for one in call(frame, metadata=self.metadata, timeout=timeout_s)]

    async def call(self, method: str, request, kind=pb.StatusResponse):
        [frame] = await self.frames(method, request.SerializeToString())
        return checked(kind.FromString(frame))

    async def route(self, topic: str) -> list[pb.MessageQueue]:
        request = pb.QueryRouteRequest(topic=self.resource(topic), endpoints=ENDPOINTS)
        return [*(await self.call("QueryRoute", request, pb.QueryRouteResponse)).message_queues]

    # --- producing

    def message(self, topic: str, body: bytes, properties=None, **system) -> pb.Message:
        system.setdefault("message_id", f"id-{next(_numbers)}")
        return pb.Message(
            topic=self.resource(topic),
            body=body,
            user_properties=properties,
            system_properties=pb.SystemProperties(**system),
        )

    async def send_all(self, messages) -> list[pb.SendResultEntry]:
        request = pb.SendMessageRequest(messages=messages)
        return [*(await self.call("SendMessage", request, pb.SendMessageResponse)).entries]

    async def send(self, topic: str, body: bytes, properties=None, **system) -> pb.SendResultEntry:
        [entry] = await self.send_all([self.message(topic, body, properties, **system)])
        return entry

    async def send_at(self, topic: str, body: bytes, time_ms: int) -> str:
        """Send a delayed message, and return its recall handle."""
        return (await self.send(topic, body, delivery_timestamp=time_of(time_ms))).recall_handle

    async def recall(self, topic: str, handle: str) -> str:
        request = pb.RecallMessageRequest(topic=self.resource(topic), recall_handle=handle)
        return (await self.call("RecallMessage", request, pb.RecallMessageResponse)).message_id

    async def send_half(self, topic: str, body: bytes, properties=None, **system) -> str:
        """Send a half message, and return its transaction id."""
        entry = await self.send(topic, body, properties, message_type=pb.TRANSACTION, **system)
        return entry.transaction_id

    async def end(self, topic: str, transaction_id: str, resolution=pb.COMMIT) -> None:
        request = pb.EndTransactionRequest(
            topic=self.resource(topic), transaction_id=transaction_id, resolution=resolution
        )
        await self.call("EndTransaction", request)

    # --- consuming

    async def receive(
        self,
        topic: str,
        group: str = "g",
        *,
        count: int = 32,
        wait_ms: int = 0,
        invisible_ms: int = HOUR_MS,
        tags: str = "*",
        sql: str = "",
        timeout_s: float = WAIT_S,
        **more,
    ) -> list[pb.Message]:
        request = pb.ReceiveMessageRequest(
            group=self.resource(group),
            message_queue=pb.MessageQueue(topic=self.resource(topic)),
            filter_expression=pb.FilterExpression(
                type=pb.SQL if sql else pb.TAG, expression=sql or tags
            ),
            batch_size=count,
            invisible_duration=None if more.get("auto_renew") else time_of(invisible_ms),
            long_polling_timeout=time_of(wait_ms),
            **more,
        )
        frames = await self.frames("ReceiveMessage", request.SerializeToString(), timeout_s)
        *responses, last = map(pb.ReceiveMessageResponse.FromString, frames)
        checked(last)
        return [one.message for one in responses if one.HasField("message")]

    async def take(
        self, topic: str, count: int = 1, group: str = "g", *, ack: bool = False, **options
    ) -> list[pb.Message]:
        """Wait for this many messages. A message group continues only with `ack`."""
        found = []
        async with asyncio.timeout(WAIT_S):
            while left := count - len(found):
                some = await self.receive(topic, group, count=left, wait_ms=1_000, **options)
                if some and ack:
                    await self.ack(*some, group=group)
                found += some
        return found

    async def ack(self, *messages: pb.Message, group: str = "g") -> None:
        request = pb.AckMessageRequest(group=self.resource(group), topic=messages[0].topic)
        for one in messages:
            request.entries.add(receipt_handle=one.system_properties.receipt_handle)
        await self.call("AckMessage", request, pb.AckMessageResponse)

    def _lease(self, message: pb.Message, group: str) -> dict:
        handle = message.system_properties.receipt_handle
        return {"group": self.resource(group), "topic": message.topic, "receipt_handle": handle}

    async def change(self, message: pb.Message, invisible_ms: int, group: str = "g") -> None:
        request = pb.ChangeInvisibleDurationRequest(
            **self._lease(message, group), invisible_duration=time_of(invisible_ms)
        )
        kind = pb.ChangeInvisibleDurationResponse
        response = await self.call("ChangeInvisibleDuration", request, kind)
        message.system_properties.receipt_handle = response.receipt_handle

    async def give_up(self, message: pb.Message, group: str = "g") -> None:
        request = pb.ForwardMessageToDeadLetterQueueRequest(**self._lease(message, group))
        await self.call("ForwardMessageToDeadLetterQueue", request)

    # --- telemetry

    @asynccontextmanager
    async def telemetry(
        self, *topics: str, client_type=pb.PRODUCER, group: str = ""
    ) -> AsyncIterator[Telemetry]:
        call = self.channel.stream_stream(f"/{SERVICE}/Telemetry")(metadata=self.metadata)
        try:
            publishing = pb.Publishing(topics=map(self.resource, topics))
            settings = pb.Settings(client_type=client_type, publishing=publishing)
            if group:
                settings.subscription.group.CopyFrom(self.resource(group))
            await call.write(pb.TelemetryCommand(settings=settings).SerializeToString())
            stream = Telemetry(call)
            stream.settings = (await stream.read()).settings
            yield stream
        finally:
            call.cancel()


class Telemetry:
    def __init__(self, call) -> None:
        self._call = call
        self.settings = pb.Settings()

    async def read(self) -> pb.TelemetryCommand:
        async with asyncio.timeout(WAIT_S):
            if not isinstance(frame := await self._call.read(), bytes):
                raise EOFError
        return checked(pb.TelemetryCommand.FromString(frame))

    async def end(self) -> None:
        """Stop writing, and wait until the broker has ended the stream."""
        await self._call.done_writing()
        assert await self._call.read() is grpc.aio.EOF

    async def question(self) -> pb.RecoverOrphanedTransactionCommand:
        return (await self.read()).recover_orphaned_transaction_command


@asynccontextmanager
async def connected(
    address, key: str = "", namespace: str = "", *, client_id: str = "", credentials=None
) -> AsyncIterator[Raw]:
    """With `credentials` from `grpc.ssl_channel_credentials`, the client uses TLS."""
    options = [
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.enable_http_proxy", 0),
        ("grpc.max_receive_message_length", -1),
    ]
    async with (
        grpc.aio.secure_channel(str(address), credentials, options)
        if credentials
        else grpc.aio.insecure_channel(str(address), options)
    ) as channel:
        yield Raw(channel, key, namespace, client_id)
