"""The HTTP port of the metadata server, for health checks and metrics.

GET  /healthz   200 while the process runs
GET  /readyz    200 while it accepts sessions and can write, otherwise 503
GET  /metrics   Prometheus text
"""

from collections.abc import Iterator
from typing import Final, override

from aiohttp import web
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from magnetar.runtime.network import Address
from metadata.embedded.store import EmbeddedStore
from serverlib.http_server import PortGuard, admin_runner, open_admin_port
from serverlib.metric_table import MetricTable
from serverlib.operator_pages import add_operator_pages

METADATA_METRICS: Final = MetricTable(
    "magnetar_metadata_",
    {"State": {"nodes": "Records stored.", "sessions": "Connected brokers, bookies and commands."}},
)


class MetadataMetrics(Collector):
    """Collects the embedded store's metrics at each scrape."""

    def __init__(self, store: EmbeddedStore) -> None:
        self._store = store

    @override
    def collect(self) -> Iterator[Metric]:
        yield from METADATA_METRICS.families(
            {"nodes": self._store.node_count, "sessions": self._store.remote_session_count}
        )


class MetadataHttp:
    """The HTTP port of one metadata process."""

    def __init__(self, store: EmbeddedStore, guard: PortGuard) -> None:
        self._store = store
        self._guard = guard
        application = web.Application(middlewares=guard.middlewares)
        application.add_routes(
            [web.get("/healthz", self._healthy), web.get("/readyz", self._readiness)]
        )
        add_operator_pages(application, lambda: "metadata", MetadataMetrics(store))
        self._runner = admin_runner(application)

    async def start(self, address: Address) -> Address:
        """Open the port, and return its address."""
        return await open_admin_port(self._runner, address, self._guard.names, self._guard.tls)

    async def stop(self) -> None:
        await self._runner.cleanup()

    async def _healthy(self, _request: web.Request) -> web.Response:
        """Report whether the process is running."""
        return web.json_response({"status": "ok"})

    async def _readiness(self, _request: web.Request) -> web.Response:
        """Report whether the server is ready, and if not, why."""
        if self._store.problem:
            return web.json_response({"status": self._store.problem}, status=503)
        return web.json_response({"status": "ok"})
