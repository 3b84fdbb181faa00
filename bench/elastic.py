"""Benchmarks that add, remove and restart servers under load.

The load is half the peak rate of the benchmark's largest cluster. Each benchmark has its own
cluster and ZooKeeper, and fails if a client raises an error.
"""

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

from bench.children import LOAD_LIMIT_S, read_figures
from bench.elastic_load import topics_of
from bench.percentiles import Figures, latencies_ms
from magnetar.sync import Client
from server.local.commands import magnetar, tree_environment
from server.local.process_cluster import ProcessCluster
from server.local.processes import Child, ProcessFailed, start, stop
from tests.zookeeper_server import ZooKeeperServer

PEAK_S: Final = 5.0
SPREAD_AFTER_S: Final = 30.0
PAUSE_S: Final = 2.0
STOP_LIMIT_S: Final = 30.0
LOOPS: Final = 5
"""Enough loops for over 100 hand-offs, so that their p99 is not simply the maximum."""
LIGHT_PER_S: Final = 10_000
SLOW_GAP_S: Final = 0.1
STEADY: Final = "steady"


def hand_offs(outer: ProcessCluster, quick: bool) -> Figures:
    """Measure hand-offs at a rate that leaves processor time to spare."""
    return scale_brokers(outer, quick, LIGHT_PER_S)


def scale_brokers(outer: ProcessCluster, quick: bool, rate: float = 0) -> Figures:
    """Scale from 1 to 4 to 1 brokers. The oldest ones leave, by `drain` and by SIGTERM."""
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
                logs += _logs(cluster, names)  # a restart truncates the logs
                names = names[::-1]
        return figures | _gaps(cluster, logs) | {"peak_per_s": peak, "spread": max(spreads)}


def scale_bookies(outer: ProcessCluster, _quick: bool) -> Figures:
    """Scale from 6 to 3 to 6 to 3 bookies, so that none of the first six remains."""
    with _cluster(outer, brokers=2, bookies=6) as (cluster, _):
        peak, names = _peak(cluster), cluster.bookie_names
        with _load(cluster, STEADY, peak / 2) as figures:
            _decommission(cluster, names[:3])
            cluster.add_bookies(3)
            time.sleep(PAUSE_S)
            _decommission(cluster, names[3:])
    return figures | {"peak_per_s": peak}


def rolling_restart(outer: ProcessCluster, _quick: bool) -> Figures:
    """Restart the only ZooKeeper server, then every bookie and every broker in turn."""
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
    """Run clients during the block, and fill in the yielded figures when it ends."""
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
        figures |= read_figures(producers) | read_figures(consumers)
    finally:
        for client in clients:
            client.kill()
    elapsed_s = figures.pop("ended_s") - figures.pop("began_s")
    figures["through_per_s"] = round(figures["messages"] / elapsed_s)


def _peak(cluster: ProcessCluster) -> float:
    """Return the peak rate of messages that are published and consumed per second."""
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
    """Return the hand-off gaps, computed from the logs of the brokers and producers.

    A gap runs from when the old owner stops taking messages until the producer has its first
    receipt from the new owner.
    """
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
    """Return the busiest broker's load divided by the mean, based on the known topic weights."""
    time.sleep(SPREAD_AFTER_S)

    async def owned() -> Counter[str]:
        loads = Counter[str]()
        for topic, weight in topics_of(STEADY).items():
            loads[await cluster.owner_of(topic)] += weight
        return loads

    loads = asyncio.run(owned())
    return round(max(loads.values()) * len(cluster.broker_names) / loads.total(), 2)


def _decommission(cluster: ProcessCluster, names: Sequence[str]) -> None:
    """Decommission these bookies and stop them."""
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
