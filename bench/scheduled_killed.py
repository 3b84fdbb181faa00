"""A benchmark that kills the owner and a bookie while delayed messages become due."""

import asyncio
import time
from typing import Final

from bench.magnetar_rows import new_topic, resident_mb
from bench.percentiles import Figures
from bench.scheduled_load import HEAD
from bench.scheduled_rows import child, finished
from magnetar import Client, InitialPosition
from magnetar.runtime.clock import SystemClock
from metadata.open import open_store
from server.local.process_cluster import ProcessCluster
from serverlib.runtime.tcp import TcpNetwork
from tests.features.raw_log import raw_log

COUNT: Final = 10_000_000
QUICK_COUNT: Final = 50_000
PER_S: Final = 5_000
MIN_SPAN_MS: Final = 8_000
FILL_PER_S: Final = 20_000
"""A low estimate of the scheduling rate, which sets how far ahead the first message is due."""
MAX_ATTEMPTS: Final = 4
LAST: Final = b"the last one, at once"
MAX_SEEN: Final = 255


class _KillSchedule:
    """Kills and restarts servers during the time span in which the messages become due.

    The owner is killed after a quarter of the span. At half, it restarts and a bookie is killed.
    The bookie restarts after three quarters.
    """

    def __init__(self, cluster: ProcessCluster, topic: str, start_ms: int, span_ms: int) -> None:
        self._cluster = cluster
        self._topic = topic
        self._owner = ""
        self._bookie = cluster.bookie_names[0]
        acts = (self._kill_owner, self._kill_bookie, self._restart_bookie)
        self._left = [
            (start_ms + span_ms * quarter // 4, act) for quarter, act in enumerate(acts, 1)
        ]
        self.brokers_mb = 0.0
        """The peak resident memory of any broker."""

    def poll(self) -> None:
        """Run the kills and restarts that are due, and sample the brokers' memory."""
        while self._left and time.time_ns() // 1_000_000 >= self._left[0][0]:
            self._left.pop(0)[1]()
        self.sample_memory()

    def sample_memory(self) -> None:
        for name in self._cluster.broker_names:
            broker = self._cluster.children[name]
            if broker.alive:
                self.brokers_mb = max(self.brokers_mb, resident_mb(broker.pid))

    @property
    def all_killed(self) -> bool:
        """Whether both the owner and the bookie have been killed."""
        return len(self._left) <= 1

    def _kill_owner(self) -> None:
        self._owner = asyncio.run(self._cluster.owner_of(self._topic))
        self._cluster.kill(self._owner)

    def _kill_bookie(self) -> None:
        self._cluster.kill(self._bookie)
        self._cluster.restart(self._owner)

    def _restart_bookie(self) -> None:
        self._cluster.restart(self._bookie)


def scheduled_killed(cluster: ProcessCluster, quick: bool) -> Figures:
    return killed_while_firing(cluster, QUICK_COUNT if quick else COUNT)


def killed_while_firing(cluster: ProcessCluster, count: int) -> Figures:
    """Run the benchmark with `count` messages, and check the log as the bookies store it.

    A message that is sent after its due time cannot be in order, so a run in which sending took
    too long is repeated with later due times. Raises ValueError if a client fails, or if all
    messages are delivered before the kills.
    """
    lead_ms = 3_000 + count * 1000 // FILL_PER_S
    for _ in range(MAX_ATTEMPTS):
        if (figures := _attempt(cluster, count, lead_ms)) is not None:
            return figures
        lead_ms *= 2
    raise ValueError(f"sending {count:,} messages took more than {lead_ms // 2_000} s")


def _attempt(cluster: ProcessCluster, count: int, lead_ms: int) -> Figures | None:
    """Return the figures, or None if a message became due before all were scheduled."""
    topic = new_topic()
    span_ms = max(MIN_SPAN_MS, count * 1000 // PER_S)
    asyncio.run(_prepare(cluster.service_url, topic))
    taker = child(cluster, "take", topic, count=count)
    try:
        taker.wait_until_ready("ready")
        start_ms = time.time_ns() // 1_000_000 + lead_ms
        kills = _KillSchedule(cluster, topic, start_ms, span_ms)
        filler = child(cluster, "fill", topic, count=count, start_ms=start_ms, span_ms=span_ms)
        if finished(filler, kills.sample_memory)["ended_ms"] >= start_ms:
            taker.kill()
            asyncio.run(_delete(cluster.service_url, topic))
            return None
        taken = finished(taker, kills.poll)
    finally:
        taker.kill()
    if not kills.all_killed:
        raise ValueError("all messages were delivered before the owner and a bookie were killed")
    return {
        **asyncio.run(_in_log(cluster, topic, count)),
        "not_received": taken["missing"],
        "brokers_mb": kills.brokers_mb,
    }


async def _prepare(url: str, topic: str) -> None:
    async with Client(url) as client:
        await client.admin.topics.create(topic)
        await client.admin.policies.set({"retention_minutes": -1}, topic=topic)
        await client.subscribe(topic, "bench", initial_position=InitialPosition.Earliest)


async def _delete(url: str, topic: str) -> None:
    async with Client(url) as client:
        await client.admin.topics.delete(topic, force=True)


async def _in_log(cluster: ProcessCluster, topic: str, count: int) -> Figures:
    async with Client(cluster.service_url, operation_timeout_seconds=120) as client:
        await (await client.create_producer(topic)).send(LAST)
    store = await open_store(
        cluster.metadata_url, network=TcpNetwork(), clock=SystemClock(), session_timeout_s=10
    )
    times = bytearray(count)
    early = out_of_order = latest_due_ms = 0
    try:
        async for append_ms, payload in raw_log(store, topic):
            if payload == LAST:
                continue
            number, due_ms = HEAD.unpack_from(payload)
            times[number] = min(times[number] + 1, MAX_SEEN)
            early += append_ms < due_ms
            out_of_order += due_ms < latest_due_ms
            latest_due_ms = max(latest_due_ms, due_ms)
    finally:
        await store.close()
    missing = times.count(0)
    return {
        "missing": missing,
        "repeated": count - missing - times.count(1),
        "early": early,
        "out_of_order": out_of_order,
    }
