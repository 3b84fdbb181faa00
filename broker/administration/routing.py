"""Finds who serves a topic and has the work done there: here, or at another broker."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol, TypeVar

from broker.administration.interface import (
    MessageOperations,
    ScheduleOperations,
    SubscriptionOperations,
)
from broker.administration.limits import (
    ALL_BROKERS_TIMEOUT_S,
    MAX_CONCURRENT_PARTITIONS,
    OWNER_ATTEMPTS,
    OWNER_BACKOFF_MAX_S,
    OWNER_BACKOFF_S,
)
from broker.administration.operation_values import PartitionOperations
from broker.api import SYSTEM, NotServing
from broker.broker import Broker
from magnetar.admin.topic_values import SpaceReport, TopicPage, TopicStats
from magnetar.errors import (
    ConnectionFailed,
    MagnetarError,
    NotOwner,
    OperationTimeout,
    ResourceExists,
    SubscriptionNotFound,
    TopicNotFound,
)
from magnetar.message_id import MessageId
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName
from metadata.brokers import BrokerRegistration

Result = TypeVar("Result")


class OwnerTopicOperations(Protocol):
    """The operations on a whole topic that run at its owner; see `RoutedTopics`."""

    async def stats(self, topic: str) -> TopicStats: ...

    async def terminate(self, topic: str) -> tuple[MessageId, ...]: ...

    async def truncate(self, topic: str) -> int: ...

    async def unload(self, topic: str) -> None: ...

    async def delete(self, topic: str, force: bool = False) -> None: ...

    async def why_space(self, topic: str) -> SpaceReport: ...

    async def list(
        self, namespace: str, pattern: str = "", *, page_size: int = 0, page: str = ""
    ) -> TopicPage:
        """Those that this broker has in memory only."""


class OwnerAdministration(Protocol):
    """The operations that run at the owner of one topic or partition, given by its full name.

    A broker that is not the owner raises NotOwner and changes nothing.
    """

    @property
    def topics(self) -> OwnerTopicOperations: ...

    @property
    def subscriptions(self) -> SubscriptionOperations: ...

    @property
    def messages(self) -> MessageOperations: ...

    @property
    def schedule(self) -> ScheduleOperations: ...


class Owner(OwnerAdministration, Protocol):
    """A topic's owner as other brokers see it."""

    @property
    def operations(self) -> PartitionOperations: ...


class OwnerUnreachable(ConnectionFailed):
    """No link to the owner came up, so it has certainly done nothing."""


NOT_EXECUTED = (NotOwner, NotServing)
"""These mean that nothing was done to the topic or partition, so the client retries."""

Work = Callable[[Owner, str], Awaitable[Result]]
"""Is given the owner and the topic's full name."""


