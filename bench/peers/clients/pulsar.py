"""pulsar-client, with batches of up to 1 ms (5 ms with partitions) unless each send is awaited."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial

import pulsar

from bench.peers.clients import RECEIVED_TOGETHER, SUBSCRIPTION, WAIT_S, Confirmed, Consumed
from bench.peers.workloads import Workload


def _client(address: str) -> pulsar.Client:
    return pulsar.Client(address, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))


class PulsarProducers:
    def __init__(self, address: str, topic: str, workload: Workload, confirmed: Confirmed) -> None:
        self._client = _client(address)
        producers = [
            self._client.create_producer(
                topic,
                batching_enabled=workload.window > workload.producers,
                batching_max_publish_delay_ms=1 if workload.partitions == 1 else 5,
                max_pending_messages=0,
                max_pending_messages_across_partitions=0,
            )
            for _ in range(workload.producers)
        ]
        self._confirmed = event = threading.Event()
        ok = pulsar.Result.Ok

        def done(slot: int, result: pulsar.Result, _message_id: object) -> None:
            confirmed(slot, None if result == ok else result)
            if not event.is_set():
                event.set()

        slots = range(workload.window)
        self._sends = [producers[slot % len(producers)].send_async for slot in slots]
        self._callbacks = [partial(done, slot) for slot in slots]

    def send(self, slot: int, payload: bytes, key: str | None) -> None:
        self._sends[slot](payload, self._callbacks[slot], partition_key=key)

    async def wait(self) -> None:
        self._confirmed.wait(WAIT_S)
        self._confirmed.clear()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)


async def open_producers(
    address: str, topic: str, workload: Workload, confirmed: Confirmed
) -> PulsarProducers:
    return PulsarProducers(address, topic, workload, confirmed)


async def consume(address: str, topic: str, ready: Callable[[], None], consumed: Consumed) -> None:
    client = _client(address)
    consumer = client.subscribe(
        topic,
        SUBSCRIPTION,
        initial_position=pulsar.InitialPosition.Earliest,
        receiver_queue_size=10_000,
        batch_receive_policy=pulsar.ConsumerBatchReceivePolicy(RECEIVED_TOGETHER, -1, 50),
    )
    ready()
    while True:
        if messages := consumer.batch_receive():
            consumed(len(messages), sum([len(message.data()) for message in messages]))
            consumer.acknowledge_cumulative(messages[-1])
