"""Picks the consumer that gets a subscription's next messages."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Protocol

from broker.api.requests import ConsumerEvent, SubscriptionKind
from broker.topic.dispatch.consumer import Consumer
from broker.topic.dispatch.failover import Failover
from broker.topic.dispatch.mode import Mode

HasCapacity = Callable[[Consumer], bool]


class ConsumerPicker(Protocol):
    """A strategy for picking among the consumers of one subscription."""

    def join(self, consumer: Consumer) -> None: ...

    def leave(self, consumer: Consumer) -> None: ...

    def offer(self, consumer: Consumer) -> None:
        """Make a consumer eligible again, because it may have capacity for more messages."""

    def first(self, has_capacity: HasCapacity) -> Consumer | None:
        """Return the next consumer to serve among those that have capacity, or None."""

    def replace(self, consumer: Consumer, successor: Consumer) -> None:
        """Replace a consumer with its new session after a reconnect."""

    def served(self, consumer: Consumer) -> None:
        """Record that the consumer was sent messages."""

    def is_active(self, consumer: Consumer) -> bool:
        """Return whether the consumer is active rather than on standby."""

    @property
    def switching(self) -> bool:
        """Whether a failover is waiting for the active consumer's outstanding acknowledgements."""

    def close(self) -> None: ...


class SinglePicker:
    """The picker for subscriptions with at most one consumer."""

    switching = False

    def __init__(self) -> None:
        self._consumer: Consumer | None = None

    def join(self, consumer: Consumer) -> None:
        self._consumer = consumer

    def leave(self, consumer: Consumer) -> None:
        if self._consumer is consumer:
            self._consumer = None

    def replace(self, consumer: Consumer, successor: Consumer) -> None:
        self._consumer = successor

    def offer(self, consumer: Consumer) -> None:
        pass

    def first(self, has_capacity: HasCapacity) -> Consumer | None:
        consumer = self._consumer
        return consumer if consumer is not None and has_capacity(consumer) else None

    def served(self, consumer: Consumer) -> None:
        pass

    def is_active(self, consumer: Consumer) -> bool:
        return True

    def close(self) -> None:
        pass


class RoundRobinPicker:
    """The picker for shared subscriptions. It serves the consumers of one priority in rotation.

    A full consumer is *parked* when it is next, so that later rounds do not check it. `offer` adds
    it again at the back. The order never changes otherwise, so each is served once per round.
    """

    switching = False

    def __init__(self) -> None:
        self._rings: dict[int, OrderedDict[Consumer, None]] = {}
        """The consumers that are not parked, by priority level in ascending order."""

    def join(self, consumer: Consumer) -> None:
        level = consumer.priority_level
        if level not in self._rings:
            used = {number: ring for number, ring in self._rings.items() if ring}
            self._rings = dict(sorted({**used, level: OrderedDict[Consumer, None]()}.items()))
        self._rings[level][consumer] = None

    def leave(self, consumer: Consumer) -> None:
        if ring := self._rings.get(consumer.priority_level):
            ring.pop(consumer, None)
        consumer.parked = False

    def replace(self, consumer: Consumer, successor: Consumer) -> None:
        self.leave(consumer)
        self.join(successor)

    def offer(self, consumer: Consumer) -> None:
        if consumer.permits > 0 and not (consumer.closed or consumer.stands_by):
            consumer.parked = False
            self.join(consumer)

    def first(self, has_capacity: HasCapacity) -> Consumer | None:
        for ring in self._rings.values():
            while ring:
                consumer = next(iter(ring))
                consumer.parked = not has_capacity(consumer)
                if not consumer.parked:
                    return consumer
                del ring[consumer]
        return None

    def served(self, consumer: Consumer) -> None:
        if (ring := self._rings.get(consumer.priority_level)) and consumer in ring:
            ring.move_to_end(consumer)

    def is_active(self, consumer: Consumer) -> bool:
        return not consumer.stands_by

    def close(self) -> None:
        pass


class FailoverPicker:
    """Picks the active consumer of a failover subscription, and notifies consumers of changes.

    Before a switch, the active consumer has `drain_s` seconds to acknowledge its messages. When
    that time is up, the picker calls `take_back` to queue the remaining messages for redelivery,
    and then calls `wake` to resume dispatch.
    """

    def __init__(
        self,
        partition: int,
        drain_s: float,
        take_back: Callable[[Consumer], None],
        wake: Callable[[], None],
    ) -> None:
        self._group: Failover[Consumer] = Failover(partition)
        self._drain_s = drain_s
        self._take_back = take_back
        self._wake = wake
        self._announced: Consumer | None = None
        self._timer: asyncio.TimerHandle | None = None

    @property
    def switching(self) -> bool:
        return self._group.successor is not None

    def join(self, consumer: Consumer) -> None:
        self._group.join(consumer, consumer.name, consumer.priority_level)
        if self._group.active is not consumer:
            consumer.notify(ConsumerEvent.STANDS_BY)
        self._changed()

    def leave(self, consumer: Consumer) -> None:
        self._group.leave(consumer)
        if self._announced is consumer:
            self._announced = None
        self._changed()

    def replace(self, consumer: Consumer, successor: Consumer) -> None:
        self._group.replace(consumer, successor)
        if self._announced is consumer:
            self._announced = None
        if self._group.active is not successor:
            successor.notify(ConsumerEvent.STANDS_BY)
        self._changed()

    def offer(self, consumer: Consumer) -> None:
        pass

    def first(self, has_capacity: HasCapacity) -> Consumer | None:
        if self.switching:
            self._changed()
        served = self._group.served
        return served if served is not None and has_capacity(served) else None

    def served(self, consumer: Consumer) -> None:
        pass

    def is_active(self, consumer: Consumer) -> bool:
        return self._group.active is consumer

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _changed(self) -> None:
        group = self._group
        if self.switching and group.active is not None and not group.active.unacknowledged:
            group.switch()
        if not self.switching:
            self.close()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._drain_s, self._force_switch)
        if self._announced is not group.active:
            previous, self._announced = self._announced, group.active
            if previous is not None:
                previous.notify(ConsumerEvent.STANDS_BY)
            if self._announced is not None:
                self._announced.notify(ConsumerEvent.BECAME_ACTIVE)

    def _force_switch(self) -> None:
        """Activate the next consumer, because the active consumer's time to acknowledge is up.

        The old consumer's unacknowledged messages are redelivered.
        """
        self._timer = None
        if self.switching and self._group.active is not None:
            self._take_back(self._group.active)
            self._changed()
            self._wake()


def picker_for(
    mode: Mode,
    drain_s: float,
    take_back: Callable[[Consumer], None],
    wake: Callable[[], None],
) -> ConsumerPicker:
    match mode.kind:
        case SubscriptionKind.EXCLUSIVE | SubscriptionKind.BROADCAST:
            return SinglePicker()
        case SubscriptionKind.SHARED | SubscriptionKind.KEY_SHARED:
            return RoundRobinPicker()
        case SubscriptionKind.FAILOVER:
            return FailoverPicker(mode.partition, drain_s, take_back, wake)
