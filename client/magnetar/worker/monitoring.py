"""The health and metrics pages of a worker."""

from __future__ import annotations

import asyncio
import re
import socket
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily as Counter
from prometheus_client.core import GaugeMetricFamily as Gauge
from prometheus_client.registry import Collector

from magnetar.errors import InvalidArgument
from magnetar.handlers.listener import Listener
from magnetar.many_topics.topic_choice import Topics
from magnetar.runtime.host_names import host_problem
from magnetar.worker.app import App
from magnetar.worker.signatures import name_of

TIMEOUT_S: Final = 5.0
"""How long to wait for a request, and for the event loop to respond."""

_LABELS: Final = ("handler", "subscription", "topics")
_Family = type[Counter | Gauge]
_METRICS: Final[tuple[tuple[_Family, str, str, Callable[[Listener], int]], ...]] = (
    (Counter, "handled_total", "Messages whose handler succeeded.", lambda one: one.handled),
    (Counter, "failed_total", "Handler calls that failed.", lambda one: one.failed),
    (Gauge, "running_handlers", "Handler calls in progress.", lambda one: one.running_calls),
    (Gauge, "connected", "1 if the handler is connected.", lambda one: one.is_receiving),
)


async def page(app: App, path: str) -> tuple[HTTPStatus, str]:
    """Return the status and text of a page."""
    match path.partition("?")[0]:
        case "/healthz":
            return HTTPStatus.OK, "ok\n"
        case "/readyz":
            if app._listeners and all(one.is_receiving for _, one in app._listeners):
                return HTTPStatus.OK, "ok\n"
            return HTTPStatus.SERVICE_UNAVAILABLE, "not all handlers are connected\n"
        case "/metrics":
            return HTTPStatus.OK, generate_latest(_Metrics(app)).decode()
    return HTTPStatus.NOT_FOUND, "use /healthz, /readyz or /metrics\n"


@dataclass
class _Metrics(Collector):
    app: App

    def collect(self) -> Iterator[Counter | Gauge]:
        for kind, name, text, read in _METRICS:
            family = kind(f"magnetar_worker_{name}", text, labels=_LABELS)
            for binding, listener in self.app._listeners:
                labels = name_of(binding.handler), binding.subscription, _text_of(binding.topics)
                family.add_metric(labels, read(listener))
            yield family


def _text_of(topics: Topics) -> str:
    if isinstance(topics, re.Pattern):
        return topics.pattern
    return topics if isinstance(topics, str) else ",".join(topics)


@contextmanager
def serving(app: App, host: str, port: int, names: Collection[str] = ()) -> Iterator[int]:
    """Serve the pages from a thread, and yield the port. Call this in the app's event loop.

    `names` are the host names to accept besides `host` and localhost.
    """
    loop = asyncio.get_running_loop()

    class Handler(BaseHTTPRequestHandler):
        timeout = TIMEOUT_S

        def _page(self) -> tuple[HTTPStatus, str]:
            if problem := host_problem(self.headers.get("Host", ""), (host, *names)):
                return HTTPStatus.FORBIDDEN, f"{problem}\n"
            response = asyncio.run_coroutine_threadsafe(page(app, self.path), loop)
            try:
                return response.result(TIMEOUT_S)
            except TimeoutError:
                response.cancel()
                return HTTPStatus.SERVICE_UNAVAILABLE, "the event loop is blocked\n"

        def do_GET(self) -> None:
            status, text = self._page()
            self.send_response(status)
            self.send_header("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
            self.end_headers()
            self.wfile.write(text.encode())

        def log_message(self, *_: object, **__: object) -> None:
            """Log nothing, because probes come every few seconds."""

    class Server(ThreadingHTTPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET

    try:
        server = Server((host, port), Handler)
    except (OSError, OverflowError) as error:
        raise InvalidArgument(
            f"cannot listen on {host}:{port}: {error}; choose another --host or --http-port"
        ) from error
    threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()
    try:
        yield server.server_port
    finally:
        server.shutdown()
        server.server_close()
