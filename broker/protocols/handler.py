"""The interface between a broker process and the handlers that serve its protocols."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from broker.service.administration.requests import Administration
from broker.service.broker import Broker
from magnetar.runtime.network import Address

if TYPE_CHECKING:  # it loads gRPC, which the simulator must not
    from broker.service.gateway.gateway import Gateway


@dataclass(frozen=True, slots=True)
class HandlerCounters:
    """The counters of one protocol handler. The metrics report their sums over all handlers."""

    streams: int = 0
    relays: int = 0
    admin_calls: int = 0
    admin_failed_calls: int = 0


@dataclass(frozen=True, slots=True)
class HandlerContext:
    """The parts of the broker that a protocol handler uses to serve its clients."""

    cluster_id: str
    broker: Broker
    administration: Administration
    handlers: Sequence[ProtocolHandler]
    """All protocol handlers of this broker."""
    gateway: Gateway


class ProtocolHandler(Protocol):
    """Serves one protocol by translating requests for `Broker`, `Gateway` or `Administration`."""

    @property
    def protocol(self) -> str:
        """The protocol's name, under which the broker registers the handler's address."""

    @property
    def counters(self) -> HandlerCounters: ...

    async def open(self) -> Address:
        """Bind the port and return its address. Raises OSError."""

    async def serve(self, context: HandlerContext) -> None:
        """Start serving clients. The broker may still be joining the cluster."""

    async def close(self, grace_s: float | None) -> None:
        """Close the port if it is open. Streams get `grace_s` seconds to finish."""
