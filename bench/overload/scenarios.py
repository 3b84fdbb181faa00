"""The ways in which the broker is overloaded."""

import asyncio
import signal
import sys
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from random import Random
from typing import Final

from bench.limited.cluster import LimitedCluster
from bench.limited.load import AT_ONCE, KEEPER, LIMIT_S, Load, connected, in_background, number_of
from bench.limited.results import progress
from bench.overload.publishers import CLIENTS, FAILED, MESSAGE_BYTES, READY, WINDOW
from bench.overload.trial import MIB, Trial
from magnetar import Client, Consumer, InitialPosition
from magnetar.concurrency.together import for_each
from server.local.commands import tree_environment
from server.local.processes import Child, start

FLOODED_TOPICS: Final = 500
DISK_BYTES_PER_S: Final = 6_000_000

LAGGING_TOPICS: Final = 50
SUBSCRIPTIONS_PER_TOPIC: Final = 100
LAGGING_BATCH_MESSAGES: Final = 50
MIN_BACKLOG_BATCHES: Final = 80
LAGGING_PAUSE_S: Final = 20
LAGGING_PUBLISHED_PER_S: Final = 1_000

BUSY_TOPICS: Final = 100
BUSY_BATCH_MESSAGES: Final = 8
BROKER_CORES: Final = 0.2
CONSUMING_CLIENTS: Final = 4
"""On the call of the producers, consumers would fall behind, and the peak could not last."""
PEAK_WINDOWS: Final = (8, 32)
"""The peak is the best rate of closed loops with these numbers of pending batches per topic."""
WARM_UP_S: Final = 3
PEAK_S: Final = 12
OVERLOAD: Final = 3


async def slow_bookies(trial: Trial, client: Client) -> None:
    """Publishers on all ports keep 2.5 GB unconfirmed on 500 topics, while the disks are slow."""
    cluster = trial.cluster
    topics = {
        protocol: [f"{protocol}-{number}" for number in range(first, FLOODED_TOPICS, len(CLIENTS))]
        for first, protocol in enumerate(CLIENTS)
    }

    async def create(topic: str) -> None:
        if topic in topics["amqp"]:
            await client.admin.queues.create(topic)
        else:
            await client.admin.topics.create(topic)
            await client.admin.subscriptions.create(topic, KEEPER)

    def counts() -> dict[str, dict[str, int]]:
        confirmed = Counter({protocol: -len(names) for protocol, names in topics.items()})
        failed = Counter[str]()
        for topic, outcome in _outcomes(cluster):
            (failed if outcome == FAILED else confirmed)[topic.partition("-")[0]] += 1
        return {"confirmed": dict(confirmed), "failed": dict(failed)}

    await for_each(create, [topic for names in topics.values() for topic in names], AT_ONCE)
    trial.figures["pending_in_clients_mib"] = FLOODED_TOPICS * WINDOW * MESSAGE_BYTES // MIB
    rate_file = cluster.directory / "disk-rate"
    async with _publishers(cluster, topics) as children, trial.acknowledging():
        progress("the disks are slow, and the flood begins")
        trial.status = counts
        rate_file.write_text(str(DISK_BYTES_PER_S))
        for child in children:
            child.signal(signal.SIGUSR1)
        await asyncio.sleep(trial.seconds)
        trial.figures |= counts()
        for child in children:
            trial.check(child.alive, f"the {child.name} ended: {child.log_end(300)}")
    rate_file.unlink()
    trial.status = str
    confirmed_bytes = sum(trial.figures["confirmed"].values()) * MESSAGE_BYTES
    share = confirmed_bytes / trial.seconds / DISK_BYTES_PER_S
    trial.figures["confirmed_share_of_disk_rate"] = round(share, 2)
    trial.check(share > 0, "no message was confirmed")
    trial.check(share < 2, "the disks were not slow")
    await trial.check_recovery()
    async with _publishers(cluster, topics):
        progress("every topic takes messages on its port again")
    numbers = defaultdict(list)
    for topic, outcome in _outcomes(cluster):
        if outcome != FAILED:
            numbers[topic].append(int(outcome))
    await trial.read_back(numbers)


def _outcomes(cluster: LimitedCluster) -> list[list[str]]:
    *lines, _unfinished = (cluster.directory / "outcomes").read_text().split("\n")
    return [line.split() for line in lines]


@asynccontextmanager
async def _publishers(
    cluster: LimitedCluster, topics: Mapping[str, list[str]]
) -> AsyncIterator[list[Child]]:
    """Yield a process for each port, once each of its topics has confirmed a message."""
    own_ports = {"sdk": cluster.ports, "http": cluster.admin_ports}
    children = []
    with ExitStack() as stack:
        for protocol, names in topics.items():
            ports = own_ports.get(protocol) or getattr(cluster, f"{protocol}_ports")
            command = [sys.executable, "-m", "bench.overload.publishers", protocol]
            command += [str(ports[cluster.broker_names[0]]), str(cluster.directory / "outcomes")]
            log = cluster.directory / f"{protocol}.log"
            child = start(f"{protocol} publishers", [*command, *names], log, tree_environment())
            stack.callback(child.kill)
            children.append(child)
        for child in children:
            await asyncio.to_thread(child.wait_until_ready, READY, LIMIT_S)
        yield children


