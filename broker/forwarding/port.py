"""The interface through which a broker publishes to other topics."""

from __future__ import annotations

from typing import Protocol

from broker.api import Principal, RedriveProgress, RedriveRequest
from magnetar.errors import NotSupported


class ForwardProducer(Protocol):
    """A producer on one topic, with a name that nobody else uses."""

    @property
    def last_sequence_id(self) -> int:
        """The highest sequence id known to be durable under this name; -1 if there is none."""

    @property
    def max_batch_bytes(self) -> int:
        """The topic's batch size limit when the outlet was opened."""

    @property
    def publish_rate(self) -> tuple[int, int]:
        """The messages and bytes per second that the topic accepts; 0: no limit."""

    async def publish(self, batch: bytes) -> None:
        """Publish a batch encoded under the outlet's name; returns once it is durable.

        A batch is atomic. After ProducerFenced, ConnectionFailed, OperationTimeout or NotOwner the
        outcome is unknown: reopen the outlet and check `last_sequence_id`. Any other error means
        that the batch was rejected.
        """

    def release(self) -> None:
        """Return the outlet to the pool; do not use it afterwards."""

    def discard(self) -> None:
        """Close the outlet after an error; do not use it afterwards."""


class Forwarder(Protocol):
    """Publishes to any topic of the cluster. Opening waits while all outlets are in use."""

    async def partitions(self, topic: str) -> int:
        """How many partitions the topic has; 0: it is not partitioned."""

    async def ensure_subscription(self, topic: str, subscription: str) -> None:
        """Create the subscription at the earliest message unless it exists, so that the topic
        retains its messages until they are acknowledged."""

    async def open(self, topic: str, producer_name: str, *, fresh: bool) -> ForwardProducer:
        """Open an outlet; for a partitioned topic, on partition 0. A `fresh` one fences earlier
        producers of this name, so that none of their batches is in flight. Otherwise a released
        outlet may be reused. Raises the errors of opening a producer."""

    async def redrive(self, principal: Principal, request: RedriveRequest) -> RedriveProgress:
        """Have the owners of a dead-letter topic move its messages back, all partitions, on behalf
        of `principal`; the request has no filter. Raises what `Broker.redrive` raises."""


class NoForwarder:
    """The default for a broker without a forwarder; every method raises NotSupported."""

    async def partitions(self, topic: str) -> int:
        raise NotSupported(f"this broker cannot look up {topic}: it has no forwarder")

    async def ensure_subscription(self, topic: str, subscription: str) -> None:
        raise NotSupported(f"this broker cannot keep {topic}: it has no forwarder")

    async def open(self, topic: str, producer_name: str, *, fresh: bool) -> ForwardProducer:
        raise NotSupported(f"this broker cannot publish to {topic}: it has no forwarder")

    async def redrive(self, principal: Principal, request: RedriveRequest) -> RedriveProgress:
        raise NotSupported(f"this broker cannot redrive {request.topic}: it has no forwarder")
