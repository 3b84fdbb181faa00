"""The pages that every process serves: an index of its routes at `/`, and `/metrics`."""

import inspect
from collections.abc import Callable, Iterator
from copy import copy
from dataclasses import dataclass
from html import escape
from itertools import chain
from typing import Final, override

from aiohttp import web
from prometheus_client import Metric, ProcessCollector, generate_latest
from prometheus_client.registry import Collector

from magnetar import __version__
from magnetar.runtime.clock import yield_to_loop
from serverlib.loop_turns import LOOP_METRICS, PROCESS_TURNS
from serverlib.metric_table import PAUSE, slices

SAMPLES_PER_TURN: Final = 300

_PAGE: Final = """<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>{title}</title>
<style>body {{ font: 1rem/1.5 system-ui, sans-serif; margin: 2rem }}
td {{ padding: 0 1.5rem 0 0; vertical-align: top }}</style>
<h1>{title}</h1>
<table>
{rows}
</table>
</html>
"""


@dataclass(frozen=True)
class _One(Collector):
    family: Metric

    @override
    def collect(self) -> Iterator[Metric]:
        yield self.family


def add_operator_pages(
    application: web.Application, title: Callable[[], str], collector: Collector
) -> None:
    """Add the routes `/` and `/metrics`.

    `title` returns the name of the process, such as `bookie b1`. The page at `/` lists the routes,
    and describes each route with the first line of its handler's docstring. Routes without a
    docstring are not listed.
    """
    process = ProcessCollector(registry=None)

    async def metrics(_: web.Request) -> web.Response:
        """Metrics for Prometheus"""
        parts = []
        turns = LOOP_METRICS.families({"longest_turn_seconds": PROCESS_TURNS.longest_s})
        for family in chain(collector.collect(), process.collect(), turns):
            for text in _texts(family):
                parts.append(text)
                await yield_to_loop()  # messages must not wait for thousands of series
        return web.Response(body=b"".join(parts), content_type="text/plain", charset="utf-8")

    async def start(request: web.Request) -> web.Response:
        heading = f"Magnetar {title()}, version {__version__}"
        routes = list(_routes(application))
        if "text/html" in request.headers.get("Accept", ""):
            rows = "\n".join(_row(*route) for route in routes)
            return web.Response(
                text=_PAGE.format(title=escape(heading), rows=rows), content_type="text/html"
            )
        width = max(len(path) for _, path, _ in routes)
        lines = [f"{method:<6} {path:<{width}}  {text}" for method, path, text in routes]
        return web.Response(text="\n".join([heading, "", *lines, ""]))

    async def metrics_with_slash(request: web.Request) -> web.Response:
        return await metrics(request)  # Pulsar's path; without a docstring it is not listed

    application.add_routes(
        [
            web.get("/metrics", metrics),
            web.get("/metrics/", metrics_with_slash),
            web.get("/", start),
        ]
    )


def _texts(family: Metric) -> Iterator[bytes]:
    """Yield a family's text in parts. Only the first has the two lines HELP and TYPE."""
    part = copy(family)
    for number, samples in enumerate(slices(family.samples, SAMPLES_PER_TURN)):
        part.samples = [*samples]
        text = b"" if family is PAUSE else generate_latest(_One(part))
        yield text.split(b"\n", 2)[2] if number else text


def _routes(application: web.Application) -> Iterator[tuple[str, str, str]]:
    """Yield (method, path, description) for each route whose handler has a docstring."""
    for route in application.router.routes():
        text = inspect.getdoc(route.handler)
        if text and route.method != "HEAD" and route.resource is not None:
            yield route.method, route.resource.canonical, text.partition("\n")[0].rstrip(".")


def _row(method: str, path: str, text: str) -> str:
    shown = escape(path)
    if method == "GET" and "{" not in path:
        shown = f'<a href=".{shown}">{shown}</a>'  # relative, for a proxy that adds a prefix
    return f"<tr><td>{method}</td><td>{shown}</td><td>{escape(text)}</td></tr>"
