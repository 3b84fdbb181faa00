"""Receive and Settle at one log: a topic that is not partitioned, or one partition."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from magnetar.entry import parse_prefix
from magnetar.errors import ConsumerBusy, InvalidArgument, SubscriptionNotFound, Unauthorized
from magnetar.links.connection import Connections
from magnetar.links.owner_calls import OwnerCalls
from magnetar.message import Message, ReceivedEntry, cluster_of, epoch_of
from magnetar.message_id import MessageId
from magnetar.receiving.acknowledgements import cumulative_position, position_of
from magnetar.receiving.consumer_options import ConsumerOptions
from magnetar.receiving.receive_queue import parse_delivery
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import to_exception
from magnetar.wire.frames import Delivered

SLACK_S = 5.0
"""How much longer than the requested wait an answer may take."""
MAX_CALL_WAIT_MS = 20_000
"""Longest wait of one call, since proxies cut calls that are silent for a minute."""


@dataclass(slots=True)
class Settlement:
    """What is told of messages of one log."""

    acknowledge: list[MessageId] = field(default_factory=list)
    cumulative: MessageId | None = None
    negative: dict[int, list[MessageId]] = field(default_factory=dict)
    """Failed messages by their delay in ms."""
    reason: str = ""
    unused: list[MessageId] = field(default_factory=list)
    extend: list[MessageId] = field(default_factory=list)
    lease_ms: int = 0
    close: bool = False


@dataclass(slots=True)
class Subscribed:
    """Where a puller last had its subscription, in any partition; see `Sites.cluster_of`."""

    cluster: int | None = None


class PullLog:
    """Makes the calls to the owner of one log."""

    def __init__(
        self,
        connections: Connections,
        topic: TopicName,
        options: ConsumerOptions,
        lease_ms: int,
        subscribed: Subscribed,
    ) -> None:
        self._connections = connections
        self._topic = topic
        self._options = options
        self._lease_ms = lease_ms
        self._calls = OwnerCalls(connections, topic.full)
        self._subscribed = subscribed
        self._pulled = False
        self._pulled_at: int | None = None
        self.at_end = False
        """Whether the topic is terminated and all of it was acknowledged."""
        self.available = False
        """Whether the last call only waited, and there was a message."""

    @property
    def topic(self) -> str:
        return self._topic.full

    async def subscribe(self) -> None:
        """Create the subscription if it is missing. A refusal is left to the first pull, which
        gets it too, unless it is that of an older broker."""
        opening = self._options.open_request()
        opening.topic = self._topic.full

        def request(relay: bool) -> bytes:
            opening.relay = relay
            return pb.ReceiveRequest(consumer=opening, subscribe_only=True).SerializeToString()

        with suppress(ConsumerBusy, InvalidArgument, Unauthorized):
            await self._calls.call(
                "Receive",
                request,
                _reply_of,
                call_timeout_s=SLACK_S,
                retry_timeout_s=self._connections.settings.operation_timeout_s,
            )

    async def receive(
        self, max_messages: int, max_bytes: int, wait_ms: int, *, wait_only: bool = False
    ) -> list[Message]:
        """Pull messages; see `PullConsumer.pull`. With `wait_only`, set `available` instead,
        unless the broker is of an earlier release."""
        while True:
            call_wait_ms = min(wait_ms, MAX_CALL_WAIT_MS)
            wait_ms -= call_wait_ms
            found = await self._receive(max_messages, max_bytes, call_wait_ms, wait_only)
            if found or self.available or self.at_end or wait_ms <= 0:
                return found

    async def _receive(
        self, max_messages: int, max_bytes: int, wait_ms: int, wait_only: bool
    ) -> list[Message]:
        opening = self._options.open_request()
        opening.topic = self._topic.full
        cluster, now_s = 0, self._connections.clock.monotonic_s
        until_s: float | None = None

        def request(relay: bool) -> bytes:
            nonlocal cluster, until_s
            # A call that is repeated, as when its token expired, waits only for the rest.
            left_ms = wait_ms if until_s is None else max(round((until_s - now_s()) * 1000), 0)
            until_s = until_s or now_s() + wait_ms / 1000
            cluster = self._connections.sites.cluster_of(opening.topic)
            opening.relay = relay
            opening.reconnecting = self._subscribed.cluster == cluster
            opening.site_changed = self._subscribed.cluster not in (None, cluster)
            return pb.ReceiveRequest(
                consumer=opening,
                max_messages=max_messages,
                max_bytes=max_bytes,
                wait_ms=left_ms,
                lease_ms=self._lease_ms,
                wait_only=wait_only,
            ).SerializeToString()

        self._pulled = True
        return await self._calls.call(
            "Receive",
            request,
            lambda frame: self._received(frame, cluster),
            call_timeout_s=wait_ms / 1000 + SLACK_S,
            retry_timeout_s=self._connections.settings.operation_timeout_s,
        )

    def _received(self, frame: bytes, cluster: int) -> list[Message]:
        reply = _reply_of(frame)
        self.at_end, self._pulled_at = reply.end_of_topic, cluster
        self._subscribed.cluster, self.available = cluster, reply.available
        return [message for one in reply.deliveries for message in self._messages(one, cluster)]

    def _messages(self, delivery: pb.Delivery, cluster: int) -> Iterable[Message]:
        _, client_part = parse_prefix(memoryview(delivery.entry))
        view, indexes = parse_delivery(
            client_part,
            Delivered(
                delivery.ledger_id,
                delivery.entry_id,
                delivery.entry,
                delivery.skip,
                delivery.redelivery_count,
                delivery.epoch,
                delivery.picked,
            ),
        )
        entry = ReceivedEntry(
            self._topic.full,
            self._topic.partition,
            delivery.ledger_id,
            delivery.entry_id,
            view,
            indexes,
            delivery.redelivery_count,
            delivery.epoch,
            cluster=cluster,
        )
        return [Message(entry, index) for index in indexes]

    async def settle(self, settlement: Settlement) -> None:
        """Settle messages; returns when acknowledgements are durable. Raises the broker's error."""
        try:
            await self._calls.call(
                "Settle",
                partial(self._settle_request, settlement),
                _settled,
                call_timeout_s=SLACK_S,
                retry_timeout_s=self._connections.settings.operation_timeout_s,
            )
        except SubscriptionNotFound:
            # After a change of site, only the next pull creates it.
            if self._pulled_at in (None, self._connections.sites.cluster_of(self._topic.full)):
                raise

    def _settle_request(self, settlement: Settlement, relay: bool) -> bytes:
        """Leaves out the ids of other clusters, which belong to other messages in this one."""
        cluster = self._connections.sites.cluster_of(self._topic.full)

        def positions(message_ids: list[MessageId]) -> list[pb.Position]:
            return positions_of(one for one in message_ids if cluster_of(one) == cluster)

        request = pb.SettleRequest(
            topic=self._topic.full,
            subscription=self._options.subscription_name,
            type=self._options.open_request().type,
            consumer_name=self._options.consumer_name,
            individual=positions(settlement.acknowledge),
            extend=positions(settlement.extend),
            lease_ms=settlement.lease_ms,
            close=settlement.close,
            relay=relay,
        )
        if (last := settlement.cumulative) is not None and cluster_of(last) == cluster:
            request.cumulative.CopyFrom(cumulative_position(last))
        for delay_ms, failed in settlement.negative.items():
            request.negative.add(
                positions=positions(failed), delay_ms=delay_ms, reason=settlement.reason
            )
        if settlement.unused:
            request.negative.add(positions=positions(settlement.unused), uncounted=True)
        return request.SerializeToString()

    async def leave(self) -> None:
        """Give back unsettled messages. It is no error if the subscription was deleted, or the
        permission revoked."""
        if self._pulled:
            try:
                await self.settle(Settlement(close=True))
            except (SubscriptionNotFound, Unauthorized):
                return


def positions_of(message_ids: Iterable[MessageId]) -> list[pb.Position]:
    """The positions to send, one for each entry; a batch index below 0 is the whole entry."""
    bits: dict[tuple[tuple[int, int], int | None], int | None] = {}
    for one in message_ids:
        key = ((one.ledger_id, one.entry_id), epoch_of(one))
        before = bits.get(key, 0)
        if one.batch_index < 0 or before is None:
            bits[key] = None
        else:
            bits[key] = before | 1 << one.batch_index
    return [position_of(entry, mask, epoch) for (entry, epoch), mask in bits.items()]


def _reply_of(frame: bytes) -> pb.ReceiveReply:
    reply = pb.ReceiveReply.FromString(frame)
    if reply.HasField("error"):
        raise to_exception(reply.error)
    return reply


def _settled(frame: bytes) -> None:
    reply = pb.SettleReply.FromString(frame)
    if reply.HasField("error"):
        raise to_exception(reply.error)