class Routing:
    """`peer` is another broker's administration, by its address."""

    def __init__(
        self,
        broker: Broker,
        here: Owner,
        peer: Callable[[str], Owner],
        clock: Clock,
        partitions_of: Callable[[TopicName], Awaitable[int]],
    ) -> None:
        self._broker = broker
        self._here = here
        self._peer = peer
        self._clock = clock
        self._partitions_of = partitions_of

    async def names(self, topic: str) -> list[TopicName]:
        """The topic's partitions in order; itself alone when it has none, or is one. Raises
        TopicNotFound."""
        name = TopicName.parse(topic)
        if not name.persistent:
            return [name]
        partitions = await self._partitions_of(name.base)
        if name.partition >= 0:
            if name.partition >= partitions:
                raise TopicNotFound(
                    f"{name.base.full} has {partitions} partitions, so there is no {name.local}"
                )
            return [name]
        return [name.with_partition(number) for number in range(partitions)] or [name]

    async def at_owner(
        self, name: TopicName, work: Work[Result], *, create: bool = False, load: bool = True
    ) -> Result:
        """Have the owner do it, whoever that turns out to be. Without `load`, the work is also
        given a topic that cannot be loaded.

        Does it again only while it is certain that nobody has. Raises what the work raises,
        TopicNotFound (with `create` a partition comes into being instead), and ConnectionFailed
        when no owner is found."""
        failure: MagnetarError | None = None
        unreachable = ""
        pause_s = OWNER_BACKOFF_S
        for _ in range(OWNER_ATTEMPTS):
            if failure is not None:
                await self._clock.sleep(pause_s)
                pause_s = min(pause_s * 2, OWNER_BACKOFF_MAX_S)
            found = await self._broker.lookup(
                SYSTEM, name.full, unreachable, create=create, load=load
            )
            here = found.owner_address == str(self._broker.address)
            owner = self._here if here else self._peer(found.owner_address)
            try:
                return await work(owner, name.full)
            except OwnerUnreachable as error:
                failure, unreachable = error, found.owner_address
            except NotOwner as error:
                failure, unreachable = error, ""
        raise ConnectionFailed(f"no broker could serve {name.full}: {failure}")

    async def at_all_partitions(self, topic: str, work: Work[Result]) -> list[Result]:
        """As `at_owner` for every partition, in their order; those never used come into being.
        All are tried; then the first error is raised."""
        names = await self.names(topic)
        results = await self._at_owners(
            names, lambda name: self.at_owner(name, work, create=name.partition >= 0)
        )
        return _all_done(results)

    async def create_at_partitions(self, topic: str, work: Work[None]) -> None:
        """Create something at every partition that does not have it yet.

        Skipping the others lets a client repeat a call that failed halfway. Raises ResourceExists
        if all partitions have it.
        """
        results = await self._at_owners(
            await self.names(topic),
            lambda name: self.at_owner(name, work, create=name.partition >= 0),
        )
        made = [one for one in results if not isinstance(one, ResourceExists)]
        _all_done(made or results)

    async def at_used_partitions(
        self, topic: str, work: Work[Result], absent: Callable[[str], Result], *, load: bool = True
    ) -> list[Result]:
        """As `at_all_partitions`, with `absent` in the place of partitions that were never used."""

        async def at(name: TopicName) -> Result:
            try:
                return await self.at_owner(name, work, load=load)
            except TopicNotFound:
                if name.partition < 0:
                    raise
                return absent(name.full)

        return _all_done(await self._at_owners(await self.names(topic), at))

    async def at_partitions(
        self, topic: str, work: Work[Result], absent: Callable[[], Result] | None
    ) -> list[Result]:
        """Run `work` at every partition, and raise the first error unchanged.

        `absent` supplies the result for a partition that was never used. If `absent` is None, such
        a partition is created.
        """

        async def at(name: TopicName) -> Result:
            try:
                return await self.at_owner(name, work, create=absent is None)
            except TopicNotFound:
                if absent is None:
                    raise
                return absent()

        results: list[Result] = []
        for result in await self._at_owners(await self.names(topic), at):
            if isinstance(result, BaseException):
                raise result
            results.append(result)
        return results

    async def at_subscribed_partitions(self, topic: str, work: Work[Result]) -> list[Result]:
        """As `at_all_partitions`, passing over partitions that do not have the subscription (yet).
        Raises SubscriptionNotFound when none has it."""
        results = await self._at_owners(
            await self.names(topic), lambda name: self.at_owner(name, work)
        )
        absent = (SubscriptionNotFound, TopicNotFound)
        there = [one for one in results if not isinstance(one, absent)]
        if not there:
            reported = next((one for one in results if isinstance(one, SubscriptionNotFound)), None)
            raise reported or SubscriptionNotFound(f"{topic} has no such subscription")
        return _all_done(there)

    async def at_every_broker(
        self, work: Callable[[OwnerAdministration], Awaitable[Result]]
    ) -> tuple[list[Result], tuple[str, ...]]:
        """What the brokers answer, and the ids of those that do not."""

        async def at(broker: BrokerRegistration) -> Result | None:
            mine = broker.broker_id == self._broker.settings.broker_id
            try:
                async with asyncio.timeout(ALL_BROKERS_TIMEOUT_S):
                    return await work(self._here if mine else self._peer(str(broker.address)))
            except (ConnectionFailed, OperationTimeout, NotOwner, TimeoutError):
                return None

        brokers = self._broker.directory.all()
        responses = await asyncio.gather(*map(at, brokers))
        return [one for one in responses if one is not None], tuple(
            broker.broker_id
            for broker, response in zip(brokers, responses, strict=True)
            if response is None
        )

    async def _at_owners(
        self, names: Sequence[TopicName], at: Callable[[TopicName], Awaitable[Result]]
    ) -> list[Result | BaseException]:
        slots = asyncio.Semaphore(MAX_CONCURRENT_PARTITIONS)

        async def one(name: TopicName) -> Result:
            async with slots:
                return await at(name)

        return await asyncio.gather(*map(one, names), return_exceptions=True)


def _all_done(results: Sequence[Result | BaseException]) -> list[Result]:
    """The results, or the first error with how far it came, one that leaves open whether it was
    done before others. With something done none says that nothing was: clients would do it again.
    """
    failures = [one for one in results if isinstance(one, BaseException)]
    done = [one for one in results if not isinstance(one, BaseException)]
    if not failures:
        return done
    first = next((one for one in failures if not isinstance(one, NOT_EXECUTED)), failures[0])
    if done and isinstance(first, MagnetarError) and len(first.args) == 1:
        extended = _with_suffix(first, f" ({len(done)} of {len(results)} partitions were done)")
        raise ConnectionFailed(str(extended)) if isinstance(extended, NOT_EXECUTED) else extended
    raise first


def _with_suffix(error: MagnetarError, more: str) -> MagnetarError:
    """The same error with more to say; one that takes other arguments is left as it is."""
    try:
        return type(error)(f"{error}{more}")
    except TypeError:
        return error
