"""Renews the leases of push consumers, for as long as their clients send requests or heartbeats."""

import asyncio
import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import batched
from typing import Final

from broker.access.rules import CONSUME
from broker.protocols.rocketmq.caller import Caller, GroupSubscription
from broker.service.gateway.gateway import Gateway
from broker.service.gateway.values import MAX_MESSAGES, Overloaded
from broker.topic.rates.byte_budget import ByteBudget
from magnetar.concurrency.together import all_done
from magnetar.errors import InvalidArgument, MagnetarError, SubscriptionNotFound
from magnetar.topic import TopicName

CLIENT_SHARE: Final = 10
RENEWALS_PER_LEASE: Final = 3


@dataclass(slots=True)
class _Leases:
    """One client's leases in one subscription."""

    received_s: dict[str, float] = field(default_factory=dict)
    """The time of each delivery, by ack id. It is -inf for a lease that is to expire."""
    attempt: int = 0
    """The hash of the id of the last receive request that got messages."""
    of_attempt: Sequence[str] = ()


@dataclass(slots=True)
class _Client:
    caller: Caller
    seen_s: float
    tenant: str
    """The tenant of its first topic, against whose share its leases count."""
    groups: dict[GroupSubscription, _Leases] = field(default_factory=dict)
    count: int = 0


class Renewals:
    """The leases of this broker's push consumers, with one task per client that renews them."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._clock = gateway.broker.clock
        self._limits = gateway.broker.settings.rocketmq
        self._clients: dict[tuple[str, str], _Client] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self.lease_ms = round(self._limits.lease_s * 1000)
        self.count = 0
        self._shares = ByteBudget(self._limits.max_leases)

    def seen(self, caller: Caller) -> None:
        """Record that a client is alive, and renew with its latest credentials from now on."""
        if (client := self._clients.get(caller.key)) is not None:
            client.caller, client.seen_s = caller, self._clock.monotonic_s()

    def room_for(self, caller: Caller, group: GroupSubscription) -> int:
        """Return how many more messages the client may get. Raises Overloaded if none."""
        limit, client = self._limits.max_leases, self._clients.get(caller.key)
        room = min(limit - self.count, limit // CLIENT_SHARE - (client.count if client else 0))
        tenant = client.tenant if client else TopicName.parse(group.topic).tenant
        room = min(room, max(self._shares.room_for(tenant), 1))
        if room <= 0 or not self._shares.has_room(tenant, (), 1):
            raise Overloaded(
                f"too many messages are unacknowledged ({limit:,} per broker, a share of that per"
                " tenant, and a tenth per client; setting rocketmq.max_leases); acknowledge some"
                " first"
            )
        return room

    def add(
        self, caller: Caller, group: GroupSubscription, attempt_id: str, ack_ids: Sequence[str]
    ) -> None:
        """Start renewing the leases of the messages in one response."""
        now_s = self._clock.monotonic_s()
        if (client := self._clients.get(caller.key)) is None:
            client = self._clients[caller.key] = _Client(
                caller, now_s, TopicName.parse(group.topic).tenant
            )
            task = asyncio.create_task(self._run(client), name="leases of a push consumer")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        client.seen_s = now_s
        leases = client.groups.setdefault(group, _Leases())
        before = len(leases.received_s)
        leases.received_s |= dict.fromkeys(ack_ids, now_s)
        leases.attempt, leases.of_attempt = hash(attempt_id), ack_ids
        self._count(client, len(leases.received_s) - before)

    def forget(self, caller: Caller, group: GroupSubscription, ack_ids: Iterable[str]) -> None:
        """Stop renewing these leases. Those that were not settled will expire."""
        client = self._clients.get(caller.key)
        if client is None or (leases := client.groups.get(group)) is None:
            return
        self._count(client, -sum(leases.received_s.pop(one, None) is not None for one in ack_ids))
        if not leases.received_s:
            del client.groups[group]

    def let_expire(self, caller: Caller) -> None:
        """Stop renewing a client's leases. It can still give them back until the next round."""
        if (client := self._clients.get(caller.key)) is not None:
            for leases in client.groups.values():
                leases.received_s = dict.fromkeys(leases.received_s, -math.inf)

    async def give_back_attempt(
        self, caller: Caller, group: GroupSubscription, attempt_id: str
    ) -> None:
        """Return the messages of an attempt that the client repeats, since it got no response."""
        client = self._clients.get(caller.key)
        leases = client and client.groups.get(group)
        if leases and attempt_id and leases.attempt == hash(attempt_id):
            await self._give_back(caller, group, leases.of_attempt)

    async def give_back_all(self, caller: Caller) -> None:
        """Return all messages of a client to their subscriptions at once."""
        if (client := self._clients.get(caller.key)) is not None:
            await all_done(
                self._give_back(caller, group, [*leases.received_s])
                for group, leases in [*client.groups.items()]
            )

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _count(self, client: _Client, change: int) -> None:
        client.count += change
        self.count += change
        self._shares.take(client.tenant, (), change)

    async def _give_back(
        self, caller: Caller, group: GroupSubscription, ack_ids: Sequence[str]
    ) -> None:
        self.forget(caller, group, ack_ids)
        with suppress(SubscriptionNotFound):
            async with self._gateway.request(caller.principal, CONSUME, *group) as request:
                for some in batched(ack_ids, MAX_MESSAGES, strict=False):
                    await request.give_back(some)

    async def _run(self, client: _Client) -> None:
        limits, clock = self._limits, self._clock
        period_s, next_s = limits.lease_s / RENEWALS_PER_LEASE, clock.monotonic_s()
        try:
            while client.groups:
                next_s = max(next_s + period_s, clock.monotonic_s())
                await clock.sleep(max(next_s - clock.monotonic_s(), 0))
                if clock.monotonic_s() - client.seen_s > limits.client_timeout_s:
                    return
                with suppress(TimeoutError):  # one unreachable owner must not hold up the others
                    async with asyncio.timeout(period_s):
                        await all_done(self._renew(client, group) for group in [*client.groups])
        finally:
            self._count(client, -client.count)
            del self._clients[client.caller.key]

    async def _renew(self, client: _Client, group: GroupSubscription) -> None:
        if (leases := client.groups.get(group)) is None:
            return
        now_s, limits = self._clock.monotonic_s(), self._limits
        ages_s = {ack_id: now_s - at_s for ack_id, at_s in leases.received_s.items()}
        stuck = {ack_id for ack_id, age_s in ages_s.items() if age_s > limits.max_processing_s}
        self.forget(client.caller, group, stuck)
        min_age_s = limits.lease_s / RENEWALS_PER_LEASE / 2
        due = [one for one, age_s in ages_s.items() if age_s >= min_age_s and one not in stuck]
        with suppress(MagnetarError):  # the next round tries again
            for some in batched(due, MAX_MESSAGES, strict=False):
                await self._extend(client, group, some)

    async def _extend(
        self, client: _Client, group: GroupSubscription, ack_ids: Sequence[str]
    ) -> None:
        """Extend leases. One that has ended fails the request, so find it by bisection."""
        try:
            async with self._gateway.request(client.caller.principal, CONSUME, *group) as request:
                await request.extend_lease(ack_ids, self.lease_ms)
        except SubscriptionNotFound:
            self.forget(client.caller, group, ack_ids)
        except InvalidArgument:
            if half := len(ack_ids) // 2:
                await self._extend(client, group, ack_ids[half:])
                await self._extend(client, group, ack_ids[:half])
            else:
                self.forget(client.caller, group, ack_ids)
