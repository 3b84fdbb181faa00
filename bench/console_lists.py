"""Time the console's lists with 10,000 each of connections, queues, consumer groups and devices.

The pages are requested while the devices are connected, and again after a restart of both brokers,
when no topic is loaded. The exit status is 1 if a page is wrong, is too slow or loads a topic.
"""

import argparse
import asyncio
import re
import resource
import secrets
import sys
import tempfile
import time
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from aiohttp import ClientSession

from bench import report
from bench.__main__ import RESULTS
from bench.console_load import Load, name_of
from bench.magnetar_rows import in_loop
from bench.many_topics import AS_SHIPPED
from bench.percentiles import Figures
from bench.report import Measured, Row, Target
from broker.protocols.http.console.listing import PAGE_ROWS
from magnetar.tokens import Key
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from server.local.processes import stop
from tests.zookeeper_server import ZooKeeperServer, missing_for_zookeeper

COUNT: Final = 10_000
ROUNDS: Final = 5
SETTLE_S: Final = 60
STOP_LIMIT_S: Final = 600
SPARE_DESCRIPTORS: Final = 1_000
ROLES: Final = {"root": "superuser", "owner": "tenant"}
"""The roles that request the pages, each with the prefix of its figures."""
LISTS: Final = {
    "connections": "device",
    "queues": "queue",
    "groups": "group",
    "devices": "device",
}
"""Each page, with the kind of name by which its rows are searched."""
KEEP_LOADED: Final = ("--set", "idle_unload_s=86400")
"""An unload during the measurement would hide a topic that a page loads."""
SHORT_LINKS: Final = ("--set", "internal.exchanges.idle_s=15")
"""A declaration opens a link to its queue. Pinging thousands of them would slow the set-up.

It must exceed `maintenance_interval_s`, or all queues lose the lease on their policies each time.
"""
ONE_COPY: Final = dict.fromkeys(("ensemble_size", "write_quorum", "ack_quorum"), "1")
"""More copies would only slow the set-up, because the pages write nothing."""
TARGETS: Final = (
    Target("slowest_median_ms", maximum=1_000),
    Target("topics_loaded_by_pages", maximum=0),
    Target("wrong_pages", maximum=0),
)
NO_SCAN: Final = ("--set", "topic_scan_interval_s=86400")
"""The periodic scan loads topics to apply retention. Without it, only a page could load one."""
CONNECTED: Final = Row("connected", "lists, while all is connected", None, TARGETS)
RESTARTED: Final = Row(
    "restarted",
    "lists, after a restart of the brokers",
    None,
    (*TARGETS, Target("loaded_topics", maximum=0)),
)


class View(NamedTuple):
    """A request, and what its response must have. What is None is not checked."""

    name: str
    path: str
    total: int | None = None
    rows: int | None = None
    text: str = ""

    def problem_in(self, html: str) -> str:
        """Return what is wrong with a response, or ""."""
        page = self.path.partition("?")[0]
        listing = html.partition(f'<div id="{page}"')[2]
        body = listing.partition("<tbody>")[2].partition("</tbody>")[0]
        pager = re.search(rf'"Pages of {page}">\s*<span>[^<]* of ([\d,]+)<', listing)
        rows = body.count("<tr")
        total = int(pager[1].replace(",", "")) if pager else rows
        for what, found, wanted in (("a total", total, self.total), ("rows", rows, self.rows)):
            if wanted is not None and found != wanted:
                return f"{self.path} has {what}: {found:,} instead of {wanted:,}"
        if self.text not in (body if page else html):
            return f"{self.path or 'the overview'} lacks {self.text}"
        return ""


def views_of(page: str, html: str, count: int) -> list[View]:
    """Return the views of a list. `html` is its first page, which names the columns."""
    if not count:
        return []
    last, wanted = (count - 1) // PAGE_ROWS, name_of(LISTS[page], count // 2)
    numbers = re.findall(rf'class="number"[^>]*><a href="[^"]*{page}-sort=-?(\w+)', html)
    if not numbers:
        raise ValueError(f"the page {page} has no column of numbers to sort by")
    return [
        View(f"{page}_last", f"{page}?{page}-page={last + 1}", count, count - last * PAGE_ROWS),
        View(f"{page}_search", f"{page}?{page}-filter={wanted}", 1, 1, wanted),
        View(f"{page}_sort", f"{page}?{page}-sort=-{numbers[0]}", count, PAGE_ROWS),
    ]


