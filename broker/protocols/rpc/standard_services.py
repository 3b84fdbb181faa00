"""The standard gRPC services for health checks and reflection.

Like `/readyz` and `/openapi.json`, they need no credentials.
"""

import asyncio
from typing import Any, Final

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from broker.protocols.rpc.stream_writer import Context
from broker.service.broker import Broker
from magnetar.concurrency.waiters import Waiters
from magnetar.wire import admin_pb2, broker_pb2, messaging_pb2

WATCH_PAUSE_S: Final = 0.25
MAX_WATCHES: Final = 1_000
MAX_SERVICE_CHARACTERS: Final = 1_024
SERVICES: Final = tuple(
    service.full_name
    for module in (broker_pb2, admin_pb2, messaging_pb2, health_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
)

_Response: Final = health_pb2.HealthCheckResponse


def add_standard_services(server: grpc.aio.Server, broker: Broker) -> None:
    health_pb2_grpc.add_HealthServicer_to_server(_Health(broker), server)
    reflection.enable_server_reflection((*SERVICES, reflection.SERVICE_NAME), server)


class _Health(health_pb2_grpc.HealthServicer):  # type: ignore[misc]
    """The standard gRPC health service, which reports whether the broker is ready.

    The gRPC library's own implementation must be notified of each status change. This class polls
    the broker's readiness instead.
    """

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._watches = 0
        self._changed = Waiters()
        self._polling: asyncio.Task[None] | None = None
        self._ready = False
        """The readiness that Watch calls currently report."""

    async def Check(self, request: Any, context: Context) -> Any:
        status = _status(request.service, self._broker.ready)
        if status == _Response.SERVICE_UNKNOWN:
            await context.abort(
                grpc.StatusCode.NOT_FOUND, f"unknown service; available: {', '.join(SERVICES)}"
            )
        return _Response(status=status)

    async def Watch(self, request: Any, context: Context) -> None:
        if len(request.service) > MAX_SERVICE_CHARACTERS:
            await context.abort(
                grpc.StatusCode.INVALID_ARGUMENT,
                f"the service name is longer than {MAX_SERVICE_CHARACTERS:,} characters",
            )
        if self._watches >= MAX_WATCHES:
            await context.abort(
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                f"limit of health watches reached ({MAX_WATCHES:,} per broker); use Check",
            )
        self._watches += 1
        self._refresh()
        polling = self._polling = self._polling or asyncio.create_task(
            self._poll(), name="health watches"
        )
        try:
            reported = None
            while True:
                if (status := _status(request.service, self._ready)) == reported:
                    await self._changed.wait()
                else:
                    reported = status
                    await context.write(_Response(status=status))
        finally:
            self._watches -= 1
            if not self._watches:
                polling.cancel()
                self._polling = None

    async def _poll(self) -> None:
        """Refresh the readiness periodically. All Watch calls share this task."""
        while True:
            await self._broker.clock.sleep(WATCH_PAUSE_S)
            self._refresh()

    def _refresh(self) -> None:
        if self._broker.ready != self._ready:
            self._ready = not self._ready
            self._changed.wake()


def _status(service: str, ready: bool) -> object:
    if service and service not in SERVICES:
        return _Response.SERVICE_UNKNOWN
    return _Response.SERVING if ready else _Response.NOT_SERVING
