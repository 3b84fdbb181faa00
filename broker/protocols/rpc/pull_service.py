"""The unary calls Receive and Settle, for pull consumers."""

import logging

from google.protobuf.message import DecodeError, Message

from broker.api.requests import Delivery, Failed, MessagePosition, PullRequest, Settlement
from broker.protocols.rpc.connections import StreamConnections
from broker.protocols.rpc.credentials import principal_of
from broker.protocols.rpc.relay import Relay
from broker.protocols.rpc.stream_codec import error_of, open_consumer_of, position_of, positions_of
from broker.protocols.rpc.stream_writer import Context
from broker.selector import MessageFilter, parse_filter, texts_of
from broker.service.broker import Broker
from magnetar.argument_range import check_range
from magnetar.entry import parse_header, parse_prefix
from magnetar.errors import InvalidFrame, MagnetarError
from magnetar.wire import broker_pb2 as pb

MAX_REPORTED_FILTERS = 64
"""More than a group may have, because partitions also count those of disconnected members."""
RELAY_SLACK_S = 5.0
"""The extra time that a relayed call gets before it times out, beyond the client's own wait."""


_log = logging.getLogger(__name__)


class PullService:
    """Handles the Receive and Settle calls of pull consumers.

    A client can ask for its call to be relayed to the topic's owner.
    """

    def __init__(self, broker: Broker, relay: Relay, connections: StreamConnections) -> None:
        self._connections = connections
        self._broker = broker
        self._relay = relay

    async def receive(self, frame: bytes, context: Context) -> bytes:
        """Handle a ReceiveRequest.

        If the call is cancelled, its messages count as not delivered.
        """
        try:
            request = parsed(pb.ReceiveRequest, frame)
            opening = request.consumer
            if opening.relay:
                owner = await self._broker.owner_address(
                    await principal_of(self._broker.access, context), opening.topic
                )
                opening.relay = False
                if owner is not None:
                    return await self._relay.call(
                        owner,
                        opening.topic,
                        "Receive",
                        request.SerializeToString(),
                        request.wait_ms / 1000 + RELAY_SLACK_S,
                        context,
                    )
            return await self._receive(request, context)
        except Exception as error:
            _log_unexpected(error)
            return pb.ReceiveReply(error=error_of(error)).SerializeToString()

    async def _receive(self, request: pb.ReceiveRequest, context: Context) -> bytes:
        opening = open_consumer_of(request.consumer, is_pull=True)
        pull = PullRequest(
            max_messages=1 if request.wait_only else request.max_messages,
            max_bytes=request.max_bytes,
            wait_s=request.wait_ms / 1000,
            lease_s=request.lease_ms / 1000,
            subscribe_only=request.subscribe_only,
            lease_id=request.lease_id,
            group_filters=_group_filters_of(request) if opening.is_group_member else None,
        )
        caller = await principal_of(self._broker.access, context)
        async with self._connections.stream(context, caller) as principal:
            result = await self._broker.receive(principal, opening, pull)
            self._connections.pulled(context)
        if context.cancelled() or request.wait_only:
            result.undelivered(will_pull=request.wait_only)
        elif result.deliveries:
            principal.traffic(opening.topic).count_out(
                sum(map(_messages_in, result.deliveries)),
                sum(len(one.entry) for one in result.deliveries),
            )
        return pb.ReceiveReply(
            deliveries=() if request.wait_only else map(_delivery, result.deliveries),
            consumer_name=opening.consumer_name,
            end_of_topic=result.end_of_topic,
            available=request.wait_only and bool(result.deliveries),
            group_filters=_group_filters(result.group_filters) if result.group_filters else None,
            needs_group_filters=result.needs_group_filters,
        ).SerializeToString()

    async def settle(self, frame: bytes, context: Context) -> bytes:
        """Handle a SettleRequest: acknowledge or release pulled messages, or extend leases."""
        try:
            request = parsed(pb.SettleRequest, frame)
            if request.relay:
                owner = await self._broker.owner_address(
                    await principal_of(self._broker.access, context), request.topic
                )
                request.relay = False
                if owner is not None:
                    return await self._relay.call(
                        owner,
                        request.topic,
                        "Settle",
                        request.SerializeToString(),
                        RELAY_SLACK_S,
                        context,
                    )
            await self._broker.settle(
                await principal_of(self._broker.access, context),
                request.topic,
                _settlement(request),
            )
        except Exception as error:
            _log_unexpected(error)
            return pb.SettleReply(error=error_of(error)).SerializeToString()
        return pb.SettleReply().SerializeToString()


def _settlement(request: pb.SettleRequest) -> Settlement:
    negative: list[Failed] = []
    unused: list[MessagePosition] = []
    for given in request.negative:
        if given.uncounted:
            unused += positions_of(given.positions)
        else:
            positions = positions_of(given.positions)
            negative.append(Failed(positions, given.delay_ms, given.reason, given.is_final))
    return Settlement(
        subscription=request.subscription,
        consumer_name=request.consumer_name,
        individual=positions_of(request.individual),
        cumulative=position_of(request.cumulative) if request.HasField("cumulative") else None,
        negative=negative,
        unused=unused,
        extend=positions_of(request.extend),
        lease_s=request.lease_ms / 1000,
        close=request.close,
        append_times_ms={
            (one.ledger_id, one.entry_id): one.append_time_ms
            for one in (*request.individual, request.cumulative)
            if one.append_time_ms
        },
        lease_id=request.lease_id,
    )


def _messages_in(delivery: Delivery) -> int:
    count = parse_header(parse_prefix(delivery.entry)[1]).count
    return count - int.from_bytes(delivery.skip, "little").bit_count()


def _group_filters_of(request: pb.ReceiveRequest) -> frozenset[MessageFilter | None] | None:
    if not (request.subscribe_only and request.HasField("group_filters")):
        return None
    given = request.group_filters.filters
    check_range("the number of a group's filters", len(given), 0, MAX_REPORTED_FILTERS)
    return frozenset(parse_filter(one.tags, one.expression) for one in given)


def _group_filters(filters: frozenset[MessageFilter | None]) -> pb.GroupFilters:
    texts = sorted(map(texts_of, filters))
    return pb.GroupFilters(
        filters=[pb.GroupFilters.Filter(tags=tags, expression=text) for tags, text in texts]
    )


def _delivery(delivery: Delivery) -> pb.Delivery:
    return pb.Delivery(
        ledger_id=delivery.ledger_id,
        entry_id=delivery.entry_id,
        entry=delivery.entry,
        skip=delivery.skip,
        redelivery_count=delivery.redelivery_count,
        epoch=delivery.epoch,
        picked=delivery.picked,
    )


def parsed[Request: Message](kind: type[Request], frame: bytes) -> Request:
    message = kind()
    try:
        message.ParseFromString(frame)
    except DecodeError as error:
        raise InvalidFrame(f"invalid {kind.__name__}: {error}") from error
    return message


def _log_unexpected(error: Exception) -> None:
    if not isinstance(error, MagnetarError):
        _log.exception("a pull failed")
