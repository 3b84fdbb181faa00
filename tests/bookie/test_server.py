"""The wire over real TCP: handshake, pipelining, hostile and slow peers."""

import asyncio
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bookie.server import BookieServer, ServerLimits
from ledger.add_frames import encode_add_records_reply
from ledger.handshake import NONCE_BYTES, ClientHandshake
from ledger.wire import (
    Kind,
    ReadLacReply,
    ReadLacRequest,
    ReadReply,
    ReadRequest,
    Status,
    encode_read,
    encode_read_lac,
    peek,
)
from magnetar.errors import Unauthorized
from magnetar.ids import EntryId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Buffer
from serverlib.runtime.tcp import TcpNetwork
from tests.bookie.harness import LEDGER, harness, request
from tests.bookie.served import BOOKIE, KEY, KEYS, Client, connect, encode_adds, serving
from tests.support.waiting import eventually


async def test_adds_and_reads_over_the_wire() -> None:
    async with serving() as (_, server):
        client = await connect(server)
        for number in range(100):
            client.sender.send(*encode_adds(number, request(number, lac=number - 1)))
        await client.until("100")
        assert [*client.replies.values()] == [[Status.OK]] * 100
        client.sender.send(encode_read(200, ReadRequest(LEDGER, EntryId(10), 5, 1 << 20)))
        client.sender.send(encode_read_lac(201, ReadLacRequest(LEDGER, fence=True)))
        await client.until("102")
        read, lac = client.replies[200], client.replies[201]
        assert isinstance(read, ReadReply)
        assert [e.body for e in read.entries] == [request(n).body for n in range(10, 15)]
        assert lac == ReadLacReply(Status.OK, EntryId(98), EntryId(99))
        client.sender.send(*encode_adds(300, request(100)))
        await client.until("103")
        assert client.replies[300] == [Status.FENCED]


async def test_a_wrong_key_is_refused_and_stores_nothing() -> None:
    async with serving() as (it, server):
        client = await connect(server, b"w" * 32, shake=False)
        await client.until("closed")
        assert isinstance(client.error, Unauthorized)
        assert server.links_refused == 1
        assert it.storage.counters.adds == 0


async def test_requests_before_the_handshake_are_refused() -> None:
    async with serving() as (it, server):
        client = await connect(server)
        stranger = Client(ClientHandshake(KEY, BOOKIE, b"n" * NONCE_BYTES))
        stranger.link = await TcpNetwork().connect(
            server.address, stranger.on_frame, stranger.on_closed, 5
        )
        stranger.link.send(*encode_adds(1, request(0)))
        await stranger.until("closed")
        assert it.storage.counters.adds == 0
        client.sender.send(*encode_adds(1, request(0)))
        await client.until("1")


async def test_a_bad_frame_ends_its_own_link_only() -> None:
    async with serving() as (_, server):
        good, bad = await connect(server), await connect(server)
        bad.sender.send(bytes([Kind.ADD_RECORDS]) + bytes(10))
        await bad.until("closed")
        assert peek(memoryview(bad.frames[-1]))[0] == Kind.ERROR
        good.sender.send(*encode_adds(1, request(0)))
        await good.until("1")
        assert server.link_count == 1


async def test_replies_are_no_requests() -> None:
    async with serving() as (_, server):
        client = await connect(server)
        client.sender.send(encode_add_records_reply(1, bytes([Status.OK])))
        await client.until("closed")
        assert server.bad_frames == 1


async def test_a_silent_link_is_dropped() -> None:
    async with serving(ServerLimits(handshake_timeout_s=0.01)) as (_, server):
        client = Client(ClientHandshake(KEY, BOOKIE, b"n" * NONCE_BYTES))
        client.link = await TcpNetwork().connect(
            server.address, client.on_frame, client.on_closed, 5
        )
        await client.until("closed")
        assert server.link_count == 0


async def test_too_many_links_are_refused() -> None:
    async with serving(ServerLimits(max_links=1)) as (_, server):
        first = await connect(server)
        second = await connect(server, shake=False)
        await second.until("closed")
        first.sender.send(*encode_adds(1, request(0)))
        await first.until("1")


async def test_a_client_that_does_not_read_holds_back_only_itself() -> None:
    body = bytes(1 << 20)
    async with serving(ServerLimits(max_unsent_bytes=1 << 20)) as (it, server):
        for number in range(4):
            assert await it.add(request(number, body)) is Status.OK
        slow = await connect(server)
        transport = slow.sender._transport  # type: ignore[attr-defined]
        transport.pause_reading()
        for number in range(8):  # more than the sockets' own buffers hold
            slow.sender.send(encode_read(number, ReadRequest(LEDGER, EntryId(0), 4, 8 << 20)))
        quick = await connect(server)
        quick.sender.send(encode_read(1, ReadRequest(LEDGER, EntryId(0), 1, 100)))
        await quick.until("1")
        unsent = [link._link.pending_bytes for link in server._links]
        assert max(unsent) <= 8 << 20
        transport.resume_reading()
        await slow.until("8")


