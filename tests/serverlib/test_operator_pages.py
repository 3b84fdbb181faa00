"""The page at `/` says what a process is and serves, to people with and without a browser."""

from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from prometheus_client import generate_latest
from prometheus_client.registry import Collector

from magnetar import __version__
from serverlib.metric_table import MetricTable
from serverlib.operator_pages import SAMPLES_PER_TURN, _One, _texts, add_operator_pages


class NoMetrics(Collector):
    def collect(self):
        return []


async def healthy(_: web.Request) -> web.Response:
    """Whether the process runs.

    What follows is for readers of the code."""
    return web.Response(text="ok\n")


async def undescribed(_: web.Request) -> web.Response:
    return web.Response()


async def page(accept: str) -> tuple[str, str]:
    """Content type and text."""
    application = web.Application()
    add_operator_pages(application, lambda: "bookie <b1>", NoMetrics())
    application.add_routes(
        [
            web.get("/healthz", healthy),
            web.post("/v1/gc", healthy),
            web.get("/v1/{name}", healthy),
            web.get("/inner", undescribed),
        ]
    )
    async with TestClient(TestServer(application)) as client:
        answer = await client.get("/", headers={"Accept": accept})
        assert answer.status == 200
        return answer.content_type, await answer.text()


def test_a_large_family_is_written_in_parts_that_give_the_same_text() -> None:
    table = MetricTable("test_", {"": {"calls_total{name}": "Two\nlines."}})
    series = {str(number): 1 for number in range(2 * SAMPLES_PER_TURN + 1)}
    families = [*table.families({"calls_total": series})]

    parts = [text for family in families for text in _texts(family) if text]

    assert len(parts) == 3
    assert b"".join(parts) == generate_latest(_One(families[-1]))


async def test_a_terminal_gets_text() -> None:
    kind, text = await page("*/*")

    assert kind == "text/plain"
    assert text.splitlines()[0] == f"Magnetar bookie <b1>, version {__version__}"
    assert "GET    /healthz    Whether the process runs\n" in text
    assert "POST   /v1/gc " in text
    assert "/inner" not in text


async def test_a_browser_gets_links_to_what_can_be_opened() -> None:
    kind, text = await page("text/html,application/xhtml+xml,*/*;q=0.8")

    assert kind == "text/html"
    assert "<h1>Magnetar bookie &lt;b1&gt;, version" in text
    assert '<a href="./healthz">/healthz</a>' in text
    assert '<a href="./metrics">/metrics</a>' in text
    assert "<td>/v1/gc</td>" in text
    assert "<td>/v1/{name}</td>" in text
