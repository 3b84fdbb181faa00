"""Benchmarks of what a large backlog and many temporary queues cost a broker."""

import asyncio
import time
from typing import Final

from bench.magnetar_rows import in_loop, resident_mb
from bench.one_broker import count_nodes, one_broker
from bench.percentiles import Figures
from broker.protocols.amqp.methods import Method
from magnetar.runtime.network import Address
from server.local.process_cluster import ProcessCluster
from tests.broker.protocols.amqp.raw import connected

QUICK_SHARE: Final = 100
BACKLOG: Final = 10_000_000
WINDOW: Final = 2_000
QUEUES: Final = 10_000
AT_ONCE: Final = 8


def queue_backlog(outer: ProcessCluster, quick: bool) -> Figures:
    """Fill a queue with messages of 100 bytes, and then send an urgent one."""

    async def run(address: Address, pid: int) -> Figures:
        async with connected(address) as client:
            await client.declare("bench", max_priority=9)
            before_mb, count = resident_mb(pid), BACKLOG // (QUICK_SHARE if quick else 1)
            for _ in range(count // WINDOW):
                await client.publish("bench", *[bytes(100)] * WINDOW)
            await client.consume("bench", 1)
            [first] = await client.receive()
            await client.publish("bench", b"urgent", priority=9)
            began_s = time.monotonic()
            client.send(Method.BASIC_ACK, first.tag, False)
            is_next = await client.bodies() == [b"urgent"]
            return {
                "urgent_is_next": int(is_next),
                "urgent_ms": round(1000 * (time.monotonic() - began_s), 1),
                "grown_mb": round(resident_mb(pid) - before_mb, 1),
                "missing": count - 1 - await client.count("bench"),
            }

    with one_broker(outer, "amqp") as (_, address, pid):
        return in_loop(run(address, pid))


async def use_temporary_queue(address: Address) -> None:
    async with connected(address) as client:
        await client.bind(queue := await client.declare("", exclusive=True), "amq.direct", queue)
        await client.consume(queue, no_ack=True)
        await client.publish(queue, b"x", exchange="amq.direct")
        await client.receive()
        await client.close()


async def _use_queues(address: Address, count: int) -> None:
    left = iter(range(count))

    async def work() -> None:
        for _ in left:
            await use_temporary_queue(address)

    await asyncio.gather(*(work() for _ in range(AT_ONCE)))


def temporary_queues(outer: ProcessCluster, quick: bool) -> Figures:
    """Each connection declares, binds and uses an exclusive queue, and closes.

    An equal round comes first, because it fills the bounded caches and the garbage collector's
    youngest generation.
    """

    async def run(cluster: ProcessCluster, address: Address, pid: int) -> Figures:
        share = QUICK_SHARE if quick else 1
        cold_mb = resident_mb(pid)
        await _use_queues(address, QUEUES // share)
        before_mb, nodes, began_s = resident_mb(pid), await count_nodes(cluster), time.monotonic()
        await _use_queues(address, QUEUES // share)
        return {
            "queues_per_s": round(QUEUES // share / (time.monotonic() - began_s)),
            "warm_up_mb": round(before_mb - cold_mb, 1),
            "grown_mb": round(resident_mb(pid) - before_mb, 1),
            "added_nodes": await count_nodes(cluster) - nodes,
        }

    with one_broker(outer, "amqp") as started:
        return in_loop(run(*started))
