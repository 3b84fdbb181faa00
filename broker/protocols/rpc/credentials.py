"""Reads and writes the credentials in the metadata of a gRPC call."""

from typing import Final

from broker.access.control import AccessControl
from broker.api.requests import Principal
from broker.protocols.grpc_tls import client_certificate
from broker.protocols.rpc.stream_writer import Context
from magnetar import request_id

AUTHORIZATION: Final = "authorization"

Metadata = tuple[tuple[str, str], ...] | None


async def principal_of(access: AccessControl, context: Context) -> Principal:
    """Authenticate a gRPC call, and return the caller's principal.

    Raises ConnectionFailed if an authentication provider is unavailable.
    """
    if not access.on:
        return Principal(context.peer())
    return await access.principal(context.peer(), *presented(context))


def presented(context: Context) -> tuple[str, bytes]:
    """Return the credentials of a call as (`authorization` header, client certificate).

    If the call has the header, the returned certificate is empty.
    """
    for name, value in context.invocation_metadata() or ():
        if name == AUTHORIZATION and isinstance(value, str):
            return value, b""
    return "", client_certificate(context)


def forwarding_metadata(access: AccessControl, principal: Principal) -> Metadata:
    """Return the gRPC metadata for calling another broker on behalf of `principal`."""
    headers = {
        AUTHORIZATION: access.forwarding_header(principal),
        request_id.HEADER: request_id.current(),
    }
    return tuple((name, value) for name, value in headers.items() if value) or None