async def test_concurrent_reads_of_a_large_entry_stay_below_the_limit_that_closes_a_link(
    monkeypatch,
) -> None:
    limits = ServerLimits(max_unsent_bytes=1 << 20, max_unsent_replies_bytes=8 << 20)
    async with serving(limits) as (it, server):
        assert await it.add(request(0, bytes(4 << 20))) is Status.OK
        read, together, done = it.storage.read, asyncio.Barrier(8), asyncio.Event()

        async def read_together(wanted: ReadRequest, _memory) -> ReadReply:
            await together.wait()
            reply = await read(wanted)
            await together.wait()
            done.set()
            return reply

        monkeypatch.setattr(it.storage, "read", read_together)
        client = await connect(server)
        transport = client.sender._transport  # type: ignore[attr-defined]
        transport.pause_reading()
        for number in range(8):
            client.sender.send(encode_read(number, ReadRequest(LEDGER, EntryId(0), 1, 100)))
        await done.wait()
        assert await it.add(request(1, b"x")) is Status.OK

        assert (
            max(link._link.pending_bytes for link in server._links)
            <= limits.max_unsent_replies_bytes
        )
        transport.resume_reading()
        await client.until("8")


async def test_more_reads_than_allowed_are_overloaded() -> None:
    async with serving(ServerLimits(max_reads_in_flight=2)) as (it, server):
        it.disk.gate.clear()
        client = await connect(server)
        for number in range(4):
            client.sender.send(encode_read_lac(number, ReadLacRequest(LEDGER, fence=True)))
        await client.until("2")
        assert {r.status for r in client.replies.values() if isinstance(r, ReadLacReply)} == {
            Status.OVERLOADED
        }
        it.disk.gate.set()
        await client.until("4")


async def test_a_link_that_goes_away_leaves_its_adds_stored() -> None:
    async with serving() as (it, server):
        it.disk.gate.clear()
        client = await connect(server)
        client.sender.send(*encode_adds(1, request(0)))
        await eventually(lambda: it.storage.pending_bytes != 0, timeout_s=5, pause_s=0)
        client.sender.close()
        await client.until("closed")
        it.disk.gate.set()
        assert (await it.read(0)).status is Status.OK


class DeadLink:
    """A link to nowhere, to feed frames by hand."""

    peer = "nowhere"
    pending_bytes = 0

    def __init__(self) -> None:
        self.sent: list[bytes] = []
        self.closed = False

    def send(self, *parts: bytes | bytearray | memoryview) -> None:
        self.sent.append(b"".join(parts))

    def send_now(self, *parts: Buffer) -> None:
        self.send(*parts)

    async def drain(self) -> None:
        return

    def close(self) -> None:
        self.closed = True


@pytest.mark.extended
@settings(max_examples=60, deadline=None)
@given(frames=st.lists(st.binary(max_size=200), min_size=1, max_size=5), proven=st.booleans())
def test_no_bytes_harm_the_server(frames: list[bytes], proven: bool) -> None:
    async def run() -> None:
        async with harness() as it:
            server = BookieServer(
                it.storage, TcpNetwork(), KEYS, BOOKIE, SystemClock(), random.Random(3)
            )
            link = DeadLink()
            on_frame, on_closed = server._accept(link)
            if proven:
                client = ClientHandshake(KEY, BOOKIE, b"n" * NONCE_BYTES)
                on_frame(memoryview(client.hello()))
                step = client.receive(memoryview(link.sent[-1]))
                assert step.reply is not None
                on_frame(memoryview(step.reply))
            for frame in frames:
                on_frame(memoryview(frame))
            for _ in range(5):
                await asyncio.sleep(0)
            on_closed()
            assert server.link_count == 0
            assert it.storage.serving

    asyncio.run(run())


@pytest.mark.parametrize("kind", [Kind.ADD_RECORDS, Kind.READ, Kind.READ_LAC])
async def test_truncated_requests_are_bad_requests(kind: Kind) -> None:
    async with serving() as (it, server):
        link = DeadLink()
        on_frame, _ = server._accept(link)
        client = ClientHandshake(KEY, BOOKIE, b"n" * NONCE_BYTES)
        on_frame(memoryview(client.hello()))
        step = client.receive(memoryview(link.sent[-1]))
        assert step.reply is not None
        on_frame(memoryview(step.reply))
        on_frame(memoryview(bytes([kind]) + bytes(11)))
        assert link.closed
        assert it.storage.serving


async def test_each_add_of_a_batch_gets_its_own_status() -> None:
    async with serving() as (_, server):
        client = await connect(server)
        adds = [request(number, lac=number - 1) for number in range(3)]
        adds[1].digest ^= 1

        client.sender.send(*encode_adds(7, *adds))

        await client.until("1")
        assert client.replies == {7: [Status.OK, Status.BAD_REQUEST, Status.OK]}


async def test_a_client_without_record_adds_is_refused_with_the_remedy(monkeypatch) -> None:
    async with serving() as (_, server):
        monkeypatch.setattr("ledger.handshake.FEATURES", 15)

        client = await connect(server, shake=False)

        await client.until("closed")
        assert "or tool is older than release 0.7; upgrade all servers" in str(client.error)
        assert server.links_refused == 1
