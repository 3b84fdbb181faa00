"""What a door is to the broker's process: one port, where it serves one protocol."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from broker.administration.requests import Administration
from broker.broker import Broker
from magnetar.runtime.network import Address


@dataclass(frozen=True, slots=True)
class HandlerCounters:
    """What a door tells of its work; the metrics have the sums over all doors."""

    streams: int = 0
    relays: int = 0
    admin_calls: int = 0
    admin_failed_calls: int = 0


@dataclass(frozen=True, slots=True)
class HandlerContext:
    """Everything that a door offers to its clients."""

    cluster_id: str
    broker: Broker
    administration: Administration
    handlers: Sequence[ProtocolHandler]
    """All doors of this broker."""


class ProtocolHandler(Protocol):
    """Translates one protocol; the rules are in `Broker` and `Administration`."""

    @property
    def protocol(self) -> str:
        """The name under which the broker's registration has the address."""

    @property
    def counters(self) -> HandlerCounters: ...

    async def open(self) -> Address:
        """Take the port and return its address. Raises OSError."""

    async def serve(self, context: HandlerContext) -> None:
        """Serve clients from now on. The broker may still be joining the cluster."""

    async def close(self, grace_s: float | None) -> None:
        """Close the port, if it is open, leaving streams this long to deliver their last frames."""
