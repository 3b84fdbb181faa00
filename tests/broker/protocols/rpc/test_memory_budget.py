"""The SDK's streams stay within the broker's memory budget, and lose or repeat nothing."""

import asyncio
from functools import partial

import pytest

from broker.protocols.rpc.unsent_deliveries import UnsentDeliveries
from broker.protocols.rpc.waiting_frames import WaitingFrames
from broker.settings import MIB, BrokerLimits, BrokerSettings
from broker.topic.memory.budget import BrokerMemory
from broker.topic.memory.share import Account
from magnetar import Client, ProducerAccessMode
from magnetar.links.owner_lookup import Owner
from magnetar.wire.multiplex import MIN_WINDOW_BYTES, WINDOW_BYTES, Substream
from tenants.policies import TopicPolicies
from tests.broker.served import served
from tests.broker.world import TOPIC, settle, world
from tests.support.waiting import eventually

SMALL = BrokerLimits(memory_budget_bytes=4 * MIB)
PAYLOADS = [bytes([number]) * 200_000 for number in range(10)]


@pytest.fixture
def dropping(monkeypatch):
    """The streams that have dropped a frame."""
    streams = set()
    keep = WaitingFrames.keep

    def watched(waiting, size_bytes):
        if not (is_kept := keep(waiting, size_bytes)):
            streams.add(waiting)
        return is_kept

    monkeypatch.setattr(WaitingFrames, "keep", watched)
    return streams


@pytest.fixture
def full_windows(monkeypatch):
    """Streams begin with a full window, like those of released clients."""
    monkeypatch.setattr(Substream, "reduce_window", lambda _stream: None)


async def test_a_window_begins_small_and_grows_while_there_is_room():
    async with world() as made, served(made) as broker, Client(broker.url) as client:
        producer = await client.create_producer(TOPIC)
        stream = producer._stream.substream
        assert 0 < stream._send_window <= MIN_WINDOW_BYTES

        for _ in range(6):
            await producer.send(bytes(MIB))
        assert stream._send_window == WINDOW_BYTES

        with broker.node.broker.memory.waiting.holding("public", 512 * MIB):
            for _ in range(6):
                await producer.send(bytes(MIB))
        assert stream._send_window == MIN_WINDOW_BYTES


@pytest.mark.extended
@pytest.mark.parametrize("is_multiplexed", [True, False])
async def test_slow_bookies_make_the_producers_of_many_topics_wait(
    dropping, full_windows, monkeypatch, is_multiplexed
):
    if not is_multiplexed:
        monkeypatch.setattr(Owner, "may_multiplex", False)
    policies = TopicPolicies(deduplication=not is_multiplexed)
    async with (
        world() as made,
        served(made, policies=policies, limits=SMALL) as broker,
        Client(broker.url) as client,
    ):
        topics = [f"topic-{number}" for number in range(12)]
        consumers = [await client.subscribe(topic, "s") for topic in topics]
        producers = [await client.create_producer(topic) for topic in topics]
        used = broker.node.broker.memory.used_bytes
        for bookie in made.ground.bookies.bookies.values():
            bookie.held = True

        tickets = [producer.send(payload) for payload in PAYLOADS for producer in producers]
        await eventually(lambda: len(dropping) >= 6)

        assert used()["writes"] < 2 * MIB
        assert used()["grpc_batches"] < (2 if is_multiplexed else 5) * MIB
        for bookie in made.ground.bookies.bookies.values():
            bookie.release()
        await asyncio.gather(*tickets)
        for producer, consumer in zip(producers, consumers, strict=True):
            await producer.send(b"last")
            received = [(await consumer.receive(30_000)).data for _ in range(11)]
            assert received == [*PAYLOADS, b"last"]
        await eventually(
            lambda: not used()["writes"] + used()["grpc_batches"] + used()["deliveries"]
        )


async def test_a_full_budget_stops_neither_acknowledgements_nor_exclusive_access(
    dropping, full_windows
):
    async with world() as made, served(made, limits=SMALL) as broker, Client(broker.url) as client:
        consumer = await client.subscribe(TOPIC, "s")
        producer = await client.create_producer(TOPIC, access_mode=ProducerAccessMode.Exclusive)
        rival = asyncio.ensure_future(
            client.create_producer(TOPIC, access_mode=ProducerAccessMode.WaitForExclusive)
        )
        await producer.send(b"first")
        publishing = (await broker.node.topic()).publishing
        await eventually(lambda: publishing.opening)

        with broker.node.broker.memory.writes.holding("public", 4 * MIB):
            tickets = [producer.send(payload) for payload in PAYLOADS]
            await eventually(lambda: dropping)
            await consumer.acknowledge(await consumer.receive(30_000))
            assert not any(ticket.done() for ticket in tickets)

        await asyncio.gather(*tickets)
        assert not rival.done()
        await producer.close()
        await rival


async def test_the_consumers_of_a_stalled_call_wait_in_turn_and_stop_no_other_call():
    share = BrokerMemory(BrokerSettings("b1", limits=SMALL)).deliveries
    stalled, *others = [Account(share, "public") for _ in range(4)]
    call = UnsentDeliveries()
    resumed = []
    call.update(stalled, MIB)

    assert all(call.pauses(account, partial(resumed.append, account)) for account in others)
    assert not UnsentDeliveries().pauses(Account(share, "public"), pytest.fail)

    call.remove(others.pop(1))
    call.update(stalled, 0)
    await settle()
    assert resumed == others
