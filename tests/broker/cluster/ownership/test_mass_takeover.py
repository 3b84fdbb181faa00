"""The work that a client and a broker do when the owner of many topics dies."""

import asyncio
from collections import Counter
from functools import partial
from types import SimpleNamespace

import pytest

from broker.api.requests import SYSTEM
from broker.cluster.balance.balancer import Balancer
from broker.cluster.ownership.ownership import ProbeResult, preferred
from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.settings import BrokerLimits
from magnetar import AuthenticationToken, Client
from magnetar.errors import NotSupported
from magnetar.links.channels import Channels
from metadata.topics import Owner
from tests.broker.access import guarded
from tests.broker.world import TOPIC, world
from tests.features.cluster import client_of
from tests.support.cluster import ClusterOnDisk
from tests.support.waiting import eventually

TOPICS = 60


@pytest.mark.extended
async def test_connections_and_concurrent_loads_do_not_grow_with_the_topics(tmp_path, monkeypatch):
    monkeypatch.setattr("ledger.load_admission.CONCURRENT_LOADS", 8)
    monkeypatch.setattr("ledger.load_admission.SLOW_LOAD_S", 3_600)
    opened, loading, most_loading = Counter(), set(), [0]
    open_channel, make_registry = Channels.open, TopicRegistry.__init__

    def counted_open(channels, address):
        opened[address] += 1
        return open_channel(channels, address)

    def counted_registry(registry, load, limits):
        async def counted_load(name, decision):
            loading.add(name)
            most_loading.append(len(loading))
            try:
                return await load(name, decision)
            finally:
                loading.discard(name)

        make_registry(registry, counted_load, limits)

    monkeypatch.setattr(Channels, "open", counted_open)
    monkeypatch.setattr(TopicRegistry, "__init__", counted_registry)
    async with ClusterOnDisk(tmp_path) as cluster, client_of(cluster) as client:
        await cluster.kill("broker-2")
        names = [f"topic-{number}" for number in range(TOPICS)]
        producers = await asyncio.gather(*map(client.create_producer, names))
        await asyncio.gather(*(one.send(b"first") for one in producers))
        await cluster.restart("broker-2")
        opened.clear()

        await cluster.kill("broker-1")
        await asyncio.gather(*(one.send(b"again") for one in producers))

        assert opened[cluster.address_of("broker-2")] <= 2
        assert max(most_loading) == 8


