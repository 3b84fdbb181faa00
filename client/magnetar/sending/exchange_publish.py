"""Publishes one message to an exchange."""

from collections.abc import Mapping
from typing import Any

from magnetar.abridge import quoted
from magnetar.admin.codec import table_text
from magnetar.admin.transport import Transport, invoke
from magnetar.argument_range import check_range
from magnetar.errors import InvalidArgument, MessageTooLarge, MessageUnroutable
from magnetar.wire import admin_pb2 as pb
from magnetar.wire.options import MAX_FRAME_BYTES


def publish_request(
    namespace: str,
    exchange: str,
    routing_key: str,
    payload: bytes,
    headers: Mapping[str, Any] | None,
    priority: int,
    ttl_ms: int,
) -> pb.PublishToExchangeRequest:
    """Check a message, and return the request that publishes it. Raises InvalidArgument."""
    if not isinstance(payload, bytes | bytearray | memoryview):
        raise InvalidArgument(f"a message must be bytes, not {type(payload).__name__}; encode it")
    check_range("priority", priority, 0, 255)
    check_range("ttl_ms", ttl_ms, 0, (1 << 63) - 1)
    request = pb.PublishToExchangeRequest(
        namespace=namespace,
        exchange=exchange,
        routing_key=routing_key,
        headers=table_text(headers),
        payload=bytes(payload),
        priority=priority,
        ttl_ms=ttl_ms,
    )
    if (size := request.ByteSize()) > MAX_FRAME_BYTES:
        raise MessageTooLarge(
            f"the message has {size:,} bytes, and no broker accepts over {MAX_FRAME_BYTES:,}"
        )
    return request


async def publish(
    transport: Transport, request: pb.PublishToExchangeRequest, mandatory: bool
) -> tuple[str, ...]:
    reply = await invoke(transport, "PublishToExchange", request, pb.NamesReply)
    if mandatory and not reply.names:
        raise MessageUnroutable(
            f"exchange {quoted(request.exchange)} has no queue for the routing key"
            f" {quoted(request.routing_key)}, so the message was not stored; bind a queue"
        )
    return tuple(reply.names)
