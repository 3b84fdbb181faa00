"""Brokers and bookies come and go, at half the load that the largest cluster of the row reaches.

Each row has a cluster and a ZooKeeper of its own. An error that a client raises fails the row.
"""

from __future__ import annotations

import asyncio
import re
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Final

from bench.children import LOAD_LIMIT_S, answer_of
from bench.elastic_load import topics_of
from bench.percentiles import Figures, latencies_ms
from demo.cluster import ProcessCluster, magnetar, tree_environment
from demo.processes import Child, ProcessFailed, start, stop
from magnetar.sync import Client
from tests.zookeeper_server import ZooKeeperServer

PEAK_S: Final = 5.0
SPREAD_AFTER_S: Final = 30.0
PAUSE_S: Final = 2.0
STOP_LIMIT_S: Final = 30.0
LOOPS: Final = 5
"""Over 100 hand-offs, so that their p99 is not simply the worst."""
LIGHT_PER_S: Final = 10_000
SLOW_GAP_S: Final = 0.1
STEADY: Final = "steady"


def hand_offs(outer: ProcessCluster, quick: bool) -> Figures:
    """At a fixed rate that leaves processor time to spare, so that the gap is the protocol's."""
    return brokers_come_and_go(outer, quick, LIGHT_PER_S)


def brokers_come_and_go(outer: ProcessCluster, quick: bool, rate: float = 0) -> Figures:
    """1 → 4 → 1 brokers; the oldest leave, by `drain` and by SIGTERM."""
    with _cluster(outer, brokers=4, bookies=3) as (cluster, _):
        peak, names, spreads, logs = _peak(cluster), cluster.broker_names, [], ""
        _stop(cluster, names[1:])
        rate = rate or peak / 2
        with _load(cluster, STEADY, rate) as figures, Client(cluster.service_url) as client:
            for _loop in range(1 if quick else LOOPS):
                cluster.start_again(*names[1:])
                spreads.append(_spread(cluster))
                client.admin.brokers.drain(names[0])
                _stop(cluster, names[:3])
                logs += _logs(cluster, names)  # a start empties them
                names = names[::-1]
        return figures | _gaps(cluster, logs) | {"peak_per_s": peak, "spread": max(spreads)}


def bookies_come_and_go(outer: ProcessCluster, _quick: bool) -> Figures:
    """6 → 3 → 6 → 3 bookies; the oldest leave, so none of the first six remains."""
    with _cluster(outer, brokers=2, bookies=6) as (cluster, _):
        peak, names = _peak(cluster), cluster.bookie_names
        with _load(cluster, STEADY, peak / 2) as figures:
            _decommission(cluster, names[:3])
            cluster.add_bookies(3)
            time.sleep(PAUSE_S)
            _decommission(cluster, names[3:])
    return figures | {"peak_per_s": peak}


def rolling_restart(outer: ProcessCluster, _quick: bool) -> Figures:
    """Every bookie, every broker and the only ZooKeeper server, in turn."""
    with _cluster(outer, brokers=2, bookies=3) as (cluster, zookeeper):
        peak = _peak(cluster)
        with _load(cluster, STEADY, peak / 2) as figures:
            zookeeper.kill()
            zookeeper.start()
            for name in (*cluster.bookie_names, *cluster.broker_names):
                time.sleep(PAUSE_S)
                cluster.restart(name)
    return figures | {"peak_per_s": peak}


@contextmanager
def _cluster(
    outer: ProcessCluster, *, brokers: int, bookies: int
) -> Iterator[tuple[ProcessCluster, ZooKeeperServer]]:
    with tempfile.TemporaryDirectory(dir=outer.directory) as folder:
        zookeeper = ZooKeeperServer(Path(folder, "zookeeper"))
        zookeeper.start()
        try:
            with ProcessCluster(
                Path(folder),
                brokers=brokers,
                bookies=bookies,
                metadata_url=f"zk://{zookeeper.address}/bench",
            ) as cluster:
                yield cluster, zookeeper
        finally:
            zookeeper.kill()