class Visit:
    """One measurement of all pages."""

    def __init__(self, http: ClientSession, cluster: ProcessCluster, key: Key) -> None:
        self._http = http
        self._bases = [f"http://{LOOPBACK}:{cluster.admin_ports[x]}" for x in cluster.broker_names]
        self._headers = {x: {"Authorization": f"Bearer {key.sign({'sub': x})}"} for x in ROLES}
        self._problems: set[str] = set()

    async def _get(self, url: str, role: str = "root") -> tuple[int, str]:
        async with self._http.get(url, headers=self._headers[role]) as reply:
            return reply.status, await reply.text()

    async def _page(self, view: View, role: str = "root") -> tuple[str, str]:
        """Return a page, and what is wrong with it."""
        status, html = await self._get(f"{self._bases[0]}/console/{view.path}", role)
        return html, view.problem_in(html) if status == 200 else f"{view.path} has status {status}"

    async def _loaded_topics(self) -> float:
        texts = [(await self._get(f"{base}/metrics"))[1] for base in self._bases]
        pattern = r"^magnetar_broker_topics(?:{.*})? (\S+)$"
        return sum(float(re.findall(pattern, one, re.M)[0]) for one in texts)

    async def _settled(self, view: View) -> str:
        """Request a page until it is complete, because brokers read unloaded topics in steps."""
        deadline_s = time.monotonic() + SETTLE_S
        html, problem = await self._page(view)
        if problem:
            print("at first,", problem, *re.findall(r'"banner warning"[^>]*>([^<]+)', html))
        while problem and time.monotonic() < deadline_s:
            await asyncio.sleep(0.2)
            html, problem = await self._page(view)
        return html

    async def _median_ms(self, view: View, role: str) -> float:
        times_ms = []
        for _ in range(ROUNDS):
            began_s = time.perf_counter()
            _, problem = await self._page(view, role)
            times_ms.append((time.perf_counter() - began_s) * 1000)
            if problem:
                self._problems.add(f"as {role}, {problem}")
        return round(median(times_ms))

    async def measure(self, row: Row, count: int) -> Measured:
        """`PAGE_complete_ms` is the time from a page's first request until it has all its rows."""
        before = await self._loaded_topics()
        totals = {x: 0 if (x, row) == ("connections", RESTARTED) else count for x in LISTS}
        topics = count + len(Load.OTHER_TOPICS)
        firsts = [View(f"{x}_first", x, y, min(y, PAGE_ROWS)) for x, y in totals.items()]
        firsts += [View("topics", "topics", topics), View("overview", "", text=f">{topics:,}<")]
        views, complete = [], {}
        for view in firsts:
            began_s = time.perf_counter()
            html = await self._settled(view)
            complete[f"{view.path or view.name}_complete_ms"] = round(
                (time.perf_counter() - began_s) * 1000
            )
            views += [view, *views_of(view.path, html, totals.get(view.path, 0))]
        medians = {
            f"{prefix}_{view.name}_ms": await self._median_ms(view, role)
            for role, prefix in ROLES.items()
            for view in views
        }
        after = await self._loaded_topics()
        figures: Figures = {
            "slowest_median_ms": max(medians.values()),
            "topics_loaded_by_pages": after - before,
            "loaded_topics": after,
            "wrong_pages": len(self._problems),
            **medians,
            **complete,
        }
        print(f"{row.name}: measured", *sorted(self._problems), sep="\n  ", flush=True)
        return Measured(row, (figures,))


async def _visit(cluster: ProcessCluster, key: Key, row: Row, count: int) -> Measured:
    async with ClientSession() as http:
        return await Visit(http, cluster, key).measure(row, count)


async def _load_and_visit(
    cluster: ProcessCluster, key: Key, count: int
) -> tuple[Measured, Figures]:
    async with AsyncExitStack() as connections:
        set_up = await Load(cluster, key, count).create(connections)
        return await _visit(cluster, key, CONNECTED, count), set_up


def run(folder: Path, metadata_url: str, count: int) -> tuple[list[Measured], Figures]:
    """Return the measurements, and how long each step of the set-up took."""
    secret = secrets.token_hex(32)
    (folder / "key").write_text(secret)
    key = Key("HS256", secret.encode())
    access = "--access-control=enforce", f"--token-key={folder / 'key'}", "--superuser=root"
    with ProcessCluster(
        folder / "cluster",
        bookies=1,
        metadata_url=metadata_url,
        policies=ONE_COPY,
        broker_options=(*access, "--allow-open-metadata", *NO_SCAN, *KEEP_LOADED, *SHORT_LINKS),
        kafka=True,
        amqp=True,
        mqtt=True,
    ) as cluster:
        connected, set_up = in_loop(_load_and_visit(cluster, key, count))
        began_s = time.monotonic()
        stop([cluster.children[name] for name in cluster.broker_names], STOP_LIMIT_S)
        cluster.start_again(*cluster.broker_names)
        set_up["restart_s"] = round(time.monotonic() - began_s, 1)
        return [connected, in_loop(_visit(cluster, key, RESTARTED, count))], set_up


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.console_lists", description=__doc__)
    parser.add_argument(
        "--count", type=int, default=COUNT, help="rows per list; only the default's result is saved"
    )
    parser.add_argument(
        "--served", action="store_true", help="use `magnetar metadata` instead of ZooKeeper"
    )
    arguments = parser.parse_args()
    count: int = arguments.count
    if count < PAGE_ROWS:
        parser.error(f"--count must be at least {PAGE_ROWS}, which is one page, not {count}")
    if not arguments.served and (missing := missing_for_zookeeper()):
        parser.error(f"ZooKeeper needs {', '.join(missing)}; or use --served")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= most < count + SPARE_DESCRIPTORS:
        parser.error(f"only {most:,} files may be open; raise `ulimit -Hn`, or lower --count")
    resource.setrlimit(resource.RLIMIT_NOFILE, (count + SPARE_DESCRIPTORS, most))
    about = report.machine() | {"quorums": "one bookie, with one copy"}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="magnetar-bench-")))
        url = ""
        if not arguments.served:
            zookeeper = ZooKeeperServer(folder / "zookeeper", java_options=AS_SHIPPED)
            zookeeper.start()
            stack.callback(zookeeper.kill)
            url = f"zk://{zookeeper.address}/lists"
        measured, set_up = run(folder, url, count)
    about |= {"metadata": "ZooKeeper" if url else "magnetar metadata", "set_up": set_up}
    if count == COUNT:
        (RESULTS / "console-lists.json").write_text(report.as_json(measured, about, {}))
    print(f"\n{report.as_markdown(measured, about)}")
    return int(any(one.verdict(x) != "yes" for one in measured for x in one.row.targets))


if __name__ == "__main__":
    sys.exit(main())
