"""The gRPC port, which clients, operators and other brokers use."""

from collections.abc import Collection
from typing import Final

import grpc

from broker.protocols.grpc_tls import server_credentials
from broker.protocols.handler import HandlerContext, HandlerCounters
from broker.protocols.rpc.administration.service import AdminService
from broker.protocols.rpc.cluster_check import ClusterCheck
from broker.protocols.rpc.direct_calls import DirectCalls
from broker.protocols.rpc.messaging_service import messaging_handlers
from broker.protocols.rpc.peer_channels import OpenChannel
from broker.protocols.rpc.plain_clients import PlainClientLog
from broker.protocols.rpc.queue_links import link_handlers
from broker.protocols.rpc.request_ids import WithRequestIds
from broker.protocols.rpc.service import BrokerService
from broker.protocols.rpc.standard_services import add_standard_services
from broker.service.broker import Broker
from broker.settings import BrokerSettings
from magnetar.runtime.network import Address
from magnetar.wire.options import SERVER_OPTIONS
from metadata.brokers import GRPC
from serverlib.runtime.ports import cannot_listen
from serverlib.runtime.tls import Tls


class GrpcHandler:
    """The gRPC protocol handler.

    In permissive TLS mode it opens two ports, because gRPC cannot serve TLS and plaintext on the
    same port.
    """

    protocol: Final = GRPC

    def __init__(
        self, settings: BrokerSettings, open_channel: OpenChannel, tls: Tls | None
    ) -> None:
        self._settings = settings
        self._open_channel = open_channel
        self._tls = tls
        self.tls_address: Address | None = None
        self._server: grpc.aio.Server | None = None
        self._service: BrokerService | None = None
        self._admin: AdminService | None = None
        self._direct: DirectCalls | None = None

    @property
    def counters(self) -> HandlerCounters:
        service, admin = self._service, self._admin
        if service is None or admin is None:
            return HandlerCounters()
        return HandlerCounters(
            service.streams, service.relay.streams, admin.calls, admin.failed_calls
        )

    async def open(self) -> Address:
        """Bind the ports and return the main address. Calls are handled once `serve` has run."""
        tls, listen, tls_port = self._tls, self._settings.listen, self._settings.tls_port
        interceptors = [] if tls is None or tls.required else [PlainClientLog(tls)]
        self._server = grpc.aio.server(options=SERVER_OPTIONS, interceptors=interceptors)
        if tls is not None:
            self.tls_address = (
                self._add_port(listen, "--port", tls)
                if tls_port is None
                else self._add_port(Address(listen.host, tls_port), "--tls-port", tls)
            )
            if tls.required:
                return self.tls_address
        return self._add_port(listen, "--port", None)

    def _add_port(self, address: Address, option: str, tls: Tls | None) -> Address:
        assert self._server is not None
        try:
            port = (
                self._server.add_insecure_port(str(address))
                if tls is None
                else self._server.add_secure_port(str(address), server_credentials(tls))
            )
        except RuntimeError as error:
            raise cannot_listen(address, option) from error
        return Address(address.host, port)

    def create_service(
        self, broker: Broker, cluster_id: str, local: Address, advertised: Collection[Address]
    ) -> DirectCalls:
        """Create the service for `serve`, and return the way by which the gateway calls it."""
        self._service = BrokerService(
            broker, cluster_id, self._settings.limits.relays, self._open_channel
        )
        self._direct = DirectCalls(self._service, local, advertised, has_tls=self._tls is not None)
        return self._direct

    async def serve(self, context: HandlerContext) -> None:
        assert self._server is not None, "not open"
        assert self._service is not None, "no service"
        self._admin = AdminService(context.administration, context.broker)
        self._server.add_generic_rpc_handlers([ClusterCheck(context.cluster_id)])
        self._server.add_generic_rpc_handlers(
            [
                WithRequestIds(handlers, context.broker.random)
                for handlers in (
                    self._service.handlers(),
                    self._admin.handlers(),
                    messaging_handlers(context.gateway),
                    link_handlers(context.broker),
                )
            ]
        )
        add_standard_services(self._server, context.broker)
        await self._server.start()

    async def close(self, grace_s: float | None) -> None:
        if self._service is not None:
            self._service.stop()
        if self._server is not None:
            await self._server.stop(grace_s)
        if self._direct is not None:
            await self._direct.close()
