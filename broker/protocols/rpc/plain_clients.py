"""Logs the clients that still connect without TLS, so that operators know when to require TLS."""

from inspect import iscoroutinefunction
from typing import Any, override

import grpc

from broker.api.requests import Principal
from broker.protocols.grpc_tls import is_encrypted
from broker.protocols.rpc.stream_writer import CALL_KINDS, Context
from serverlib.runtime.tls import Tls


class PlainClientLog(grpc.aio.ServerInterceptor):
    """A gRPC interceptor that logs the clients that connect without TLS.

    It checks every call. Checking only a client's initial Hello call would miss the connections
    that gRPC reopens automatically.
    """

    def __init__(self, tls: Tls) -> None:
        self._tls = tls

    @override
    async def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        handler = await continuation(handler_call_details)
        for kind in CALL_KINDS:
            if iscoroutinefunction(method := getattr(handler, kind, None)):
                return handler._replace(**{kind: self._logged(method)})
        return handler

    def _logged(self, method: Any) -> Any:
        async def call(request: object, context: Context) -> Any:
            if not is_encrypted(context):
                self._tls.admit_plain(f"the client {Principal(context.peer()).host}")
            return await method(request, context)

        return call