@pytest.mark.extended
@pytest.mark.parametrize("trouble", ["none", "dead", "refuses", "hangs"])
async def test_the_survivors_share_the_topics_of_an_owner_that_is_still_registered(
    tmp_path, monkeypatch, trouble
):
    owner, *survivors = names = tuple(f"broker-{number}" for number in range(1, 5))
    last, take_over = survivors[-1], Balancer.take_over

    async def troubled(balancer, topics, owner_address):
        if balancer._broker_id == last and trouble == "refuses":
            raise NotSupported("no such call")
        if balancer._broker_id == last and trouble == "hangs":
            await asyncio.Event().wait()
        return await take_over(balancer, topics, owner_address)

    monkeypatch.setattr(Balancer, "take_over", troubled)
    if trouble != "hangs":
        monkeypatch.setattr("broker.cluster.ownership.ownership.DELEGATION_TIMEOUT_S", 60)
    async with (
        ClusterOnDisk(tmp_path, brokers=names) as cluster,
        # Without the last broker, which could take a topic when a slow lookup is retried there.
        Client(
            "magnetar://" + ",".join(map(cluster.address_of, names[:-1])),
            operation_timeout_seconds=60,
        ) as client,
    ):
        for name in survivors:
            await cluster.kill(name)
        topics = [f"topic-{number}" for number in range(TOPICS // 2)]
        producers = await asyncio.gather(*map(client.create_producer, topics))
        await asyncio.gather(*(one.send(b"first") for one in producers))
        for name in survivors:
            await cluster.restart(name)

        for name in [survivors.pop(), owner] if trouble == "dead" else [owner]:
            await cluster.brokers[name].abort()
        await asyncio.gather(*(one.send(b"again") for one in producers))

        shares = [len(cluster.brokers[name].broker.registry) for name in survivors]
        if trouble == "none":
            assert min(shares) >= len(topics) // 6
        elif trouble != "dead":
            assert shares[-1] == 0
        for topic in topics:
            async with await client.create_reader(topic) as reader:
                found = [(await reader.read_next(30_000)).data for _ in range(2)]
                assert found == [b"first", b"again"]
                assert not await reader.has_message_available()


@pytest.mark.extended
async def test_the_lookup_of_a_mere_producer_spreads_topics_under_access_control(
    tmp_path, monkeypatch
):
    owner, *survivors = names = ("broker-1", "broker-2", "broker-3")
    monkeypatch.setattr("broker.cluster.ownership.ownership.DELEGATION_TIMEOUT_S", 60)
    monkeypatch.setenv("CLUSTER_KEY", guarded.SECRET)
    token = AuthenticationToken(guarded.KEY.sign({"sub": "app"}))
    async with ClusterOnDisk(tmp_path, brokers=names, access=guarded.access()) as cluster:
        for name in survivors:
            await cluster.kill(name)
        await guarded.prepare(cluster.brokers[owner])
        url = f"magnetar://{cluster.address_of(owner)},{cluster.address_of(survivors[0])}"
        async with Client(url, authentication=token, operation_timeout_seconds=60) as client:
            topics = [f"{guarded.ORDERS}-{number}" for number in range(TOPICS // 2)]
            producers = await asyncio.gather(*map(client.create_producer, topics))
            await asyncio.gather(*(one.send(b"first") for one in producers))
            for name in survivors:
                await cluster.restart(name)

            await cluster.brokers[owner].abort()
            await asyncio.gather(*(one.send(b"again") for one in producers))

            shares = [len(cluster.brokers[name].broker.registry) for name in survivors]
            assert min(shares) >= len(topics) // 6


async def test_an_ended_registration_is_read_only_once():
    async with world() as made:
        ownership = (await made.broker()).broker.parts.ownership
        reads, get = [], ownership._brokers.get
        ownership._brokers = SimpleNamespace(get=lambda name: reads.append(name) or get(name))

        for incarnation in ("first", "first", "second"):
            assert await ownership.owner_alive(Owner("dead", incarnation, 1)) is None

        assert reads == ["dead", "dead"]


async def test_only_many_loads_postpone_background_work(monkeypatch):
    monkeypatch.setattr("broker.cluster.ownership.topic_registry.MANY_LOADS", 2)
    async with world() as made:
        node = await made.broker()
        background = node.broker.parts.background
        await node.topic()
        await asyncio.wait_for(background.wait_for_loads(max_wait_s=3_600), 30)
        await asyncio.gather(*(node.topic(f"{TOPIC}-{number}") for number in range(4)))

        waiting = asyncio.create_task(background.wait_for_loads(max_wait_s=3_600))
        await asyncio.sleep(0)

        assert not waiting.done()
        node.clock.ahead_s += 10
        await waiting


@pytest.mark.parametrize("probe_timeout_s", [0.3, 2])
async def test_a_lookup_that_a_successor_delays_does_not_delay_the_next(probe_timeout_s):
    asked = asyncio.Event()

    async def hang(*_):
        asked.set()
        await asyncio.Event().wait()

    async with world() as made:
        limits = BrokerLimits(probe_timeout_s=probe_timeout_s, takeover_pause_s=3_600)
        owner, node, other = [await made.broker(name, limits=limits) for name in ("b1", "b2", "b3")]
        await eventually(lambda: len(node.broker.directory.all()) == 3)
        survivors = tuple(one for one in node.broker.directory.all() if one.broker_id != "b1")
        names = (f"{TOPIC}-{number}" for number in range(100))
        topic = next(name for name in names if preferred(name, survivors).broker_id == "b3")
        await owner.topic(topic)
        node.probe.result, node.broker.parts.ownership._delegate = ProbeResult.SILENT, hang
        look_up = partial(node.broker.lookup, SYSTEM, topic, str(owner.broker.address))
        if probe_timeout_s < 1:
            first = asyncio.create_task(look_up())
            await asked.wait()
            first.cancel()
            await asyncio.wait([first])
            asked.clear()

        assert (await look_up()).here

        assert not asked.is_set() and not other.broker.registry.all()
