"""Refuses the calls that are meant for another cluster, whose broker had this address before."""

from typing import Any, override

import grpc

from broker.protocols.rpc.stream_writer import Context
from magnetar.wire.cluster_id import CLUSTER_ID_HEADER


class ClusterCheck(grpc.GenericRpcHandler):
    """Takes the calls that name another cluster. It must precede the server's other handlers."""

    def __init__(self, cluster_id: str) -> None:
        self._cluster_id = cluster_id

    @override
    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
        headers = dict(handler_call_details.invocation_metadata or ())
        if headers.get(CLUSTER_ID_HEADER, self._cluster_id) == self._cluster_id:
            return None
        return grpc.stream_stream_rpc_method_handler(_refuse)


async def _refuse(_frames: object, context: Context) -> None:
    await context.abort(grpc.StatusCode.UNAVAILABLE, "this broker belongs to another cluster")