async def lagging(trial: Trial, client: Client) -> None:
    """5,000 consumers, each at another position 4 to 9 MB behind, fall further behind."""
    load = Load(trial.cluster, client, batch_messages=LAGGING_BATCH_MESSAGES)
    first_numbers: dict[str, list[int]] = defaultdict(list)
    next_numbers: dict[Consumer, int] = {}
    received = Counter[Consumer]()
    random = Random(0)

    async def fill(topic: str) -> None:
        publisher = load.publishers[topic]
        for index in range(SUBSCRIPTIONS_PER_TOPIC):
            await client.admin.subscriptions.create(topic, f"slow-{index}", InitialPosition.Latest)
            first_numbers[topic].append(publisher.sent)
            await publisher.publish(1)
        await publisher.publish(MIN_BACKLOG_BATCHES)

    async def attach(topic: str) -> None:
        own = await clients.enter_async_context(connected(trial.cluster))
        for index, number in enumerate(first_numbers[topic]):
            consumer = await own.subscribe(
                topic, f"slow-{index}", receiver_queue_size=LAGGING_BATCH_MESSAGES
            )
            next_numbers[consumer] = number

    async def consume(consumer: Consumer) -> None:
        await asyncio.sleep(random.uniform(0, min(LAGGING_PAUSE_S, trial.seconds / 2)))
        while True:
            messages = await consumer.receive_many(LAGGING_BATCH_MESSAGES, LIMIT_S * 1_000)
            first = next_numbers[consumer] + received[consumer]
            numbers = [number_of(message.data) for message in messages]
            if numbers != [*range(first, first + max(len(numbers), 1))]:
                raise RuntimeError(f"{consumer.topic}: expected {first} next, got {numbers}")
            received[consumer] += len(messages)
            await consumer.acknowledge_cumulative(messages[-1])
            await asyncio.sleep(LAGGING_PAUSE_S)

    trial.status = lambda: load.counts() | {"lagging_received": received.total()}
    await load.open(LAGGING_TOPICS)
    async with in_background(load.consume()):
        await for_each(fill, load.publishers, LAGGING_TOPICS)
        async with AsyncExitStack() as clients, trial.acknowledging():
            progress("attaching the consumers")
            await for_each(attach, load.publishers, LAGGING_TOPICS)
            progress(f"{len(next_numbers)} consumers are attached")
            consumers = map(consume, next_numbers)
            async with in_background(load.offer(LAGGING_PUBLISHED_PER_S), *consumers):
                trial.figures |= await load.measure(trial.seconds)
        await trial.check_recovery()
        await load.settle()
    trial.figures |= load.counts() | {"lagging_received": received.total()}
    starved = len(next_numbers) - len(received)
    trial.check(not starved, f"{starved} consumers received nothing")
    trial.check(not trial.figures["failed"], "the broker did not confirm every message")
    await trial.read_back(load.confirmed())


async def triple_load(trial: Trial, client: Client) -> None:
    """A broker with a share of a core is offered three times its peak rate.

    The ratio is that of the last two thirds, when queues have grown and sends may time out.
    """
    load = Load(trial.cluster, client, batch_messages=BUSY_BATCH_MESSAGES)
    trial.status = load.counts
    async with AsyncExitStack() as stack:
        consuming = [
            await stack.enter_async_context(connected(trial.cluster))
            for _ in range(CONSUMING_CLIENTS)
        ]
        await load.open(BUSY_TOPICS, consuming=consuming)
        await _offer_triple_load(trial, load)


async def _offer_triple_load(trial: Trial, load: Load) -> None:
    cluster = trial.cluster
    cluster.limit_cpu(cluster.broker_names, BROKER_CORES)
    async with in_background(load.consume()):
        peaks = []
        for window in PEAK_WINDOWS:
            async with in_background(load.saturate(pending_batches=window)):
                await asyncio.sleep(WARM_UP_S)
                peaks.append(await load.measure(PEAK_S))
        await load.settle()
        rates = [peak["confirmed_per_s"] for peak in peaks]
        peak_per_s = max(rates)
        progress(f"closed loops reach {rates} messages per second; the overload begins")
        async with trial.acknowledging(), in_background(load.offer(OVERLOAD * peak_per_s)):
            thirds = [await load.measure(trial.seconds / 3) for _ in range(3)]
        confirmed_per_s = sum(third["confirmed_per_s"] for third in thirds[1:]) / 2
        ratio = round(confirmed_per_s / peak_per_s, 2)
        trial.figures |= {"peaks": peaks, "thirds": thirds, "ratio": ratio}
        offered = sum(third["offered_per_s"] for third in thirds) / 3 / peak_per_s
        trial.check(offered > 0.95 * OVERLOAD, f"the load was only {offered:.1f} times the peak")
        cluster.limit_cpu(cluster.broker_names, None)  # shortens the drain and the read-back
        await trial.check_recovery()
        await load.settle()
    trial.figures |= load.counts()
    await trial.read_back(load.confirmed())
