"""The lanes of one topic: one for each subscription and target, made when first needed."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol

from broker.forwarding.batch import Piece
from broker.forwarding.forward_queue import EntrySource, ForwardContext, ForwardQueue, QueueHost
from broker.forwarding.partitions import PartitionRoutes


class QueuesHost(Protocol):
    """What lanes need of their topic."""

    @property
    def name(self) -> str: ...

    def queue_hosts(self) -> Mapping[str, QueueHost]:
        """The subscriptions, by name."""


class TopicQueues:
    def __init__(self, host: QueuesHost, entries: EntrySource, office: ForwardContext) -> None:
        self._host = host
        self._entries = entries
        self._office = office
        self._lanes: dict[str, dict[str, ForwardQueue]] = {}
        self._closed = False

    @property
    def office(self) -> ForwardContext:
        return self._office

    def lane(
        self,
        subscription: str,
        target: str,
        in_trouble: Callable[[], None] | None = None,
        keep_for: str = "",
        pass_on: Callable[[str, Piece], None] | None = None,
    ) -> ForwardQueue:
        """Get or create a lane, and set the given callbacks. See `PartitionRoutes` for
        `pass_on`."""
        lanes = self._lanes.setdefault(subscription, {})
        host, office = self._host.queue_hosts()[subscription], self._office
        lane = lanes.get(target)
        if lane is None:
            lane = lanes[target] = ForwardQueue(host, target, self._entries, office)
            if self._closed:
                lane.close()
        if in_trouble is not None:
            lane.in_trouble, lane.keep_for = in_trouble, keep_for
        if pass_on is not None and lane.routes is None:
            lane.routes = PartitionRoutes(
                target, host.forward_plans, office.forwarder, office.clock, pass_on
            )
        return lane

    def of(self, subscription: str) -> Mapping[str, ForwardQueue]:
        """All lanes of a subscription, by target."""
        return self._lanes.get(subscription, {})

    def resume(self) -> None:
        """After a change of owner, resolve the parcels that were in flight."""
        for name, host in self._host.queue_hosts().items():
            for target, plan in list(host.forward_plans.items()):
                open_parts = any(
                    part.mask & ~host.cursor.mask(part.first_ordinal, part.mask.bit_length())
                    for part in plan.parts
                )
                if open_parts:
                    self.lane(name, target).resume()
                else:
                    del host.forward_plans[target]

    def forget(self, subscription: str) -> None:
        """Close the lanes of a deleted subscription."""
        for lane in self._lanes.pop(subscription, {}).values():
            lane.close()

    def drop_idle(self, subscription: str) -> None:
        """Close a subscription's idle lanes."""
        lanes = self._lanes.get(subscription, {})
        for target in [target for target, lane in lanes.items() if lane.idle]:
            lanes.pop(target).close()

    def close(self) -> None:
        self._closed = True
        for lanes in self._lanes.values():
            for lane in lanes.values():
                lane.close()

    @property
    def waiting_messages(self) -> int:
        """Number of messages not yet durable in their targets."""
        return sum(
            lane.waiting_messages for lanes in self._lanes.values() for lane in lanes.values()
        )

    @property
    def problems(self) -> dict[str, str]:
        """Why forwarding is stuck, by subscription."""
        return {
            name: problem
            for name, lanes in self._lanes.items()
            for lane in lanes.values()
            if (problem := lane.problem or lane.problem_aside) is not None
        }
