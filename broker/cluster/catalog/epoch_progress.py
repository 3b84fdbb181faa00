"""Finds out when a subscription or a peer has reached a layout epoch in all partitions (Z3).

The partitions of one broker that wait for the same thing share their requests.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import batched
from random import Random
from typing import Final

from broker.cluster.catalog.topic_subscriptions import TopicSubscriptions
from broker.topic.log.epoch_gate import EpochWait
from broker.topic.state.subscription_name import group_of
from magnetar.concurrency.together import all_done
from magnetar.errors import MagnetarError, NotSupported, TopicNotFound
from magnetar.links.backoff import Backoff
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName
from metadata.operations import OperationRepository, subscription_key
from metadata.store import MetadataStore

MAX_CONCURRENT_REQUESTS: Final = 16
POLL_S: Final = 0.01
POLL_MAX_S: Final = 0.25

Ask = Callable[[TopicName, str, str], Awaitable[int]]
"""Asks a partition's owner for the epoch that a subscription or else a peer has reached."""
Key = tuple[TopicName, int, str, str]


@dataclass(slots=True)
class _Poll:
    waiting: dict[EpochWait, asyncio.Future[None]] = field(default_factory=dict)
    task: asyncio.Task[None] | None = None


class EpochProgress:
    def __init__(
        self, store: MetadataStore, subscriptions: TopicSubscriptions, clock: Clock, random: Random
    ) -> None:
        self._operations = OperationRepository(store)
        self._subscriptions = subscriptions
        self._clock = clock
        self._random = random
        self._polls: dict[Key, _Poll] = {}
        self.ask: Ask | None = None
        """`broker.service.administration` sets this function when the broker starts."""

    async def until_reached(self, wait: EpochWait) -> None:
        """Implement `UntilReached`. The polling ends when its last caller is cancelled."""
        key = TopicName.parse(wait.topic).base, wait.epoch, wait.subscription, wait.peer
        loop, poll = asyncio.get_running_loop(), self._polls.setdefault(key, _Poll())
        reached = poll.waiting[wait] = loop.create_future()
        if poll.task is None or poll.task.done():
            poll.task = loop.create_task(self._run(key, poll), name="progress of a layout epoch")
        try:
            await reached
        finally:
            del poll.waiting[wait]
            if not poll.waiting:
                del self._polls[key]
                poll.task.cancel()

    async def _run(self, key: Key, poll: _Poll) -> None:
        backoff = Backoff(self._random, POLL_S, POLL_MAX_S)

        async def pause(reason: str) -> None:
            for wait in poll.waiting:
                wait.reason = reason
            await self._clock.sleep(backoff.next_s())

        # A later caller may follow a seek, so responses from before its call do not count for it.
        while served := [one for one in poll.waiting.values() if not one.done()]:
            try:
                await self._poll(key, pause)
            except MagnetarError as error:
                await pause(f"the other partitions cannot be checked: {error}")
                continue
            for reached in served:
                if not reached.done():
                    reached.set_result(None)

    async def _poll(self, key: Key, pause: Callable[[str], Awaitable[None]]) -> None:
        topic, _, subscription, peer = key
        record = await self._subscriptions.base_of(topic)
        if record is None:
            raise TopicNotFound(f"{topic.full} is being deleted")
        # An operation on a member of a broadcast group can be one on the whole group.
        for name in sorted({subscription, group_of(subscription)} - {""}):
            operation = subscription_key(record.name, record.created_ms, name)
            while await self._operations.find(operation) is not None:
                await pause("the subscription is being changed in all partitions")
        names = [topic.with_partition(number) for number in range(record.partitions)]
        for some in batched(names, MAX_CONCURRENT_REQUESTS, strict=False):
            behind = [*some]
            while behind := await self._behind(behind, key):
                state = "unconfirmed" if peer else "unacknowledged"
                await pause(f"{behind[0].full} has {state} ones")

    async def _behind(self, names: Sequence[TopicName], key: Key) -> list[TopicName]:
        """Return the partitions that have not reached the epoch, the furthest back first."""
        _, epoch, subscription, peer = key

        epochs = dict.fromkeys(names, epoch)

        async def ask(name: TopicName) -> None:
            if self.ask is None:
                raise NotSupported("this broker was started without its admin API")
            with suppress(TopicNotFound):  # it has drained, and was deleted
                epochs[name] = await self.ask(name, subscription, peer)

        await all_done(map(ask, names))
        return sorted((name for name in names if epochs[name] < epoch), key=epochs.__getitem__)
