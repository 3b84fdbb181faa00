"""confluent-kafka: an idempotent producer with acks=all, and a consumer that commits as it goes.

One Kafka producer serves all of the workload's producers.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial

from confluent_kafka import Consumer, Producer

from bench.peers.clients import RECEIVED_TOGETHER, SUBSCRIPTION, WAIT_S, Confirmed, Consumed
from bench.peers.workloads import Workload


class KafkaProducers:
    def __init__(self, address: str, topic: str, workload: Workload, confirmed: Confirmed) -> None:
        self._topic = topic
        self._producer = Producer(
            {
                "bootstrap.servers": address,
                "acks": "all",
                "enable.idempotence": True,
                "linger.ms": 0 if workload.is_latency_bound else 5,
                "socket.nagle.disable": True,
            }
        )

        def done(slot: int, error: object, _message: object) -> None:
            confirmed(slot, error)

        self._callbacks = [partial(done, slot) for slot in range(workload.window)]
        self._producer.list_topics(topic, timeout=30)
        time.sleep(0.6)  # gives the client time to get its producer id
        if workload.rate:
            threading.Thread(target=self._poll_forever, daemon=True).start()

    def _poll_forever(self) -> None:
        while True:
            self._producer.poll(1)

    def send(self, slot: int, payload: bytes, key: str | None) -> None:
        self._producer.produce(self._topic, payload, key, on_delivery=self._callbacks[slot])

    async def wait(self) -> None:
        self._producer.poll(WAIT_S)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)


async def open_producers(
    address: str, topic: str, workload: Workload, confirmed: Confirmed
) -> KafkaProducers:
    return KafkaProducers(address, topic, workload, confirmed)


async def consume(address: str, topic: str, ready: Callable[[], None], consumed: Consumed) -> None:
    committing = threading.Event()
    consumer = Consumer(
        {
            "bootstrap.servers": address,
            "group.id": f"{SUBSCRIPTION}-{topic}",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "on_commit": lambda *_: committing.clear(),
            "socket.nagle.disable": True,
            # The default pauses fetching for a second whenever the local queue is full.
            "fetch.queue.backoff.ms": 10,
        }
    )
    consumer.subscribe([topic], on_assign=lambda *_: ready())
    while True:
        messages = consumer.consume(RECEIVED_TOGETHER, 0.05)
        consumed(len(messages), sum([len(message.value()) for message in messages]))
        if messages and not committing.is_set():
            committing.set()
            consumer.commit(message=messages[-1], asynchronous=True)
