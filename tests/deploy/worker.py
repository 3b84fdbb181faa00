"""A worker in the test's own process, as a source of metrics."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from magnetar import App
from magnetar.worker.monitoring import serving
from magnetar.worker.reports import report_of


@asynccontextmanager
async def worker_on(url: str, topic: str, port: int) -> AsyncIterator[None]:
    app = App(version="1")
    app.on(topic, "worker")(lambda _: None)
    async with app.running(url):
        with serving([partial(report_of, app)], "127.0.0.1", port):
            yield
