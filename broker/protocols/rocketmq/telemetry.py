"""Each client's telemetry stream, which carries its settings and the questions of check-backs."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final

from broker.access.rules import Resource
from broker.api.connection import Connection
from broker.api.refusal import Refusal
from broker.protocols.credentials import full_namespace
from broker.protocols.grpc_tls import is_encrypted
from broker.protocols.rocketmq import service_pb2 as pb
from broker.protocols.rocketmq.caller import MAX_NAME_CHARACTERS, Caller
from broker.protocols.rocketmq.conversion import time_of
from broker.protocols.rocketmq.errors import OK, RocketMqCode
from broker.service.broker import Broker
from broker.settings import BrokerSettings
from magnetar.errors import InvalidArgument, TopicNotFound
from magnetar.topic import TopicName
from metadata.brokers import ROCKETMQ
from serverlib.runtime.cycles import free_when_unused
from tenants.group_policies import Order, order_of

MAX_TOPICS: Final = 1_000
"""The limit of one producer's topics."""
MAX_BODY_BYTES: Final = 15 << 20
"""A request with such a body stays within the size limit of the port."""
SEND_ATTEMPTS: Final = 3
RECEIVE_BATCH: Final = 32
LONG_POLL_MS: Final = 5_000
"""Java's push consumer waits for its poll to end before it closes."""
MAX_RETRY_DELAY_S: Final = 7_200
WRITE_TIMEOUT_S: Final = 5.0
"""How long to wait for a client that reads nothing."""

Read = Callable[[], Awaitable[pb.TelemetryCommand | None]]
Write = Callable[[pb.TelemetryCommand], Awaitable[None]]


@dataclass(eq=False, slots=True)
class Stream:
    """One client's telemetry stream. `None` in the outbox ends the writing."""

    caller: Caller
    topics: dict[TopicName, pb.Resource] = field(default_factory=dict)
    """A producer's topics, each with the name by which the producer knows it."""
    outbox: asyncio.Queue[pb.TelemetryCommand | None] = field(
        default_factory=lambda: asyncio.Queue(1)
    )
    ended: asyncio.Event = field(default_factory=asyncio.Event)

    def add_topic(self, topic: TopicName, name: pb.Resource) -> None:
        """Record a producer's topic. Raises InvalidArgument beyond `MAX_TOPICS`."""
        if topic not in self.topics and len(self.topics) >= MAX_TOPICS:
            raise InvalidArgument(f"a producer can have {MAX_TOPICS:,} topics; use more producers")
        # A copy, because a part of a request keeps all of it in memory.
        self.topics[topic] = pb.Resource(resource_namespace=name.resource_namespace, name=name.name)


