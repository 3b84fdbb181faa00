"""gRPC's own services: health checks for Kubernetes and load balancers, and reflection for tools
such as grpcurl. Like `/readyz` and `/openapi.json`, they need no credentials."""

from __future__ import annotations

from typing import Any, Final

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from broker.broker import Broker
from broker.rpc.stream_writer import Context
from magnetar.wire import admin_pb2, broker_pb2

WATCH_PAUSE_S: Final = 0.25
SERVICES: Final = tuple(
    service.full_name for module in (broker_pb2, admin_pb2, health_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
)

_Response: Final = health_pb2.HealthCheckResponse


def add_standard_services(server: grpc.aio.Server, broker: Broker) -> None:
    health_pb2_grpc.add_HealthServicer_to_server(_Health(broker), server)
    reflection.enable_server_reflection((*SERVICES, reflection.SERVICE_NAME), server)


class _Health(health_pb2_grpc.HealthServicer):  # type: ignore[misc]
    """Asks the broker each time; the library's servicer would have to be told of every change."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    async def Check(self, request: Any, context: Context) -> Any:
        status = self._status(request.service)
        if status == _Response.SERVICE_UNKNOWN:
            await context.abort(
                grpc.StatusCode.NOT_FOUND, f"unknown service; there are {', '.join(SERVICES)}")
        return _Response(status=status)

    async def Watch(self, request: Any, context: Context) -> None:
        told = None
        while True:
            if (status := self._status(request.service)) != told:
                told = status
                await context.write(_Response(status=status))
            await self._broker.clock.sleep(WATCH_PAUSE_S)

    def _status(self, service: str) -> object:
        if service and service not in SERVICES:
            return _Response.SERVICE_UNKNOWN
        return _Response.SERVING if self._broker.ready else _Response.NOT_SERVING
