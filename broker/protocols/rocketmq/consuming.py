"""Receives and settles messages.

A consumer group is a shared subscription with FIFO delivery. A receipt handle is an ack id, after a
letter for the kind of consumer: the two kinds mean different things by ChangeInvisibleDuration.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Final

from broker.access.rules import CONSUME, Resource
from broker.api.refusal import Refusal
from broker.protocols.rocketmq import service_pb2 as pb
from broker.protocols.rocketmq.caller import Caller, Group
from broker.protocols.rocketmq.conversion import incoming, ms_of, time_of
from broker.protocols.rocketmq.errors import OK, Code, refusing, status_of
from broker.protocols.rocketmq.renewals import Renewals
from broker.selector.message_filter import parse_filter
from broker.service.gateway.gateway import Gateway, GatewayRequest
from broker.service.gateway.values import MAX_MESSAGES, ReceivedMessage, ReceiveOptions, check_count
from magnetar.argument_range import check_range
from magnetar.errors import (
    InvalidArgument,
    MagnetarError,
    MessageNotFound,
    NotSupported,
    SubscriptionNotFound,
    TopicNotFound,
    TopicTerminated,
)
from magnetar.receiving.pull import MAX_WAIT_MS

PUSH: Final = "p"
SIMPLE: Final = "s"
RESPONSE_MARGIN_S: Final = 0.5
"""A long poll ends this long before the call's deadline."""

Write = Callable[[pb.ReceiveMessageResponse], Awaitable[None]]


