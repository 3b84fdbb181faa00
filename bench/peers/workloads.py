"""The workloads that every system runs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Workload:
    """A load from one producer process and at most one consumer process.

    The producers together keep `window` messages unconfirmed or, if `rate` is set, send that many
    per second. With several partitions, messages cycle through 10,000 keys.
    """

    name: str
    title: str
    size_bytes: int = 1_024
    partitions: int = 1
    producers: int = 1
    window: int = 1_000
    rate: int = 0
    consumed: bool = False
    drained: bool = False
    """Whether the consumer starts only after the producer has stopped."""

    @property
    def is_latency_bound(self) -> bool:
        """Whether a client should send at once, because waiting cannot fill its batches."""
        return bool(self.rate) or self.window <= self.producers


WORKLOADS: Final = {
    one.name: one
    for one in (
        Workload("publish", "publish 1 KB"),
        Workload("publish-100b", "publish 100 B", size_bytes=100),
        Workload("consume", "publish and consume", consumed=True),
        Workload("drain", "drain a backlog", drained=True),
        Workload("16-partitions", "16 keyed partitions", partitions=16),
        Workload("100-partitions", "100 keyed partitions", partitions=100),
        Workload("100-producers", "100 producers that await each send", producers=100, window=100),
        Workload("one-at-a-time", "one message at a time", window=1),
        Workload("paced", "1,000 per second", rate=1_000),
    )
}
