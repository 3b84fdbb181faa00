"""Magnetar's SDK with its defaults."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from bench.peers.clients import RECEIVED_TOGETHER, SUBSCRIPTION, Confirmed, Consumed, InEventLoop
from bench.peers.workloads import Workload
from magnetar import Client, InitialPosition, PartitionedProducer, Producer, Ticket


class MagnetarProducers(InEventLoop):
    def __init__(
        self, producers: Sequence[Producer | PartitionedProducer], slots: int, confirmed: Confirmed
    ) -> None:
        super().__init__()
        wake = self._confirmed.set

        def done(slot: int, ticket: Ticket) -> None:
            confirmed(slot, ticket.error)
            wake()

        self._sends = [producers[slot % len(producers)].send for slot in range(slots)]
        self._callbacks = [partial(done, slot) for slot in range(slots)]

    def send(self, slot: int, payload: bytes, key: str | None) -> None:
        self._sends[slot](payload, partition_key=key).add_done_callback(self._callbacks[slot])


async def open_producers(
    address: str, topic: str, workload: Workload, confirmed: Confirmed
) -> MagnetarProducers:
    client = Client(address)
    producers = [await client.create_producer(topic) for _ in range(workload.producers)]
    return MagnetarProducers(producers, workload.window, confirmed)


async def consume(address: str, topic: str, ready: Callable[[], None], consumed: Consumed) -> None:
    consumer = await Client(address).subscribe(
        topic, SUBSCRIPTION, initial_position=InitialPosition.Earliest
    )
    ready()
    while True:
        messages = await consumer.receive_many(RECEIVED_TOGETHER)
        consumed(len(messages), sum([len(message.data) for message in messages]))
        consumer.acknowledge_cumulative(messages[-1])
