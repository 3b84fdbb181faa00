"""An outage of the link of 50 ms between two clusters that replicate a topic."""

import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from bench.children import read_figures
from bench.magnetar_rows import resident_mb, start_load
from bench.percentiles import Figures
from magnetar.admin.topic_values import ReplicationStats
from magnetar.sync import Client
from server.local.commands import tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import Child, ProcessFailed, start

ROUND_TRIP_MS: Final = 50
MESSAGES: Final = 1_000_000
LOAD_SHARE: Final = 0.3
OUTAGE_S: Final = 120
CATCH_UP_LIMIT_S: Final = 280
POLL_S: Final = 0.2
TOPIC: Final = "replicated"


class _Sites:
    """Two clusters, east and west, joined by a slow link. Clients publish in the east."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        clusters = {
            name: stack.enter_context(ProcessCluster(folder / name, brokers=1))
            for name in ("east", "west")
        }
        self.east, self._links = clusters["east"], list[Child]()
        for name, peer in (("west", "east"), ("east", "west")):
            port = free_port()
            arguments = map(str, (port, clusters[peer].ports["broker-1"], ROUND_TRIP_MS))
            link = start(
                "link",
                [sys.executable, "-m", "bench.slow_link", *arguments],
                folder / f"link-{name}.log",
                tree_environment(),
            )
            stack.callback(link.kill)
            link.wait_until_ready("ready")
            self._links.append(link)
            self._admin = stack.enter_context(Client(clusters[name].service_url)).admin
            self._admin.clusters.rename(name)
            self._admin.clusters.create(peer, f"magnetar://{LOOPBACK}:{port}")
        self._admin.policies.set({"retention_minutes": -1}, namespace="public/default")

    def replicate(self) -> None:
        self._admin.policies.set({"replication_clusters": "east,west"}, namespace="public/default")

    def signal_links(self, number: int) -> None:
        for link in self._links:
            link.signal(number)

    def saturate(self, count: int) -> float:
        producer = start_load(
            self.east, "producer", "saturate", self.east.service_url, TOPIC, "--count", str(count)
        )
        return read_figures(producer)["messages_per_s"]

    def pace(self, rate: int, seconds: int) -> Child:
        return start_load(
            self.east,
            "producer",
            "paced",
            self.east.service_url,
            TOPIC,
            "--rate",
            str(rate),
            "--seconds",
            str(seconds),
        )

    def when_backlog_is_at_most(self, messages: int) -> ReplicationStats:
        for _ in range(round(CATCH_UP_LIMIT_S / POLL_S)):
            for link in self._admin.topics.stats(TOPIC).replication:
                if link.backlog_messages <= messages and link.outgoing.messages:
                    return link
            time.sleep(POLL_S)
        raise ProcessFailed(f"the west did not catch up in {CATCH_UP_LIMIT_S} s")


@contextmanager
def _sites(outer: ProcessCluster) -> Iterator[_Sites]:
    with tempfile.TemporaryDirectory(dir=outer.directory) as folder, ExitStack() as stack:
        yield _Sites(stack, Path(folder))


def site_outage(cluster: ProcessCluster, quick: bool) -> Figures:
    """Freeze the link and resume it, while the east keeps publishing at a fixed rate."""
    shrink = 10 if quick else 1
    count, outage_s = MESSAGES // 4 // shrink, OUTAGE_S // shrink
    with _sites(cluster) as sites:
        sites.replicate()
        began_s = time.monotonic()
        sites.saturate(count)
        sites.when_backlog_is_at_most(0)
        rate = round(LOAD_SHARE * count / (time.monotonic() - began_s))
        connected = read_figures(sites.pace(rate, outage_s // 6))

        sites.signal_links(signal.SIGSTOP)
        producer, memory_mb = sites.pace(rate, outage_s), []
        for _ in range(outage_s):
            memory_mb.append(resident_mb(sites.east.children["broker-1"].pid))
            time.sleep(1)
        cut_off = read_figures(producer)

        before, began_s = sites.when_backlog_is_at_most(sys.maxsize), time.monotonic()
        sites.signal_links(signal.SIGCONT)
        producer = sites.pace(rate, CATCH_UP_LIMIT_S)
        try:
            after = sites.when_backlog_is_at_most(rate // 2)
        finally:
            producer.kill()
        crossed_per_s = (after.outgoing.messages - before.outgoing.messages) / (
            time.monotonic() - began_s
        )
    return {
        "p99_ratio": round(cut_off["p99_ms"] / connected["p99_ms"], 2),
        "memory_ratio": round(max(memory_mb) / memory_mb[0], 2),
        "catch_up_ratio": round(crossed_per_s / rate, 2),
        "published_per_s": rate,
        "p99_connected_ms": connected["p99_ms"],
        "p99_cut_off_ms": cut_off["p99_ms"],
        "memory_mb": memory_mb[0],
        "backlog": before.backlog_messages,
        "errors": connected["errors"] + cut_off["errors"],
    }
