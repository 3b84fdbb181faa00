"""One topic's queues for dead-lettering and redrive.

Each pair of subscription and target topic has its own queue, which is created on first use.
"""

from collections.abc import Callable, Mapping
from typing import Protocol

from broker.topic.forwarding.batch import Piece
from broker.topic.forwarding.forward_queue import (
    EntrySource,
    ForwardContext,
    ForwardQueue,
    QueueHost,
)
from broker.topic.forwarding.partitions import PartitionRoutes
from broker.topic.state.state_records import ForwardPlanned


class QueuesHost(Protocol):
    """The members of `Topic` that `TopicQueues` uses."""

    @property
    def name(self) -> str: ...

    def queue_hosts(self) -> Mapping[str, QueueHost]:
        """Return the topic's subscriptions by name."""

    def forwarded(self, plan: ForwardPlanned) -> None:
        """Handle a batch that its target has stored, before the originals are acknowledged."""


class TopicQueues:
    def __init__(self, host: QueuesHost, entries: EntrySource, context: ForwardContext) -> None:
        self._host = host
        self._entries = entries
        self._context = context
        self._queues: dict[str, dict[str, ForwardQueue]] = {}
        self._closed = False

    @property
    def context(self) -> ForwardContext:
        return self._context

    def queue(
        self,
        subscription: str,
        target: str,
        on_failure: Callable[[], None] | None = None,
        target_subscription: str = "",
        pass_on: Callable[[str, Piece], None] | None = None,
    ) -> ForwardQueue:
        """Return the queue for a subscription and target, creating the queue if necessary.

        `on_failure` is called after each failed attempt. If the callback `pass_on` is given, the
        queue uses it to hand messages to the queues of the target's partitions.
        """
        queues = self._queues.setdefault(subscription, {})
        host, context = self._host.queue_hosts()[subscription], self._context
        queue = queues.get(target)
        if queue is None:
            queue = queues[target] = ForwardQueue(host, target, self._entries, context)
            queue.on_stored = self._host.forwarded
            if self._closed:
                queue.close()
        if on_failure is not None:
            queue.on_failure, queue.target_subscription = on_failure, target_subscription
        if pass_on is not None and queue.routes is None:
            queue.routes = PartitionRoutes(
                target, host.dead_lettering.forward_plans, context.forwarder, context.clock, pass_on
            )
        return queue

    def of(self, subscription: str) -> Mapping[str, ForwardQueue]:
        """Return all queues of a subscription, by target."""
        return self._queues.get(subscription, {})

    def resume(self) -> None:
        """Check whether the previous topic owner's unconfirmed batches reached their targets."""
        for name, host in self._host.queue_hosts().items():
            for target, plan in list(host.dead_lettering.forward_plans.items()):
                open_parts = any(
                    part.mask & ~host.cursor.mask(part.first_ordinal, part.mask.bit_length())
                    for part in plan.parts
                )
                if open_parts:
                    self.queue(name, target).resume()
                else:
                    del host.dead_lettering.forward_plans[target]

    def forget(self, subscription: str) -> None:
        """Close the queues of a deleted subscription."""
        for queue in self._queues.pop(subscription, {}).values():
            queue.close()

    def drop_idle(self, subscription: str) -> None:
        """Close a subscription's idle queues."""
        queues = self._queues.get(subscription, {})
        for target in [target for target, queue in queues.items() if queue.idle]:
            queues.pop(target).close()

    def close(self) -> None:
        self._closed = True
        for queues in self._queues.values():
            for queue in queues.values():
                queue.close()

    @property
    def waiting_messages(self) -> int:
        """Number of messages not yet durable in their targets."""
        return sum(
            queue.waiting_messages for queues in self._queues.values() for queue in queues.values()
        )

    @property
    def problems(self) -> dict[str, str]:
        """The reason why dead-lettering or a redrive is stuck, for each affected subscription."""
        return {
            name: problem
            for name, queues in self._queues.items()
            for queue in queues.values()
            if (problem := queue.problem or queue.problem_aside) is not None
        }
