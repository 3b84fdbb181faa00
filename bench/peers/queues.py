"""Compare a standalone with one node of RabbitMQ: a burst of jobs, publishing and consuming.

The client is pika for both. The figures are the medians of interleaved rounds.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from bench.peers.clients.rabbitmq import PERSISTENT, connect, open_channel, result_of
from bench.peers.servers import rabbitmq, start_server, wait_for_port
from bench.report import machine
from server.local.commands import ROOT
from server.local.ports import LOOPBACK, free_port

MAGNETAR: Final = "Magnetar"
QUORUM: Final = "RabbitMQ, quorum"
CLASSIC: Final = "RabbitMQ, classic"
JOBS, WORKERS, JOB_ROUNDS = 40, 4, 3
JOB_PREFETCH: Final = 250
"""Spring's default."""
WINDOW: Final = 1_000
"""The most unconfirmed messages of the publisher, and unacknowledged ones of the consumer."""
ACKNOWLEDGED_TOGETHER: Final = 100
BODY: Final = bytes(1_000)
MAX_JOBS_RATIO: Final = 1.2
TIMEOUT_S: Final = 60

Runs = dict[str, dict[str, list[float]]]
"""The figure of each round, by row and system."""


class System(NamedTuple):
    name: str
    url: str
    queue_type: str


@asynccontextmanager
async def _channel(system: System) -> AsyncIterator[Any]:
    connection = await connect(system.url)
    try:
        yield await open_channel(connection)
    finally:
        closed = asyncio.Event()
        connection.add_on_close_callback(lambda *_: closed.set())
        connection.close()
        await closed.wait()


@asynccontextmanager
async def _new_queue(system: System) -> AsyncIterator[tuple[Any, str]]:
    """Yield a channel and the name of a durable queue."""
    name, arguments = f"bench-{time.monotonic_ns()}", {"x-queue-type": system.queue_type}
    async with asyncio.timeout(TIMEOUT_S), _channel(system) as channel:
        declare = partial(channel.queue_declare, name, durable=True, arguments=arguments)
        await result_of(lambda done: declare(callback=done))
        yield channel, name
        await result_of(lambda done: channel.queue_delete(name, callback=done))


async def _consume(channel: Any, queue: str, prefetch_count: int, deliver: Any) -> None:
    await result_of(lambda done: channel.basic_qos(prefetch_count=prefetch_count, callback=done))
    await result_of(lambda done: channel.basic_consume(queue, deliver, callback=done))


async def burst_of_jobs(system: System, job_s: float) -> float:
    """Return the seconds that idle workers need for jobs that are published at once."""
    finished: asyncio.Queue[None] = asyncio.Queue()

    async def work(channel: Any, tags: asyncio.Queue[int]) -> None:
        while True:
            tag = await tags.get()
            await asyncio.sleep(job_s)
            channel.basic_ack(tag)
            finished.put_nowait(None)

    def deliver(tags: asyncio.Queue[int], _channel: object, method: Any, *_: object) -> None:
        tags.put_nowait(method.delivery_tag)

    async with _new_queue(system) as (publisher, queue), AsyncExitStack() as stack:
        for _ in range(WORKERS):
            channel, tags = await stack.enter_async_context(_channel(system)), asyncio.Queue[int]()
            await _consume(channel, queue, JOB_PREFETCH, partial(deliver, tags))
            stack.callback(asyncio.create_task(work(channel, tags)).cancel)
        began_s = time.monotonic()
        for _ in range(JOBS):
            publisher.basic_publish("", queue, b"job", PERSISTENT)
        for _ in range(JOBS):
            await finished.get()
        return time.monotonic() - began_s


async def _publish(channel: Any, queue: str, messages: int) -> None:
    unconfirmed: dict[int, None] = {}
    confirms: asyncio.Queue[Any] = asyncio.Queue()
    await result_of(partial(channel.confirm_delivery, confirms.put_nowait))
    sent = 0
    while sent < messages or unconfirmed:
        while sent < messages and len(unconfirmed) < WINDOW:
            unconfirmed[sent := sent + 1] = None
            channel.basic_publish("", queue, BODY, PERSISTENT)
        confirm = (await confirms.get()).method
        if confirm.NAME != "Basic.Ack":
            raise RuntimeError(f"a message was refused: {confirm}")
        last = confirm.delivery_tag
        for tag in [one for one in unconfirmed if one <= last] if confirm.multiple else [last]:
            del unconfirmed[tag]


