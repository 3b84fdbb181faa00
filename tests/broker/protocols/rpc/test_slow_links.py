"""Clients behind a slow or long link."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

import pytest

from magnetar import Client, InitialPosition
from magnetar.links.multiplexing import RELAY_CALLS, MultiplexedStream
from magnetar.links.reply_timeout import ReplyTimeout
from magnetar.receiving import pull_log
from magnetar.sending import producer_core
from tests.broker.served import served
from tests.broker.world import TOPIC, world
from tests.support.connection_settings import change_connection_settings
from tests.support.long_link import LongLink
from tests.support.waiting import eventually

TIMEOUT_S = 6
RATE_BYTES = 32_000


@asynccontextmanager
async def client_behind(link, *, is_relayed=False, **options):
    async with world() as made, served(made, "b1") as owner, served(made, "b2") as other:
        await owner.node.topic()
        target = other if is_relayed else owner
        async with (
            link.port_to(target.node.broker.address.port) as port,
            Client(f"magnetar://127.0.0.1:{port}", **options) as client,
        ):
            change_connection_settings(client, only_listed=True)
            yield client


@pytest.mark.slow
@pytest.mark.parametrize("is_relayed", [False, True])
async def test_a_message_may_take_longer_to_cross_than_any_timeout(is_relayed, monkeypatch):
    monkeypatch.setattr(producer_core, "DEFAULT_SEND_TIMEOUT_S", TIMEOUT_S)
    link = LongLink(rate_bytes=RATE_BYTES)
    large = Random(1).randbytes(2 * TIMEOUT_S * RATE_BYTES)
    options = {"operation_timeout_seconds": TIMEOUT_S, "keep_alive_interval_seconds": 1}
    async with client_behind(link, is_relayed=is_relayed, **options) as client:
        producer = await client.create_producer(TOPIC, send_timeout_millis=TIMEOUT_S * 1000)
        consumer = await client.subscribe(TOPIC, "s")
        streams = producer._stream, consumer._stream

        await producer.send(b"small")
        await producer.send(large)
        await consumer.acknowledge(await consumer.receive())  # confirmed after the large one

        assert (await consumer.receive()).data == large
        assert (producer._stream, consumer._stream) == streams


@pytest.mark.slow
@pytest.mark.parametrize("is_relayed", [False, True])
async def test_a_pull_consumer_gets_a_message_that_takes_longer_than_its_timeout(
    is_relayed, monkeypatch
):
    monkeypatch.setattr(pull_log, "SLACK_S", TIMEOUT_S)
    link = LongLink()
    large = Random(1).randbytes(2 * TIMEOUT_S * RATE_BYTES)
    async with client_behind(link, is_relayed=is_relayed) as client:
        consumer = await client.create_puller(TOPIC, "s", lease_millis=1_000)
        await consumer.pull(wait_millis=0)
        await (await client.create_producer(TOPIC)).send(large)
        link.change(round_trip_s=0, rate_bytes=RATE_BYTES)

        [message] = await eventually(lambda: consumer.pull(wait_millis=0), timeout_s=90)

        assert message.data == large


@pytest.mark.slow
async def test_the_large_message_of_one_consumer_does_not_pause_the_timeout_of_another():
    link = LongLink()
    link.inward.rate_bytes = RATE_BYTES
    async with client_behind(link) as client:
        producer = await client.create_producer(TOPIC)
        busy = await client.subscribe(TOPIC, "busy")
        await producer.send(Random(1).randbytes(10 * RATE_BYTES))
        idle = await client.subscribe(TOPIC, "idle", initial_position=InitialPosition.Latest)

        with pytest.raises(TimeoutError):
            async with ReplyTimeout(idle._stream, timeout_s=2):
                await busy.receive()


@pytest.mark.slow
async def test_unsubscribe_waits_for_a_confirmation_behind_prefetched_messages():
    link = LongLink()
    link.inward.rate_bytes = RATE_BYTES
    async with client_behind(link, operation_timeout_seconds=TIMEOUT_S) as client:
        producer = await client.create_producer(TOPIC)
        consumer = await client.subscribe(TOPIC, "s")
        await producer.send(Random(1).randbytes(2 * TIMEOUT_S * RATE_BYTES))

        await consumer.unsubscribe()

        assert consumer._closed_by_broker


@pytest.mark.extended
async def test_relayed_streams_share_a_few_calls():
    async with client_behind(LongLink(), is_relayed=True) as client:
        producers = [await client.create_producer(TOPIC) for _ in range(RELAY_CALLS + 2)]
        await asyncio.gather(*(one.send(bytes(50_000)) for one in producers))

        assert len({one._stream._call for one in producers}) == RELAY_CALLS


async def test_a_reader_that_has_lost_its_connection_continues_in_a_paced_call():
    link = LongLink()
    async with client_behind(link) as client:
        reader = await client.create_reader(TOPIC)
        link.cut()
        link.heal()

        await eventually(lambda: isinstance(reader._stream, MultiplexedStream))


@pytest.mark.extended
async def test_a_distant_producer_sends_while_a_small_batch_is_in_flight():
    link = LongLink(round_trip_s=0.05)
    async with client_behind(link) as client:
        producer = await client.create_producer(TOPIC)
        await producer.send(b"measures the round trip")
        link.inward.delay_s = 5

        for number in (1, 2, 3):
            producer.send(b"x")
            await eventually(lambda number=number: len(producer._core._in_flight) == number)
        link.inward.delay_s = 0
