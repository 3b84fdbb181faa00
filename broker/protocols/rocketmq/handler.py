"""The port for RocketMQ's clients."""

import asyncio
import logging
from typing import Final

import grpc

from broker.protocols.grpc_tls import server_credentials
from broker.protocols.handler import HandlerContext, HandlerCounters
from broker.protocols.rocketmq.check_back import CheckBack
from broker.protocols.rocketmq.service import Service
from magnetar.runtime.network import Address
from magnetar.wire.options import SERVER_OPTIONS
from metadata.brokers import ROCKETMQ
from serverlib.runtime.ports import cannot_listen
from serverlib.runtime.tls import Tls

MAX_REQUEST_BYTES: Final = 16 << 20
_OPTIONS: Final = dict(SERVER_OPTIONS) | {
    "grpc.max_receive_message_length": MAX_REQUEST_BYTES,
    "grpc.http2.lookahead_bytes": 64 << 10,  # what a call can send before it is authenticated
    "grpc.http2.bdp_probe": 0,  # or gRPC raises that to 4 MiB
    "grpc.http2.ping_timeout_ms": 60_000,  # gRPC's default, because these clients are not paced
}

_log = logging.getLogger(__name__)


class RocketMqHandler:
    """A `ProtocolHandler`. A gRPC port cannot be permissive, so it has TLS only if required."""

    protocol: Final = ROCKETMQ

    def __init__(self, address: Address, tls: Tls | None) -> None:
        self._address = address
        self._tls = tls
        self._server: grpc.aio.Server | None = None
        self._checking: asyncio.Task[None] | None = None
        self.service: Service | None = None

    @property
    def counters(self) -> HandlerCounters:
        return HandlerCounters(streams=len(self.service.telemetry.streams) if self.service else 0)

    async def open(self) -> Address:
        """Bind the port without serving it yet, and return its address."""
        self._server = server = grpc.aio.server(options=[*_OPTIONS.items()])
        address, tls = self._address, self._tls
        try:
            if tls is not None and tls.required:
                port = server.add_secure_port(str(address), server_credentials(tls))
            else:
                port = server.add_insecure_port(str(address))
        except RuntimeError as error:
            raise cannot_listen(address, "--rocketmq-port") from error
        if tls is not None and not tls.required:
            _log.warning("the RocketMQ port has no TLS while TLS is permissive; require TLS")
        return Address(address.host, port)

    async def serve(self, context: HandlerContext) -> None:
        """Start serving calls, and start the check-backs."""
        assert self._server is not None, "not open"
        self.service = Service(context)
        self._server.add_generic_rpc_handlers([self.service.handlers()])
        await self._server.start()
        check_back = CheckBack(context, self.service.telemetry)
        self._checking = asyncio.create_task(check_back.run(), name="check-back")

    async def close(self, grace_s: float | None) -> None:
        """End the telemetry streams, and give other calls `grace_s` to finish."""
        if self._checking is not None:
            self._checking.cancel()
            await asyncio.gather(self._checking, return_exceptions=True)
        if self.service is not None:
            self.service.telemetry.close()
        if (server := self._server) is not None:
            self._server = None
            await server.stop(grace_s)
        if self.service is not None:
            await self.service.renewals.close()