class Consuming:
    """Handles the calls of simple consumers and push consumers."""

    def __init__(self, gateway: Gateway, renewals: Renewals) -> None:
        self._gateway = gateway
        self._settings = gateway.broker.settings
        self._renewals = renewals

    async def receive(
        self, caller: Caller, request: pb.ReceiveMessageRequest, write: Write
    ) -> pb.ReceiveMessageResponse:
        """Write the messages, and return the last response."""
        group = caller.group(request.message_queue.topic, request.group)
        if request.auto_renew:
            await self._renewals.give_back_attempt(caller, group, request.attempt_id)
        options = self._options(caller, request)
        async with self._gateway.request(caller.principal, CONSUME, *group) as allowed:
            topic = Resource.named(topic=group.topic)
            use = self._gateway.broker.connections.use(caller.principal, CONSUME, topic)
            received = await allowed.receive(options)
        use.count_out(len(received.messages), sum(len(one.payload) for one in received.messages))
        if received.end_of_topic:  # after an empty response, the client would poll without a pause
            raise TopicTerminated(f"{group.topic} is terminated, and has no more messages")
        if ack_ids := [one.ack_id for one in received.messages]:
            if request.auto_renew:
                self._renewals.add(caller, group, request.attempt_id, ack_ids)
            try:
                now = time_of(self._gateway.broker.clock.wall_ms())
                await write(pb.ReceiveMessageResponse(delivery_timestamp=now))
                for one in received.messages:
                    await write(_response(one, request, options.lease_ms))
            except BaseException:
                self._renewals.forget(caller, group, ack_ids)
                raise
        return pb.ReceiveMessageResponse(status=OK)

    def _options(self, caller: Caller, request: pb.ReceiveMessageRequest) -> ReceiveOptions:
        check_range("the batch size", request.batch_size, 1, 2**31)
        count = min(request.batch_size, MAX_MESSAGES)
        if not request.auto_renew:
            lease_ms = self._invisible_ms(request.invisible_duration, 1)
        elif caller.client_id:
            group = caller.group(request.message_queue.topic, request.group)
            count, lease_ms = (
                min(count, self._renewals.room_for(caller, group)),
                self._renewals.lease_ms,
            )
        else:
            raise Refusal(Code.CLIENT_ID_REQUIRED, "a push consumer must send x-mq-client-id")
        if (wait_ms := ms_of(request.long_polling_timeout)) < 0:
            raise Refusal(Code.ILLEGAL_POLLING_TIME, f"cannot wait {wait_ms:,} ms; give 0 or more")
        if caller.timeout_s is not None:
            left_ms = max(0, round((caller.timeout_s - RESPONSE_MARGIN_S) * 1000))
            is_given = request.HasField("long_polling_timeout")
            wait_ms = min(wait_ms, left_ms) if is_given else left_ms
        tags, expression = _filter(request.filter_expression)
        return ReceiveOptions(
            count,
            wait_ms=min(wait_ms, MAX_WAIT_MS),
            lease_ms=lease_ms,
            consumer_name=caller.client_id and f"rocketmq-{caller.client_id}",
            filter=expression,
            tags=tags,
            max_deliveries=self._settings.rocketmq.max_attempts,
            fifo=True,
        )

    def _invisible_ms(self, duration: pb.Time, min_ms: int) -> int:
        max_ms = round(self._settings.limits.pull.longest_lease_s * 1000)
        with refusing(Code.ILLEGAL_INVISIBLE_TIME):
            check_range("the invisible time in milliseconds", ms_of(duration), min_ms, max_ms)
        return ms_of(duration)

    async def acknowledge(
        self, caller: Caller, request: pb.AckMessageRequest
    ) -> pb.AckMessageResponse:
        """Acknowledge receipt handles. An invalid one fails alone."""
        group = caller.group(request.topic, request.group)
        check_count("receipt handles", len(request.entries))
        handles = [one.receipt_handle for one in request.entries]
        statuses = [await self._acknowledge(caller, group, handles)] * len(handles)
        if len(handles) > 1 and statuses[0].code == pb.INVALID_RECEIPT_HANDLE:
            statuses = [await self._acknowledge(caller, group, [one]) for one in handles]
        response = pb.AckMessageResponse(status=statuses[0])
        for one, status in zip(request.entries, statuses, strict=True):
            response.entries.add(
                message_id=one.message_id, receipt_handle=one.receipt_handle, status=status
            )
            if status.code != statuses[0].code:
                response.status.code = pb.MULTIPLE_RESULTS
                response.status.message = "see the status of each entry"
        return response

    async def _acknowledge(self, caller: Caller, group: Group, handles: Sequence[str]) -> pb.Status:
        ack_ids = [one[1:] for one in handles]
        try:
            async with self._settling(caller, group) as allowed:
                await allowed.acknowledge(ack_ids)
        except MagnetarError as error:
            return status_of(error)
        self._renewals.forget(caller, group, ack_ids)
        return OK

    async def change_invisible_duration(
        self, caller: Caller, request: pb.ChangeInvisibleDurationRequest
    ) -> pb.ChangeInvisibleDurationResponse:
        """Extend a simple consumer's lease, or redeliver a push consumer's message later."""
        handle, status = request.receipt_handle, OK
        try:
            group, ack_ids = caller.group(request.topic, request.group), [handle[1:]]
            duration_ms = self._invisible_ms(request.invisible_duration, 0)
            if request.suspend:
                raise NotSupported("a message cannot be suspended; report a failure instead")
            async with self._settling(caller, group) as allowed:
                if duration_ms and handle.startswith(SIMPLE):
                    await allowed.extend_lease(ack_ids, duration_ms)
                else:
                    await allowed.fail_leased(ack_ids, duration_ms, "the consumer failed")
            self._renewals.forget(caller, group, ack_ids)
        except MagnetarError as error:
            status = status_of(error)
        # Clients keep the returned handle even after an error.
        return pb.ChangeInvisibleDurationResponse(status=status, receipt_handle=handle)

    async def dead_letter(
        self, caller: Caller, request: pb.ForwardMessageToDeadLetterQueueRequest
    ) -> pb.StatusResponse:
        """Dead-letter a message that its consumer has given up on."""
        group, ack_ids = caller.group(request.topic, request.group), [request.receipt_handle[1:]]
        async with self._settling(caller, group) as allowed:
            await allowed.fail_leased(ack_ids, None, "the consumer gave up")
        self._renewals.forget(caller, group, ack_ids)
        return pb.StatusResponse(status=OK)

    @asynccontextmanager
    async def _settling(self, caller: Caller, group: Group) -> AsyncIterator[GatewayRequest]:
        """Clients retry without end after any code other than INVALID_RECEIPT_HANDLE."""
        async with self._gateway.request(caller.principal, CONSUME, *group) as allowed:
            gone = (SubscriptionNotFound, TopicNotFound, MessageNotFound)
            with refusing(Code.INVALID_RECEIPT_HANDLE, *gone):
                yield allowed


def _filter(given: pb.FilterExpression) -> tuple[str, str]:
    """Return the tags and the expression."""
    with refusing(Code.ILLEGAL_FILTER_EXPRESSION):
        if given.type not in (0, pb.TAG, pb.SQL):
            raise InvalidArgument(f"unknown filter type {given.type}; use TAG or SQL")
        found = ("", given.expression) if given.type == pb.SQL else (given.expression, "")
        parse_filter(*found)
    return found


def _response(
    one: ReceivedMessage, request: pb.ReceiveMessageRequest, lease_ms: int
) -> pb.ReceiveMessageResponse:
    message = incoming(one, request.message_queue.topic, one.message_id)
    system = message.system_properties
    system.receipt_handle = (PUSH if request.auto_renew else SIMPLE) + one.ack_id
    system.delivery_attempt = one.redelivery_count + 1
    system.invisible_duration.CopyFrom(time_of(lease_ms))
    return pb.ReceiveMessageResponse(message=message)
