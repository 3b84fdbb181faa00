"""Adds the shares of the ports to a broker's memory budget."""

from typing import Final

from broker.settings import BrokerSettings
from broker.topic.memory.budget import BrokerMemory

REQUEST_COPIES: Final = 3
"""A request to the gateway holds its messages as they were received, parsed and converted."""
SOCKET_READ_AHEAD_BYTES: Final = 1 << 20
MIN_SOCKET_READ_AHEAD_BYTES: Final = 64 << 10


class PortMemory(BrokerMemory):
    """The whole budget, with a share for the requests that wait in each port."""

    def __init__(self, settings: BrokerSettings) -> None:
        super().__init__(settings)
        budget = self.budget_bytes
        self.pulsar = self._share(
            "pulsar_batches",
            min_bytes=budget // 64,
            max_bytes=budget // 8,
            needed_bytes=2 * self._explicit.get("pulsar.pending_bytes", 0),
        )
        self.kafka = self._share("kafka_requests", min_bytes=budget // 64, max_bytes=budget // 8)
        self.mqtt = self._share("mqtt_requests", min_bytes=budget // 64, max_bytes=budget // 16)
        self.exchanges = self._share(
            "exchanges",
            min_bytes=budget // 64,
            max_bytes=min(settings.exchanges.pending_bytes, budget // 4),
            needed_bytes=self._explicit.get("exchanges.pending_bytes", 0),
        )
        self.gateway = self._share(
            "gateway_requests",
            min_bytes=budget // 16,
            max_bytes=budget // 4,
            needed_bytes=(REQUEST_COPIES + 1) * self._explicit.get("gateway.pending_bytes", 0),
        )
        self.gateway_queue = self._share(
            "waiting_gateway_requests",
            min_bytes=budget // 64,
            max_bytes=min(settings.gateway.pending_bytes, budget // 2),
        )

    @property
    def socket_read_ahead_bytes(self) -> int:
        """How much a connection may receive beyond the request that is being handled."""
        if self.writes.has_waiters or self.kafka.has_waiters or self.exchanges.has_waiters:
            return MIN_SOCKET_READ_AHEAD_BYTES
        return SOCKET_READ_AHEAD_BYTES
