"""Paced Multiplex calls on a link with simulated time."""

import asyncio
import heapq
from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from random import Random

import pytest

from magnetar.errors import InvalidFrame
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.frames import decode_multiplex
from magnetar.wire.multiplex import Multiplexer
from magnetar.wire.options import MAX_FRAME_BYTES, PING_TIMEOUT_MS
from tests.client.sending.cores import StoppedClock

SLOW_BYTES = 32_000


class Link:
    """Two paced sides. Like a socket, the link accepts every frame at once."""

    def __init__(self, rate_bytes, round_trip_s, streams):
        self.clock = StoppedClock()
        self.sides = self.sender, self.receiver = Multiplexer(), Multiplexer()
        self.longest_queue_s = 0.0
        self.frames = 0
        self._rate_bytes = rate_bytes
        self._delay_s = round_trip_s / 2
        self._free_s = [0.0, 0.0]
        self._arrivals = []
        self._numbers = count()
        for side in self.sides:
            side.start_pacing(self.clock)
            for stream_id in range(streams):
                side.add(stream_id)
        self.outgoing = dict(self.sender.streams)
        self.incoming = dict(self.receiver.streams)

    async def write(self, way, frame):
        now_s = self.clock.now_s
        self._free_s[way] = max(self._free_s[way], now_s) + len(frame) / self._rate_bytes
        self.longest_queue_s = max(self.longest_queue_s, self._free_s[way] - now_s)
        self.frames += 1
        arrival = self._free_s[way] + self._delay_s, next(self._numbers), 1 - way, frame
        heapq.heappush(self._arrivals, arrival)

    async def run(self, seconds=None):
        """Deliver frames for some time, or else until none is left."""
        end_s = self.clock.now_s + (seconds or 10_000)
        for _ in range(100_000):
            for _ in range(3):
                await asyncio.sleep(0)
            if not self._arrivals or self._arrivals[0][0] > end_s:
                break
            self.clock.now_s, _, way, frame = heapq.heappop(self._arrivals)
            if not self.sides[way].deliver_single(frame):
                self.sides[way].deliver(*decode_multiplex(frame))
        if seconds:
            self.clock.now_s = end_s

    def received(self, stream_id):
        return list(self.incoming[stream_id]._received)


@asynccontextmanager
async def linked(rate_bytes=SLOW_BYTES, round_trip_s=0.05, streams=2):
    link = Link(rate_bytes, round_trip_s, streams)
    tasks = [
        asyncio.create_task(side.send_forever(partial(link.write, way)))
        for way, side in enumerate(link.sides)
    ]
    try:
        yield link
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@pytest.mark.parametrize(
    ("rate_bytes", "round_trip_s"), [(8_000, 0.05), (SLOW_BYTES, 0.6), (250_000, 0.2)]
)
async def test_a_large_payload_fills_the_link_but_lets_pings_pass(rate_bytes, round_trip_s):
    payload = Random(1).randbytes(60 * rate_bytes)
    async with linked(rate_bytes, round_trip_s) as link:
        link.outgoing[0].put(payload)
        await link.run()

    assert link.received(0) == [payload]
    assert link.longest_queue_s < PING_TIMEOUT_MS / 1000 / 3
    assert link.clock.now_s < 63
    assert link.outgoing[0].waited_s > 57
    assert link.incoming[0].peer_waited_s > 57
    assert link.incoming[1].peer_waited_s == 0
    assert link.outgoing[1].waited_s == link.sender.queued_bytes == 0


async def test_the_wait_of_a_closed_streams_last_payload_is_reported():
    async with linked() as link:
        link.outgoing[0].put(bytes(60 * SLOW_BYTES))
        link.outgoing[0].close()
        await link.run()

    assert link.incoming[0].peer_waited_s > 57


async def test_a_light_flow_does_not_open_the_window_for_a_later_burst():
    async with linked() as link:
        for _ in range(600):
            link.outgoing[0].put(bytes(1000))
            await link.run(1)
        link.outgoing[0].put(bytes(1 << 20))
        await link.run()

    assert link.longest_queue_s < 2


async def test_a_fast_link_carries_whole_payloads_even_after_an_idle_time():
    async with linked(rate_bytes=1e9, round_trip_s=0.001) as link:
        for _ in range(4):
            link.outgoing[0].put(bytes(500_000))
            link.frames = 0
            await link.run(60)

    assert link.frames <= 2  # the payload, and perhaps a receipt


async def test_a_small_payload_passes_the_large_one_of_another_stream():
    async with linked() as link:
        await link.outgoing[0].write(bytes(1 << 20))
        await link.run(5)
        await link.outgoing[1].write(b"receipt")
        await link.run(3)

    assert (link.received(0), link.received(1)) == ([], [b"receipt"])


async def test_a_dead_link_adds_no_waiting_time_and_stops_the_writers():
    async with linked(round_trip_s=1000) as link:
        await link.outgoing[0].write(bytes(1 << 20))
        writing = asyncio.create_task(link.outgoing[1].write(bytes(1 << 20)))
        for _ in range(5):
            link.sender.next_frame()
            await link.run(10)

        assert not writing.done()
        assert link.outgoing[0].waited_s == 0
        link.outgoing[0].cancel()
        await link.run(1)
        assert writing.done()


@pytest.mark.parametrize("seed", range(10))
async def test_streams_keep_their_order_and_end_after_their_payloads(seed):
    random = Random(seed)
    sent = {stream_id: [] for stream_id in range(8)}
    cancelled = set()
    async with linked(streams=len(sent)) as link:
        for _ in range(150):
            stream = link.outgoing[random.randrange(len(sent))]
            if stream.ended:
                continue
            payload = random.randbytes(random.choice([0, 10, 4_000, 5_000, 40_000]))
            sent[stream.stream_id].append(payload)
            stream.put(payload)
            if (chance := random.random()) < 0.02:
                stream.close()
            elif chance < 0.06:
                cancelled.add(stream.stream_id)
                random.choice([stream, link.incoming[stream.stream_id]]).cancel()
            elif chance < 0.4:
                await link.run(random.random() * 3)
        await link.run()

    for stream_id, payloads in sent.items():
        received = link.received(stream_id)
        assert received == (payloads[: len(received)] if stream_id in cancelled else payloads)
        assert link.incoming[stream_id].ended == link.outgoing[stream_id].ended
    assert link.sender.queued_bytes == 0


async def test_the_end_of_a_call_sends_what_is_held():
    async with linked() as link:
        link.outgoing[0].put(bytes(1 << 20))
        link.sender.end()
        await link.run()

    assert link.received(0) == [bytes(1 << 20)]


async def test_a_peer_that_breaks_the_rules_of_pacing_is_refused():
    def deliver_part(stream_id, part):
        side.deliver(pb.MultiplexFrame(stream_ids=[stream_id], is_unfinished=True), [part])

    side = Link(SLOW_BYTES, round_trip_s=0, streams=2).receiver
    deliver_part(0, b"x")

    with pytest.raises(InvalidFrame, match="stream 0 has an unfinished payload"):
        deliver_part(1, b"x")
    with pytest.raises(InvalidFrame, match="bytes in parts"):
        deliver_part(0, bytes(MAX_FRAME_BYTES))
    with pytest.raises(InvalidFrame, match="invalid runs"):
        side.deliver(pb.MultiplexFrame(waited_ms=1, waited_runs=[0, 2**31]), [])
    with pytest.raises(InvalidFrame, match="1 receipts for 0 requests"):
        side.deliver(pb.MultiplexFrame(receipts=1), [])
