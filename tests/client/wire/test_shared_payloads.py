"""Equal payloads of many streams travel as one."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from hypothesis import given
from hypothesis import strategies as st

from magnetar.errors import InvalidFrame
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.frames import decode_multiplex
from magnetar.wire.link_window import MIN_PART_BYTES
from magnetar.wire.multiplex import MAX_STREAMS, Multiplexer
from magnetar.wire.shared_payloads import MAX_SHARED_BYTES, SharedPayloads, unshared


@asynccontextmanager
async def joined(count: int):
    """Yield the sending and the receiving ends of streams, and the frames that have crossed."""
    near, far, frames = Multiplexer(), Multiplexer(), []

    async def write(frame: bytes) -> None:
        frames.append(frame)
        far.deliver(*decode_multiplex(frame))

    sending = asyncio.create_task(near.send_forever(write))
    try:
        ids = range(1, count + 1)
        yield [*map(near.add, ids)], [*map(far.add, ids)], frames
    finally:
        sending.cancel()


@given(st.dictionaries(st.integers(0, 40), st.sampled_from([b"", b"a", b"b"])))
async def test_each_stream_gets_its_own_payload(payloads):
    sent = []
    shared = SharedPayloads(sent.extend)
    for stream_id, payload in payloads.items():
        shared.add(stream_id, payload)
    shared.flush()

    assert sorted(unshared(sent, MAX_STREAMS)) == sorted(payloads.items())


async def test_the_heartbeats_of_a_thousand_streams_take_the_bytes_of_one():
    async with joined(1_000) as (senders, receivers, frames):
        for sender in senders:
            await sender.write_shared(b"heartbeat", is_shared=True)

        assert {await anext(receiver) for receiver in receivers} == {b"heartbeat"}
        assert sum(map(len, frames)) < 30


async def test_shared_payloads_keep_their_place_among_the_others_of_their_stream():
    payloads = [(b"1", False), (b"", True), (b"", True), (b"2", False), (b"3", True)]
    async with joined(1) as ([sender], [receiver], _):
        for payload, is_shared in payloads:
            await sender.write_shared(payload, is_shared=is_shared)
        sender.close()

        assert [await anext(receiver) for _ in payloads] == [one for one, _ in payloads]


async def test_parts_that_are_written_together_arrive_one_by_one():
    async with joined(3) as (senders, receivers, frames):
        for sender in senders:
            await sender.write_shared(bytes(MIN_PART_BYTES), is_shared=False)
        await anext(receivers[-1])

        assert len(frames) == 3


@pytest.mark.parametrize(
    "shared",
    [
        pb.SharedPayload(runs=[1]),
        pb.SharedPayload(runs=[0, 2**32 - 1]),
        pb.SharedPayload(payload=bytes(MAX_SHARED_BYTES + 1), runs=[0, 1]),
    ],
)
def test_malformed_shared_payloads_are_refused(shared):
    with pytest.raises(InvalidFrame, match=r"invalid runs|a shared payload has"):
        next(unshared([shared], MAX_STREAMS))
