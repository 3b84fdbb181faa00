"""The frames and the flow control of a Multiplex call, without gRPC."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from magnetar.errors import InvalidFrame
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.frames import decode_multiplex, decode_single, encode_multiplex, encode_single
from magnetar.wire.multiplex import (
    CLIENT_FRAME_BYTES,
    FRAME_BYTES,
    MAX_STREAMS,
    WINDOW_BYTES,
    Multiplexer,
)
from tests.support.waiting import eventually


@given(st.lists(st.binary(max_size=300), max_size=20))
def test_the_codec_agrees_with_protobuf(payloads):
    fields = {"stream_ids": range(len(payloads)), "close": [7]}
    generated = pb.MultiplexFrame(data=b"".join(payloads), lengths=map(len, payloads), **fields)
    data_last = (
        pb.MultiplexFrame(lengths=map(len, payloads), **fields).SerializeToString()
        + pb.MultiplexFrame(data=b"".join(payloads)).SerializeToString()
    )

    encoded = encode_multiplex(pb.MultiplexFrame(**fields), payloads)

    assert pb.MultiplexFrame.FromString(encoded) == generated
    for frame in (encoded, generated.SerializeToString(), data_last):
        assert decode_multiplex(frame)[1] == payloads


@pytest.mark.parametrize(
    "frame",
    [
        b"\xff",
        b"\x0a\x05abc",
        pb.MultiplexFrame(data=b"abc", stream_ids=[1], lengths=[4]).SerializeToString(),
        pb.MultiplexFrame(data=b"abc", stream_ids=[1], lengths=[1, 2]).SerializeToString(),
        pb.MultiplexFrame(stream_ids=[1], lengths=[1]).SerializeToString(),
    ],
)
def test_malformed_frames_are_refused(frame):
    with pytest.raises(InvalidFrame):
        decode_multiplex(frame)


@given(st.integers(0, 2**32 - 1), st.sampled_from([0, 1, 127, 128, 20_000]), st.binary(max_size=3))
def test_a_frame_with_a_single_payload_agrees_with_protobuf(stream_id, size, suffix):
    payload = Random(size).randbytes(size)
    expected = pb.MultiplexFrame(data=payload, stream_ids=[stream_id], lengths=[size])

    encoded = encode_single(stream_id, payload)

    assert pb.MultiplexFrame.FromString(encoded) == expected
    assert decode_multiplex(encoded)[1] == [payload]
    assert decode_single(encoded + suffix) == (None if suffix else (stream_id, payload))
    assert decode_single(expected.SerializeToString()) is None
    assert decode_single(b"\x10\x01\x18\x02\x0a\x00\x38\x01") is None


async def settle():
    for _ in range(200):
        await asyncio.sleep(0)


@asynccontextmanager
async def connected(streams):
    """Yield two connected sides and the frames that the first has sent."""
    one, other, sent = Multiplexer(), Multiplexer(), []
    for stream_id in range(streams):
        one.add(stream_id), other.add(stream_id)

    async def forth(frame):
        sent.append(frame)
        await asyncio.sleep(0)
        if not other.deliver_single(frame):
            other.deliver(*decode_multiplex(frame))

    async def back(frame):
        one.deliver(*decode_multiplex(frame))

    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        tasks = [group.create_task(one.send_forever(forth))]
        tasks.append(group.create_task(other.send_forever(back)))
        yield one, other, sent
        for task in tasks:
            task.cancel()


async def write_all(stream, payloads):
    for payload in payloads:
        await stream.write(payload)
    stream.close()


@pytest.mark.parametrize(("streams", "frames"), [(48, 1), (49, 2), (100, 2), (256, 2), (257, 3)])
async def test_the_writes_of_many_streams_share_frames(streams, frames):
    async with connected(streams) as (one, other, sent):
        for stream_id, stream in one.streams.items():
            await stream.write(b"%d" % stream_id)

        assert [await anext(stream) for stream in other.streams.values()] == [
            b"%d" % stream_id for stream_id in range(streams)
        ]
        assert len(sent) == frames


@pytest.mark.parametrize("kind", [InvalidFrame, BaseException])
async def test_a_handler_keeps_the_order_and_the_window_and_its_error_goes_to_the_reader(kind):
    seen = []
    payloads = [b"%d" % number + bytes(100_000) for number in range(3 * WINDOW_BYTES // 100_000)]

    def handler(payload):
        if payload == b"bad":
            raise kind("bad")
        if payload.startswith(b"7"):
            return False
        seen.append(payload)
        return True

    async def read(stream):
        stream.set_handler(handler)
        async for payload in stream:
            await settle()
            if not handler(payload):
                seen.append(payload)

    async with connected(2) as (one, other, _):
        reading = asyncio.create_task(read(other.streams[0]))
        await settle()
        for payload in payloads:
            await one.streams[0].write(payload)
        await eventually(lambda: len(seen) == len(payloads))
        await settle()
        for stream_id, payload in [(0, b"bad"), (0, b"later"), (1, b"other")]:
            await one.streams[stream_id].write(payload)

        with pytest.raises(kind, match="bad"):
            await reading
        assert seen == payloads
        assert await anext(other.streams[1]) == b"other"


async def test_a_handler_runs_without_waking_the_reader():
    async with connected(1) as (one, other, _):
        seen, stream = [], other.streams[0]
        stream.set_handler(lambda payload: seen.append(payload) or True)
        reading = asyncio.create_task(anext(stream, None))
        await settle()

        await write_all(one.streams[0], [b"a", b"b"])

        assert await reading is None
        assert seen == [b"a", b"b"]


@pytest.mark.extended
@pytest.mark.parametrize("size", [0, 100_000])
async def test_a_stream_that_is_not_read_stops_at_its_window_and_holds_up_no_other(size):
    async with connected(2) as (one, other, _):
        paused, payloads = other.streams[0], [bytes(size)] * (3 * WINDOW_BYTES // (size + 64))
        writing = asyncio.create_task(write_all(one.streams[0], payloads))
        await eventually(lambda: paused._receive_window <= 0)

        await one.streams[1].write(b"passes")

        assert await anext(other.streams[1]) == b"passes"
        assert len(paused._received) == -(-WINDOW_BYTES // (size + 64))
        assert [payload async for payload in paused] == payloads
        await writing


@pytest.mark.parametrize("seed", range(3))
async def test_each_stream_gets_all_its_payloads_in_order_before_its_end(seed):
    random = Random(seed)
    sizes = (0, 1, 1_000, 300_000, FRAME_BYTES + 1, WINDOW_BYTES + 1)
    written = [
        [bytes([number]) * size for number, size in enumerate(random.choices(sizes, k=8))]
        for _ in range(5)
    ]

    async def read_all(stream):
        found = []
        async for payload in stream:
            found.append(payload)
            for _ in range(random.randrange(20)):
                await asyncio.sleep(0)
        return found

    async with connected(len(written)) as (one, other, sent):
        reading = asyncio.gather(*map(read_all, other.streams.values()))
        await asyncio.gather(*map(write_all, one.streams.values(), written, strict=False))

        assert await reading == written
        for _, payloads in map(decode_multiplex, sent):
            assert len(payloads) <= 1 or sum(map(len, payloads)) <= FRAME_BYTES


async def test_writers_wait_while_nothing_is_sent_and_return_when_the_call_ends():
    side = Multiplexer()
    writers = [
        asyncio.create_task(write_all(side.add(stream_id), [bytes(FRAME_BYTES)] * 3))
        for stream_id in range(4)
    ]
    await settle()
    assert sum(len(queued.payloads) for queued in side._queue) == 1

    side.end()

    await asyncio.wait_for(asyncio.gather(*writers), 60)


async def test_a_peer_cannot_exceed_the_window_or_the_number_of_streams():
    side = Multiplexer()
    for stream_id in range(MAX_STREAMS):
        side.add(stream_id)

    with pytest.raises(InvalidFrame, match="too many streams"):
        side.add(MAX_STREAMS)
    with pytest.raises(InvalidFrame, match="exceeded its window"):
        side.deliver(pb.MultiplexFrame(stream_ids=[0, 0]), [bytes(WINDOW_BYTES), b""])


async def test_busy_streams_take_turns_and_a_small_payload_passes_them():
    async with connected(33) as (one, other, sent):
        *busy, quiet = one.streams.values()
        receivers = [*other.streams.values()]
        writing = asyncio.gather(*(write_all(stream, [bytes(200_000)] * 3) for stream in busy))
        await eventually(lambda: len(sent) >= 2)
        before = len(sent)

        await quiet.write(b"receipt")

        assert await anext(receivers[-1]) == b"receipt"
        assert len(sent) - before <= 3
        await writing
        await one.flushed()
        order = [stream_id for frame in sent for stream_id in decode_multiplex(frame)[0].stream_ids]
        assert order.index(31) < len(busy) + 8, "each stream has a turn before any has many"


async def test_queued_payloads_are_still_sent_after_all_streams_have_ended():
    async with connected(1) as (one, other, _):
        receiver = other.streams[0]
        await one.streams[0].write(b"last receipt")

        one.end()

        await one.flushed()
        assert [*receiver._received] == [b"last receipt"]


@pytest.mark.parametrize("streams, frames", [(1, 6), (2, 3), (12, 2)])
async def test_a_clients_frames_grow_with_its_streams(streams, frames):
    side, written = Multiplexer(CLIENT_FRAME_BYTES), []
    stream, *_ = [side.add(stream_id) for stream_id in range(streams)]
    for _ in range(12):
        stream.put(bytes(120 << 10))

    async def write(frame):
        written.append(frame)

    sending = asyncio.create_task(side.send_forever(write))
    await side.flushed()
    sending.cancel()

    assert len(written) == frames
