"""Sets a request id for each gRPC call. The id comes from the client, or is generated."""

import logging
from random import Random
from typing import Any, override

import grpc

from broker.protocols.rpc.stream_writer import CALL_KINDS, Context
from magnetar import request_id

_log = logging.getLogger(__name__)


class WithRequestIds(grpc.GenericRpcHandler):
    """Sets the request id around each handler. The handlers must be coroutine functions."""

    def __init__(self, handlers: grpc.GenericRpcHandler, random: Random) -> None:
        self._handlers = handlers
        self._random = random

    @override
    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
        handler = self._handlers.service(handler_call_details)
        if handler is None:
            return None
        kind = next(one for one in CALL_KINDS if getattr(handler, one))
        given = dict(handler_call_details.invocation_metadata or ()).get(request_id.HEADER, "")

        async def run(request: object, context: Context) -> object:
            with request_id.using(request_id.given_or_new(str(given), self._random)):
                _log.debug("%s from %s", handler_call_details.method, context.peer())
                return await getattr(handler, kind)(request, context)

        return getattr(grpc, f"{kind}_rpc_method_handler")(run)
