"""Brokers of one world with the admin API, connected directly or through gRPC."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace

import grpc

from broker.access.context import current_principal
from broker.api.requests import SYSTEM
from broker.cluster.ownership.topic_scanner import Visit
from broker.protocols.rpc.administration.peers import Peers
from broker.protocols.rpc.administration.service import AdminService
from broker.protocols.rpc.service import BrokerService
from broker.service.administration.assembly import administration_of
from broker.service.administration.requests import Administration, AdministrationApi
from broker.service.administration.routing import OwnerAdministration
from broker.settings import AdministrationLimits, BrokerLimits
from magnetar.runtime.network import Address
from magnetar.wire.options import SERVER_OPTIONS
from tests.broker.world import Node, World


class DirectPeers:
    """Connects brokers by plain calls instead of gRPC, and counts the calls."""

    def __init__(self) -> None:
        self.known: dict[str, AdministrationApi] = {}
        self.passed_on = 0

    def __call__(self, address: str) -> OwnerAdministration:
        self.passed_on += 1
        return self.known[address].steps.here

    def add(self, node: Node) -> AdministrationApi:
        """Return the node's operations, and act as SYSTEM for the rest of the calling task."""
        current_principal.set(SYSTEM)
        api = administration_of(node.broker, node.session, node.clock, self).administration._api
        groups = {name: object.__getattribute__(api, name) for name in api.__slots__}
        made = SimpleNamespace(**groups)
        self.known[str(node.broker.address)] = made
        return made


class AdminServed:
    """A broker that serves the broker API and the admin API on a port."""

    def __init__(
        self,
        node: Node,
        server: grpc.aio.Server,
        administration: Administration,
        resume_deletion: Visit,
    ) -> None:
        self.administration = administration
        self.resume_deletion = resume_deletion
        self.node = node
        self.server = server
        self.address = str(node.broker.address)
        self.url = f"magnetar://{self.address}"


@asynccontextmanager
async def admin_served(
    made: World, name: str = "b1", limits: AdministrationLimits | None = None
) -> AsyncIterator[AdminServed]:
    server = grpc.aio.server(options=SERVER_OPTIONS)
    port = server.add_insecure_port("127.0.0.1:0")
    limits = limits or AdministrationLimits()
    node = await made.broker(
        name, address=Address("127.0.0.1", port), limits=BrokerLimits(administration=limits)
    )
    peers = Peers(60, lambda: node.broker.access)
    administration, resume_deletion = administration_of(
        node.broker, node.session, node.clock, peers
    )
    service = AdminService(administration, node.broker)
    broker_service = BrokerService(node.broker, "cluster", relays=10)
    server.add_generic_rpc_handlers((broker_service.handlers(), service.handlers()))
    await server.start()
    try:
        yield AdminServed(node, server, administration, resume_deletion)
    finally:
        try:
            await made.stop(node)
        finally:
            await peers.close()
            await server.stop(None)
