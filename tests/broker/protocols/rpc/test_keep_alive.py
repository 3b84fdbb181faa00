"""The keep-alive frames that a broker sends on idle streams."""

import asyncio
import time
from typing import Any

import grpc

from magnetar import Client, ProducerAccessMode
from magnetar.entry import Formats
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.options import CLIENT_OPTIONS
from tests.broker.served import RawStream, served
from tests.broker.world import TOPIC, world
from tests.support.waiting import eventually

INTERVAL_MS = 50


async def test_streams_are_never_idle() -> None:
    async with (
        world() as made,
        served(made) as broker,
        grpc.aio.insecure_channel(broker.address, options=CLIENT_OPTIONS) as channel,
    ):
        producing, consuming = (RawStream(channel, name) for name in ("Produce", "Consume"))
        await producing.write(
            pb.ProduceRequest(
                open=pb.OpenProducer(topic=TOPIC, keep_alive_ms=INTERVAL_MS)
            ).SerializeToString()
        )
        await consuming.write(
            pb.ConsumeRequest(
                open=pb.OpenConsumer(
                    topic=TOPIC,
                    subscription="s",
                    keep_alive_ms=INTERVAL_MS,
                    entry_formats=Formats.ALL,
                )
            ).SerializeToString()
        )
        opened = pb.ProduceReply.FromString(await producing.read()).opened
        assert opened.keep_alive_ms == INTERVAL_MS
        assert pb.ConsumeReply.FromString(await consuming.read()).opened.keep_alive_ms == (
            INTERVAL_MS
        )
        for stream in (producing, consuming):
            assert [await stream.read() for _ in range(3)] == [b""] * 3


async def test_a_watch_of_topics_is_never_idle_and_is_notified_of_changes_all_the_same() -> None:
    async with (
        world() as made,
        served(made) as broker,
        Client(broker.url) as client,
        grpc.aio.insecure_channel(broker.address, options=CLIENT_OPTIONS) as channel,
    ):
        begin: Any = channel.unary_stream("/magnetar.v1.Broker/WatchTopics")
        call = begin(
            pb.WatchTopicsRequest(
                namespace="public/default", pattern=".*", keep_alive_ms=INTERVAL_MS
            ).SerializeToString()
        )
        first = pb.WatchTopicsReply.FromString(await call.read())
        assert (first.keep_alive_ms, first.unchanged) == (INTERVAL_MS, False)
        assert pb.WatchTopicsReply.FromString(await call.read()).unchanged

        await client.create_producer("new")

        while (reply := pb.WatchTopicsReply.FromString(await call.read())).unchanged:
            pass
        assert [topic.name for topic in reply.topics] == ["persistent://public/default/new"]
        call.cancel()


async def test_a_producer_that_waits_for_its_turn_is_notified_again_and_again() -> None:
    async with (
        world() as made,
        served(made) as broker,
        Client(broker.url) as client,
        grpc.aio.insecure_channel(broker.address, options=CLIENT_OPTIONS) as channel,
    ):
        first = await client.create_producer(TOPIC, access_mode=ProducerAccessMode.Exclusive)
        stream = RawStream(channel, "Produce")
        await stream.write(
            pb.ProduceRequest(
                open=pb.OpenProducer(
                    topic=TOPIC,
                    access_mode=pb.PRODUCER_WAIT_FOR_EXCLUSIVE,
                    keep_alive_ms=INTERVAL_MS,
                )
            ).SerializeToString()
        )
        for _ in range(3):
            assert pb.ProduceReply.FromString(await stream.read()).waiting
            await stream.write(b"")

        await first.close()

        while (reply := pb.ProduceReply.FromString(await stream.read())).waiting:
            pass
        assert reply.HasField("opened")


async def test_a_program_that_blocks_its_loop_for_long_does_not_blame_the_broker() -> None:
    async with world() as made, served(made) as broker:
        seconds = INTERVAL_MS / 1000
        async with Client(broker.url, keep_alive_interval_seconds=seconds) as client:
            producer: Any = await client.create_producer(TOPIC)
            stream = producer._stream
            call = stream._call.stream
            await eventually(lambda: call.frames_read > 4)

            time.sleep(10 * seconds)
            heard = call.frames_read
            await eventually(lambda: call.frames_read > heard + 2)

            assert producer._stream is stream
            await asyncio.wait_for(producer.send(b"x"), 5)