def _start(cluster: ProcessCluster, name: str, command: Sequence[str]) -> Child:
    return start(name, command, cluster.directory / f"{name}.log", tree_environment())


@contextmanager
def _load(cluster: ProcessCluster, prefix: str, rate: float) -> Iterator[Figures]:
    """Clients run during the block; their figures are filled in when it ends."""
    figures: Figures = {}
    clients: list[Child] = []
    try:
        for role, *more in (["consume"], ["produce", str(rate)]):
            clients.append(
                _start(
                    cluster,
                    f"{prefix}-{role}",
                    [
                        sys.executable,
                        "-m",
                        "bench.elastic_load",
                        role,
                        cluster.service_url,
                        prefix,
                        *more,
                    ],
                )
            )
            clients[-1].wait_until_ready("ready")
        yield figures
        consumers, producers = clients
        producers.signal(signal.SIGTERM)
        figures |= answer_of(producers) | answer_of(consumers)
    finally:
        for client in clients:
            client.kill()
    elapsed_s = figures.pop("ended_s") - figures.pop("began_s")
    figures["through_per_s"] = round(figures["messages"] / elapsed_s)


def _peak(cluster: ProcessCluster) -> float:
    """Messages per second, published and consumed."""
    with _load(cluster, "peak", 0) as figures:
        time.sleep(PEAK_S)
    with Client(cluster.service_url) as client:
        for topic in topics_of("peak"):
            client.admin.topics.delete(topic, force=True)
    return figures["through_per_s"]


def _stop(cluster: ProcessCluster, names: Sequence[str]) -> None:
    for name in names:
        stop([cluster.children[name]], STOP_LIMIT_S)


def _logs(cluster: ProcessCluster, names: Sequence[str]) -> str:
    return "".join((cluster.directory / f"{name}.log").read_text() for name in names)


def _gaps(cluster: ProcessCluster, broker_logs: str) -> Figures:
    """A gap runs from when the old owner stops taking messages until the producer has its first
    receipt from the new one."""
    handed = re.findall(rf"(\S+) INFO \S+ handing (\S+/{STEADY}\S+) over", broker_logs)
    resumed = re.findall(r"resumed (\S+) (\S+)", _logs(cluster, [f"{STEADY}-produce"]))
    began = {(datetime.fromisoformat(at).timestamp(), topic) for at, topic in handed}
    paused_s: dict[str, float] = {}
    gaps_s = []
    for at_s, topic in sorted([*began, *((float(at), topic) for topic, at in resumed)]):
        if (at_s, topic) in began:
            paused_s.setdefault(topic, at_s)
        elif topic in paused_s:
            gaps_s.append(at_s - paused_s.pop(topic))
    return {
        "hand_offs": len(gaps_s),
        "other_moves": len(resumed) - len(gaps_s),
        "slow_gaps": sum(gap_s >= SLOW_GAP_S for gap_s in gaps_s),
        **{f"gap_{name}": value for name, value in latencies_ms(gaps_s).items()},
    }


def _spread(cluster: ProcessCluster) -> float:
    """The busiest broker's load over the mean, from what is sent and not from what brokers say."""
    time.sleep(SPREAD_AFTER_S)

    async def owned() -> Counter[str]:
        loads = Counter[str]()
        for topic, weight in topics_of(STEADY).items():
            loads[await cluster.owner_of(topic)] += weight
        return loads

    loads = asyncio.run(owned())
    return round(max(loads.values()) * len(cluster.broker_names) / loads.total(), 2)


def _decommission(cluster: ProcessCluster, names: Sequence[str]) -> None:
    """Copy their entries to the other bookies, and stop them."""
    commands = [
        _start(
            cluster,
            f"decommission-{name}",
            magnetar("cluster", "decommission", name, "--metadata", cluster.metadata_url),
        )
        for name in names
    ]
    try:
        for command in commands:
            if command.process.wait(LOAD_LIMIT_S):
                raise ProcessFailed(f"{command.name}: {command.log_end()}")
    finally:
        stop(commands)
    _stop(cluster, names)
