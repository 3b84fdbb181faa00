"""A whole site fails, or the link between two sites."""

import asyncio
import math
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Final

from magnetar import Client, Consumer, ConsumerType, InitialPosition
from magnetar.admin.admin import Admin
from tests.chaos.faults.firewall import hosts, rules
from tests.chaos.faults.proxy import Distance, proxied
from tests.chaos.faults.signals import killed
from tests.chaos.site import Site
from tests.chaos.waiting import LIMIT_S, require, require_eventually
from tests.chaos.workload.history import Kind, payload_of
from tests.chaos.workload.replication import REPLICATED, is_replicated
from tests.chaos.workload.roaming_group import RoamingGroup
from tests.support.long_link import MBIT, LongLink

OUTAGE_S: Final = 30.0
LONG_OUTAGE_S: Final = 600.0
MESSAGES: Final = 200


async def lose_site_for_long(site: Site) -> None:
    """As 22, but the site stays down for ten minutes."""
    await lose_site(site, LONG_OUTAGE_S)


async def lose_site(site: Site, outage_s: float = OUTAGE_S) -> None:
    """A site dies, a subscription and a Kafka group move to the other, and then the link flaps."""
    [peer] = site.peers
    topic = f"roaming-{time.monotonic_ns()}"
    await _acknowledge_even_messages(site, topic)
    group = RoamingGroup(f"{topic}-kafka")
    await group.create(site)
    await group.until_committed(peer, 0)
    async with AsyncExitStack() as at_site, AsyncExitStack() as at_peer:
        await at_site.enter_async_context(group.consuming(site))
        await at_site.enter_async_context(group.producing(site))
        async with group.producing(peer):
            await group.until_committed(peer, MESSAGES)
            async with killed(site, *site.cluster.nodes):
                back_s = time.monotonic() + outage_s
                await at_site.aclose()
                read = len(group.received)
                await at_peer.enter_async_context(group.consuming(peer))
                await _consume_odd_messages(peer, topic)
                while time.monotonic() < back_s:
                    await peer.workload.progress()
                await peer.observe("the lag shows the outage", partial(_lags, outage_s))
            await _flap(site, peer)
            await _catch_up(peer)
            await group.until_read_all_of(site, peer)
            await group.until_all_received()
            require(group.repeats <= read - MESSAGES, f"{group.repeats} of {read} were repeated")
            await at_peer.aclose()
            await group.until_committed(site, await group.committed(peer))
    async with group.consuming(site):
        await group.until_all_received()
    print(
        f"[Kafka group: {len(group.confirmed)} confirmed, all received, {group.repeats} repeated]",
        end=" ",
    )

    async def is_consumed(admin: Admin) -> bool:
        return not (await admin.subscriptions.stats(topic, "roaming")).backlog_messages

    await site.observe("the acknowledgements of the other site arrive", is_consumed)


async def slow_link(site: Site) -> None:
    """The link between the sites has 1 Mbit/s, and a large message crosses beside the workload."""
    await _catch_up_over(site, LongLink(round_trip_s=0.08, rate_bytes=MBIT), large_bytes=2_000_000)


async def long_link(site: Site) -> None:
    """The link between the sites has a round trip of 0.6 s, and an owner dies while it is full."""
    link = LongLink(round_trip_s=0.6, rate_bytes=10 * MBIT)
    await _catch_up_over(site, link, large_bytes=5_000_000, kills_owner=True)


