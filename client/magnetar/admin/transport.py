"""The interface that carries an administration call to a broker: one request, one reply."""

from typing import Protocol

from google.protobuf.message import DecodeError, Message

from magnetar.errors import InvalidFrame
from magnetar.wire import broker_pb2
from magnetar.wire.errors import to_exception

SERVICE = "magnetar.v1.Admin"


class Transport(Protocol):
    """Sends administration calls to a broker."""

    async def call(self, method: str, request: Message) -> bytes:
        """Send a request and return the serialized reply.

        Raises NotOwner if the call certainly was not executed, and ConnectionFailed or
        OperationTimeout if its outcome is unknown.
        """


async def invoke[Reply: Message](
    transport: Transport, method: str, request: Message, kind: type[Reply]
) -> Reply:
    """Send an administration request, and parse the reply as the protobuf type `kind`.

    If the reply reports an error, raise the matching exception.
    """
    frame = await transport.call(method, request)
    try:
        reply = kind.FromString(frame)
    except DecodeError as error:
        raise InvalidFrame(f"invalid response to {method}: {error}") from error
    reported = getattr(reply, "error", None)
    if isinstance(reported, broker_pb2.Error) and reply.HasField("error"):
        raise to_exception(reported)
    return reply