async def rates(system: System, messages: int) -> tuple[float, float]:
    """Return the messages per second of filling a queue with confirms, and of emptying it."""
    has_all = asyncio.Event()

    def deliver(channel: Any, method: Any, *_: object) -> None:
        if (tag := method.delivery_tag) % ACKNOWLEDGED_TOGETHER == 0 or tag == messages:
            channel.basic_ack(tag, multiple=True)
        if tag == messages:
            has_all.set()

    async with _new_queue(system) as (channel, queue):
        began_s = time.monotonic()
        await _publish(channel, queue, messages)
        filled_s = time.monotonic()
        await _consume(channel, queue, WINDOW, deliver)
        await has_all.wait()
        return messages / (filled_s - began_s), messages / (time.monotonic() - filled_s)


async def run_rounds(systems: Sequence[System], rounds: int, messages: int, job_s: float) -> Runs:
    """Warm the systems up, and then start each round with another one."""
    runs: Runs = {"jobs_s": {}, "publish_per_s": {}, "consume_per_s": {}}
    for system in systems:
        await rates(system, messages)
    for number in range(rounds):
        first = number % len(systems)
        for system in (*systems[first:], *systems[:first]):
            found = dict(zip([*runs][1:], await rates(system, messages), strict=True))
            if number < JOB_ROUNDS and system.name != CLASSIC:
                found["jobs_s"] = await burst_of_jobs(system, job_s)
            for row, figure in found.items():
                runs[row].setdefault(system.name, []).append(round(figure, 2))
    return runs


def summary(runs: Runs) -> list[str]:
    """Return a line per row and queue type. Its ratio is that of the two medians."""
    lines = []
    for row, by_system in runs.items():
        ours = by_system[MAGNETAR]
        for name in sorted(by_system.keys() - {MAGNETAR}, reverse=True):
            ratio = median(ours) / median(by_system[name])
            is_met = ratio <= MAX_JOBS_RATIO if row == "jobs_s" else ratio >= 1
            lines.append(
                f"{row}: {MAGNETAR} {median(ours):,.1f}; {name} {median(by_system[name]):,.1f};"
                f" ratio {ratio:.2f}, target {'met' if is_met else 'missed'}"
            )
    return lines


def _start_standalone(stack: ExitStack, folder: Path) -> int:
    port = free_port()
    ports = "--port", free_port(), "--http-port", free_port(), "--amqp-port", port
    command = [sys.executable, "-m", "magnetar", "standalone", "--data", folder / "data", *ports]
    wait_for_port(start_server(stack, folder / "magnetar.log", [*map(str, command)]), port)
    return port


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.peers.queues", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help=f"the first {JOB_ROUNDS} have jobs")
    parser.add_argument("--messages", type=int, default=20_000, help="messages per measurement")
    parser.add_argument("--job-seconds", type=float, default=1, help="length of one job")
    results = ROOT / "bench" / "results" / "beside_rabbitmq.json"
    parser.add_argument("--output", type=Path, default=results, help="file for the runs")
    given = parser.parse_args()
    about = machine() | {"quorums": "one copy"}
    url = f"amqp://{LOOPBACK}:{{}}/?heartbeat=0".format
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="magnetar-peers-")))
        ours = url(_start_standalone(stack, folder))
        theirs = url(stack.enter_context(rabbitmq.single_node(folder)).amqp_port)
        systems = [
            System(MAGNETAR, ours, "quorum"),
            System(QUORUM, theirs, "quorum"),
            System(CLASSIC, theirs, "classic"),
        ]
        runs = asyncio.run(run_rounds(systems, given.rounds, given.messages, given.job_seconds))
    given.output.write_text(json.dumps({"about": about, "runs": runs}, indent=1) + "\n")
    print(*summary(runs), sep="\n")


if __name__ == "__main__":
    main()