async def _catch_up_over(
    site: Site, link: LongLink, *, large_bytes: int, kills_owner: bool = False
) -> None:
    [peer] = site.peers
    topic = f"large-{time.monotonic_ns()}"
    payloads = [b"before", site.random.randbytes(large_bytes), b"after"]
    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(site.client())
        await client.admin.topics.create(topic)
        await client.admin.policies.set({"retention_minutes": -1}, topic=topic)
        await site.replicate(topic)
        await site.observe("the topic is replicated", partial(is_replicated, topics=[topic]))
        for near, far, distance in (
            (site, peer, Distance(link.outward, link.inward)),
            (peer, site, Distance(link.inward, link.outward)),
        ):
            for broker in near.brokers:
                await stack.enter_async_context(proxied(near, broker, far.brokers, distance))
        producer = await client.create_producer(topic)
        for payload in payloads:
            await producer.send(payload)
        if kills_owner:
            await require_eventually(
                "a part has crossed", lambda: link.outward.carried_bytes > large_bytes // 2
            )
            victim = site.random.choice((site, peer))
            async with killed(victim, await victim.owner(topic)):
                await victim.workload.progress()
        await site.observe("the large message crosses", partial(is_replicated, topics=[topic]))
        await _catch_up(site)
    async with peer.client() as client:
        reader = await client.create_reader(topic, InitialPosition.Earliest)
        count = (await client.admin.topics.stats(topic)).messages
        stored = [(await reader.read_next(int(LIMIT_S * 1000))).data for _ in range(count)]
    require(stored == payloads, f"the peer has messages of {[len(one) for one in stored]} bytes")


async def _flap(site: Site, peer: Site) -> None:
    for _ in range(5):
        async with _cut_inbound(*site.random.sample([site, peer], 2)):
            await asyncio.sleep(site.random.uniform(2, 6))
        await asyncio.sleep(site.random.uniform(0.5, 3))


async def _catch_up(peer: Site) -> None:
    """Wait as long as the peer's backlog shrinks, since new messages are stored behind it."""

    async def below(before: float, admin: Admin) -> list[int]:
        stats = [await admin.topics.stats(topic) for topic in REPLICATED]
        left = sum(link.backlog_messages for one in stats for link in one.replication)
        return [left] if left < before else []

    left = math.inf
    while left > MESSAGES:
        [left] = await peer.observe("the replication backlog shrinks", partial(below, left))


async def _subscribe(client: Client, topic: str) -> Consumer:
    return await client.subscribe(
        topic,
        "roaming",
        consumer_type=ConsumerType.Shared,
        replicate_subscription_state_enabled=True,
    )


async def _acknowledge_even_messages(site: Site, topic: str) -> None:
    async with site.client() as client, await _subscribe(client, topic) as consumer:
        await site.replicate(topic)
        producer = await client.create_producer(topic)
        await (await producer.send_many([b"%d" % number for number in range(MESSAGES)]))
        messages = [await consumer.receive(int(LIMIT_S * 1000)) for _ in range(MESSAGES)]
        await consumer.acknowledge_many([one for one in messages if int(one.data) % 2 == 0])
    await site.observe("the acknowledgements have crossed", partial(is_replicated, topics=[topic]))


async def _consume_odd_messages(site: Site, topic: str) -> None:
    async with site.client() as client, await _subscribe(client, topic) as consumer:
        messages = [await consumer.receive(int(LIMIT_S * 1000)) for _ in range(MESSAGES // 2)]
        numbers = sorted(int(one.data) for one in messages)
        require(numbers == [*range(1, MESSAGES, 2)], f"the other site delivered {numbers}")
        await consumer.acknowledge_many(messages)


async def _lags(outage_s: float, admin: Admin) -> bool:
    links = (await admin.topics.stats("ordered")).replication
    return any(one.backlog_seconds >= outage_s and one.waiting for one in links)


@asynccontextmanager
async def _cut_inbound(site: Site, peer: Site) -> AsyncIterator[None]:
    """Drop the packets from the peer's brokers to those of `site`."""
    chain = {"filter hook input priority 0": f"ip saddr {hosts(peer.brokers)} counter drop"}
    with site.fault("sites cut") as fault:
        async with AsyncExitStack() as stack:
            counters = [await stack.enter_async_context(rules(one, chain)) for one in site.brokers]
            yield
            if dropped := sum([await packets() for packets in counters]):
                fault.proof = f"{dropped} packets from {peer.cluster.name} dropped"


async def drop_one_copy(site: Site) -> None:
    """One confirmed message is kept from the other site on purpose. The run must fail."""
    topic, message = "ordered", "dropped 0"
    with site.fault("drop") as fault:
        async with site.client() as client:
            producer = await client.create_producer(topic)
            site.workload.history.record(Kind.SENT, topic, message)
            await producer.send(payload_of(message), replication_clusters=[site.cluster.name])
            site.workload.history.record(Kind.CONFIRMED, topic, message)
            fault.proof = "it was sent to its own site only"