class Telemetry:
    """The open telemetry streams of this broker."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.streams: dict[Stream, None] = {}
        self._newest: dict[tuple[str, str], Stream] = {}

    def add_topic(self, caller: Caller, topic: TopicName, name: pb.Resource) -> None:
        """Note a producer's topic, which its settings may not list until minutes later."""
        if (stream := self._newest.get(caller.key)) is not None:
            stream.add_topic(topic, name)

    def on_connection(self, caller: Caller) -> Caller:
        """Return the caller of a call with the connection of its telemetry stream, if any."""
        if (stream := self._newest.get(caller.key)) is None:
            return caller
        known = stream.caller
        principal = replace(caller.principal, connection=known.principal.connection)
        return replace(caller, principal=principal, connected_ms=known.connected_ms)

    async def admit(self, caller: Caller, context: Any) -> Connection:
        """Register a stream as its client's connection. Raises TooManyConnections."""
        register, principal = self._broker.connections, caller.principal
        namespace = Resource.named(namespace=full_namespace(caller.namespace))
        tenant = await register.permitted_tenant(principal, namespace) if caller.namespace else ""
        entry = register.add(ROCKETMQ, principal.address, None, is_encrypted=is_encrypted(context))
        headers = dict(context.invocation_metadata() or ())
        entry.describe_client(
            headers.get("x-mq-language"), headers.get("x-mq-client-version"), caller.client_id
        )
        register.admit(entry, principal, tenant)
        return entry

    async def serve(self, caller: Caller, entry: Connection, read: Read, write: Write) -> None:
        """Serve a stream until its client, its credentials or this broker end; then remove it."""
        caller = replace(caller, connected_ms=self._broker.clock.wall_ms())
        try:
            principal = replace(caller.principal, connection=entry)
            await self._serve(replace(caller, principal=principal), read, write)
        finally:
            self._broker.connections.remove(entry)

    async def _serve(self, caller: Caller, read: Read, write: Write) -> None:
        stream = self._newest[caller.key] = Stream(caller)
        self.streams[stream] = None
        read_all = self._broker.while_authenticated(caller.principal, self._read_all(stream, read))
        parts = (read_all, _write_all(stream, write), stream.ended.wait())
        reading, writing, _ = tasks = [asyncio.create_task(one, name="telemetry") for one in parts]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if not writing.done():  # gRPC cannot finish a call whose write was cancelled
                async with asyncio.timeout(WRITE_TIMEOUT_S):
                    await stream.outbox.put(None)
                    await writing
            if reading.done():
                reading.result()
        finally:
            free_when_unused(*tasks)
            del self.streams[stream]
            if self._newest.get(caller.key) is stream:
                del self._newest[caller.key]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def close(self) -> None:
        """End all streams."""
        for stream in self.streams:
            stream.ended.set()

    async def _read_all(self, stream: Stream, read: Read) -> None:
        while (command := await read()) is not None:
            if command.HasField("settings"):
                is_fifo = await self._is_fifo(stream.caller, command.settings.subscription.group)
                settings = settings_for(command.settings, self._broker.settings, is_fifo=is_fifo)
                for name in command.settings.publishing.topics:
                    stream.add_topic(stream.caller.topic(name), name)
                await stream.outbox.put(pb.TelemetryCommand(status=OK, settings=settings))

    async def _is_fifo(self, caller: Caller, group: pb.Resource) -> bool:
        if group.name:
            topic = caller.topic(pb.Resource(resource_namespace=group.resource_namespace, name="-"))
            with suppress(TopicNotFound):  # the client learns of a missing namespace by its route
                policy = (await self._broker.resolver.resolve(topic)).rocketmq_group_order
                return order_of(policy, group.name[:MAX_NAME_CHARACTERS]) is Order.FIFO
        return False


async def _write_all(stream: Stream, write: Write) -> None:
    while (command := await stream.outbox.get()) is not None:
        await write(command)


def settings_for(asked: pb.Settings, own: BrokerSettings, *, is_fifo: bool) -> pb.Settings:
    """Return the settings that a client must use. It takes a missing value for 0."""
    settings = pb.Settings(client_type=asked.client_type, metric=pb.Metric(on=False))
    policy = settings.backoff_policy
    if asked.client_type == pb.PRODUCER:
        settings.publishing.max_body_size = min(own.gateway.max_body_bytes, MAX_BODY_BYTES)
        settings.publishing.validate_message_type = True
        policy.max_attempts = asked.backoff_policy.max_attempts or SEND_ATTEMPTS
        policy.exponential_backoff.CopyFrom(
            pb.ExponentialBackoff(initial=time_of(100), max=time_of(1_000), multiplier=2)
        )
    elif asked.client_type in (pb.PUSH_CONSUMER, pb.SIMPLE_CONSUMER):
        settings.subscription.CopyFrom(
            pb.Subscription(
                group=asked.subscription.group,
                fifo=is_fifo,
                receive_batch_size=RECEIVE_BATCH,
                long_polling_timeout=time_of(LONG_POLL_MS),
            )
        )
        policy.max_attempts, delay_s = own.rocketmq.max_attempts, own.rocketmq.retry_delay_s
        # A FIFO consumer retries within one lease, which would end before a backoff of hours.
        max_delay_s = delay_s if is_fifo else MAX_RETRY_DELAY_S
        while delay_s < max_delay_s:
            policy.customized_backoff.next.add(seconds=delay_s)
            delay_s *= 2
        policy.customized_backoff.next.add(seconds=max_delay_s)
    else:
        raise Refusal(
            RocketMqCode.UNRECOGNIZED_CLIENT_TYPE,
            f"client type {asked.client_type} is not supported; use a producer, a simple consumer"
            " or a push consumer",
        )
    return settings
