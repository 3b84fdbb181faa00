"""The health and metrics pages of a worker, which cover all its processes."""

import asyncio
import socket
import threading
from collections.abc import Callable, Collection, Coroutine, Iterator, Sequence
from concurrent.futures import wait
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import accumulate
from typing import Any, Final, override

from prometheus_client import Metric, generate_latest
from prometheus_client.core import CounterMetricFamily as Counter
from prometheus_client.core import GaugeMetricFamily as Gauge
from prometheus_client.core import HistogramMetricFamily as Histogram
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from magnetar.errors import InvalidArgument
from magnetar.runtime.host_names import host_problem
from magnetar.worker.reports import HandlerReport, Report

TIMEOUT_S: Final = 5.0
"""How long to wait for a request, and for the processes to respond."""

Source = Callable[[], Coroutine[Any, Any, Report | None]]
"""Returns the report of one process, or None if the process is not running."""
State = Report | str
"""The report of a process, or why there is none."""

_LABELS: Final = ("process", "handler", "subscription", "topics")
_Family = type[Counter | Gauge]
_METRICS: Final[tuple[tuple[_Family, str, str, Callable[[HandlerReport], int]], ...]] = (
    (Counter, "handled_total", "Messages whose handler succeeded.", lambda one: one["handled"]),
    (Counter, "failed_total", "Handler calls that failed.", lambda one: one["failed"]),
    (Gauge, "running_handlers", "Handler calls in progress.", lambda one: one["running"]),
    (Gauge, "stuck_calls", "Overdue calls that cannot be cancelled.", lambda one: one["stuck"]),
    (Gauge, "connected", "1 if the handler is connected.", lambda one: one["connected"]),
)


def page(path: str, ask: Callable[[], Sequence[State]]) -> tuple[HTTPStatus, str]:
    """Return the status and text of a page. `ask` returns the state of each process."""
    match path.partition("?")[0]:
        case "/healthz":
            return _verdict(ask(), _stuck)
        case "/readyz":
            return _verdict(ask(), _disconnected)
        case "/metrics":
            return HTTPStatus.OK, generate_latest(_Metrics(ask())).decode()
    return HTTPStatus.NOT_FOUND, "use /healthz, /readyz or /metrics\n"


def _verdict(
    states: Sequence[State], check: Callable[[Report], list[str]]
) -> tuple[HTTPStatus, str]:
    text = "".join(
        f"process {index}: {problem}\n"
        for index, state in enumerate(states)
        for problem in ([state] if isinstance(state, str) else check(state))
    )
    return (HTTPStatus.SERVICE_UNAVAILABLE, text) if text else (HTTPStatus.OK, "ok\n")


def _stuck(report: Report) -> list[str]:
    return [f"a call of {one['handler']} is stuck" for one in report["handlers"] if one["stuck"]]


def _disconnected(report: Report) -> list[str]:
    if not (handlers := report["handlers"]):
        return ["the handlers have not started"]
    return [f"{one['handler']} is not connected" for one in handlers if not one["connected"]]


@dataclass
class _Metrics(Collector):
    """A process without a report has only the series `process_up`, as its numbers are unknown."""

    states: Sequence[State]

    @override
    def collect(self) -> Iterator[Metric]:
        up = Gauge("magnetar_worker_process_up", "1 if the process responds.", labels=["process"])
        info = Gauge("magnetar_worker_info", "The app's version.", labels=["process", "version"])
        handlers: list[tuple[tuple[str, ...], HandlerReport]] = []
        for index, state in enumerate(self.states):
            process = str(index)
            up.add_metric([process], not isinstance(state, str))
            if not isinstance(state, str):
                info.add_metric([process, state["version"]], 1)
                handlers += [
                    ((process, one["handler"], one["subscription"], one["topics"]), one)
                    for one in state["handlers"]
                ]
        yield from (up, info)
        for kind, name, text, read in _METRICS:
            family = kind(f"magnetar_worker_{name}", text, labels=_LABELS)
            for labels, one in handlers:
                family.add_metric(labels, read(one))
            yield family
        durations = Histogram(
            "magnetar_worker_call_duration_seconds", "Durations of handler calls.", labels=_LABELS
        )
        for labels, one in handlers:
            bounds = [*map(floatToGoString, one["bounds_s"]), "+Inf"]
            buckets = list(zip(bounds, accumulate(one["counts"]), strict=True))
            durations.add_metric(labels, buckets, one["sum_s"])
        yield durations


def _states(sources: Sequence[Source], loop: asyncio.AbstractEventLoop) -> list[State]:
    """Ask all processes at once, from a thread other than that of `loop`."""
    asked = [asyncio.run_coroutine_threadsafe(source(), loop) for source in sources]
    late = wait(asked, TIMEOUT_S).not_done
    for one in late:
        one.cancel()
    return [
        "its event loop is blocked, or has not started"
        if one in late or one.cancelled()
        else one.result() or "it is not running"
        for one in asked
    ]


@contextmanager
def serving(
    sources: Sequence[Source], host: str, port: int, names: Collection[str] = ()
) -> Iterator[int]:
    """Serve the pages from a thread, and yield the port. Call this in the sources' event loop.

    `names` are the host names to accept besides `host` and localhost.
    """
    loop = asyncio.get_running_loop()

    class Handler(BaseHTTPRequestHandler):
        timeout = TIMEOUT_S

        def _page(self) -> tuple[HTTPStatus, str]:
            if problem := host_problem(self.headers.get("Host", ""), (host, *names)):
                return HTTPStatus.FORBIDDEN, f"{problem}\n"
            return page(self.path, lambda: _states(sources, loop))

        def do_GET(self) -> None:
            status, text = self._page()
            self.send_response(status)
            self.send_header("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
            self.end_headers()
            self.wfile.write(text.encode())

        @override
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
