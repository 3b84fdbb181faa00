"""The framed client against a scripted bookie on a network in memory."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from functools import partial

import pytest

from ledger import handshake
from ledger.framed_client import BookieClientLimits, FramedBookieClient
from ledger.handshake import NONCE_BYTES, HandshakeState, ServerHandshake
from ledger.wire import (
    AddRequest,
    Kind,
    ReadLacReply,
    ReadLacRequest,
    ReadReply,
    ReadRequest,
    Status,
    StoredEntry,
    decode_add_batch,
    decode_message,
    encode_add_reply,
    encode_read_lac_reply,
    encode_read_reply,
    peek,
)
from magnetar.errors import ConnectionFailed
from magnetar.ids import BookieId, EntryId, LedgerId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address, Buffer
from metadata.cluster import ClusterKeys
from tests.ledger.memory_bookies import MemoryBookie
from tests.support.waiting import eventually

KEY, K1, LEDGER = b"k" * 32, BookieId("k1"), LedgerId(3)
HERE = Address("127.0.0.1", 7)
FAST = BookieClientLimits(
    add_timeout_s=0.03,
    read_timeout_s=0.03,
    connect_timeout_s=0.1,
    timeout_check_interval_s=0.005,
    backoff_min_s=0.001,
    backoff_max_s=0.002,
)


class ScriptedBookie:
    """Both ends of the network: accepts links, shakes hands, answers as told."""

    def __init__(self, key: bytes = KEY) -> None:
        self.key = key
        self.storage = MemoryBookie()
        self.refuse = self.mute = self.coalesce = False
        self.links: list[Link] = []
        self.kinds: list[int] = []
        self.held: list[tuple[int, Status]] = []

    async def connect(
        self,
        address: Address,
        on_frame: Callable[[memoryview], None],
        on_closed: Callable[[], None],
        timeout_s: float,
    ) -> Link:
        if self.refuse:
            raise ConnectionFailed("refused")
        link = Link(self, on_frame, on_closed)
        self.links.append(link)
        return link

    async def listen(self, address: Address, accept: object) -> object:
        raise NotImplementedError

    def serve(self, frame: bytes, link: Link) -> None:
        kind, first_id = peek(memoryview(frame))
        if link.handshake.state is not HandshakeState.READY:
            step = link.handshake.receive(memoryview(frame))
            if step.reply is not None:
                link.deliver(step.reply)
            if step.failed is not None:
                link.lose()
            return
        if self.mute:
            return
        self.kinds.append(kind)
        if kind == Kind.ADD_BATCH:
            assert link.handshake.features & handshake.ADD_BATCHES
            for request_id, add in enumerate(decode_add_batch(memoryview(frame)), first_id):
                self._respond(request_id, add, link)
        else:
            self._respond(*decode_message(memoryview(frame)), link)

    def _respond(self, request_id: int, message: object, link: Link) -> None:
        if isinstance(message, AddRequest):
            status = self.storage.add(message)
            if self.coalesce:
                self.held.append((request_id, status))
            else:
                link.deliver(encode_add_reply(request_id, status))
        elif isinstance(message, ReadRequest):
            reply = self.storage.read(message)
            link.deliver(b"".join(bytes(p) for p in encode_read_reply(request_id, reply)))
        else:
            assert isinstance(message, ReadLacRequest)
            link.deliver(encode_read_lac_reply(request_id, self.storage.read_lac(message)))


class Link:
    """The client's side of a link."""

    peer = "scripted"
    pending_bytes = 0

    def __init__(
        self,
        bookie: ScriptedBookie,
        on_frame: Callable[[memoryview], None],
        on_closed: Callable[[], None],
    ) -> None:
        self._bookie, self._on_frame, self._on_closed = bookie, on_frame, on_closed
        self.handshake = ServerHandshake([bookie.key], K1, b"s" * NONCE_BYTES)
        self.closed = self.forgotten = False

    def send(self, *parts: Buffer) -> None:
        frame = b"".join(bytes(part) for part in parts)
        if not (self.closed or self.forgotten):
            asyncio.get_running_loop().call_soon(self._bookie.serve, frame, self)

    def send_now(self, frame: bytes) -> None:
        self.send(frame)

    async def drain(self) -> None: ...

    def deliver(self, frame: bytes) -> None:
        asyncio.get_running_loop().call_soon(self._arrive, frame)

    def _arrive(self, frame: bytes) -> None:
        if not self.closed:
            self._on_frame(memoryview(frame))

    def lose(self) -> None:
        asyncio.get_running_loop().call_soon(self._end)

    def _end(self) -> None:
        if not self.closed:
            self.closed = True
            self._on_closed()

    def close(self) -> None:
        self.closed = True


def client(bookie: ScriptedBookie, limits: BookieClientLimits | None = None) -> FramedBookieClient:
    return FramedBookieClient(
        bookie,
        lambda name: HERE if name == K1 else None,  # type: ignore[arg-type]
        ClusterKeys(KEY),
        SystemClock(),
        random.Random(1),
        limits,
    )


def add(entry: int, body: bytes = b"x") -> AddRequest:
    return AddRequest.make(LEDGER, EntryId(entry), EntryId(entry - 1), body)


async def test_adds_and_reads_pass_over_one_link() -> None:
    bookie = ScriptedBookie()
    calls = client(bookie)
    statuses = await asyncio.gather(*(calls.add(K1, add(n)) for n in range(5)))
    assert statuses == [Status.OK] * 5 and len(bookie.links) == 1
    reply = await calls.read(K1, ReadRequest(LEDGER, EntryId(1), 3, 100))
    assert [entry.entry_id for entry in reply.entries] == [1, 2, 3]
    lac = await calls.read_lac(K1, ReadLacRequest(LEDGER, fence=True))
    assert lac == ReadLacReply(Status.OK, EntryId(3), EntryId(4))
    assert await calls.add(K1, add(5)) is Status.FENCED
    await calls.close()


async def test_one_reply_covers_a_range_of_adds_in_order() -> None:
    bookie = ScriptedBookie()
    bookie.coalesce = True
    calls = client(bookie)
    answered: list[int] = []

    def note(number: int, status: Status) -> None:
        answered.append(number)

    for number in range(4):
        calls.add_nowait(K1, add(number), partial(note, number))
    await eventually(lambda: len(bookie.held) == 4)
    bookie.links[0].deliver(encode_add_reply(bookie.held[0][0], Status.OK, 4))
    await eventually(lambda: len(answered) == 4)
    assert answered == [0, 1, 2, 3]
    await calls.close()


async def test_no_address_no_link_and_a_refused_link_are_unknown() -> None:
    bookie = ScriptedBookie()
    calls = client(bookie)
    assert await calls.add(BookieId("nobody"), add(0)) is Status.UNKNOWN
    bookie.refuse = True
    assert await calls.add(K1, add(0)) is Status.UNKNOWN
    assert (await calls.read(K1, ReadRequest(LEDGER, EntryId(0), 1, 1))) == ReadReply(
        Status.UNKNOWN
    )
    await calls.close()


async def test_a_wrong_key_is_unknown_and_stores_nothing() -> None:
    bookie = ScriptedBookie(key=b"o" * 32)
    calls = client(bookie)
    assert await calls.add(K1, add(0)) is Status.UNKNOWN
    assert bookie.storage.ledgers == {}
    await calls.close()


async def test_silence_is_unknown_after_the_deadline() -> None:
    bookie = ScriptedBookie()
    calls = client(bookie, FAST)
    assert await calls.add(K1, add(0)) is Status.OK
    bookie.mute = True
    status, lac = await asyncio.gather(
        calls.add(K1, add(1)), calls.read_lac(K1, ReadLacRequest(LEDGER))
    )
    assert status is Status.UNKNOWN and lac == ReadLacReply(Status.UNKNOWN)
    await eventually(lambda: bookie.links[0].closed)
    await calls.close()


async def test_what_an_idle_link_swallowed_is_soon_sent_again_on_a_new_one() -> None:
    bookie = ScriptedBookie()
    calls = client(
        bookie,
        BookieClientLimits(
            idle_s=0.0,
            ping_timeout_s=0.01,
            add_timeout_s=600,  # only the ping can end the wait within the test
            read_timeout_s=600,
            timeout_check_interval_s=0.005,
        ),
    )
    assert await calls.add(K1, add(0)) is Status.OK
    bookie.links[0].forgotten = True  # by a firewall: no word to either side

    async with asyncio.timeout(30):
        answers = await asyncio.gather(
            *(calls.add(K1, add(n)) for n in (1, 2)), calls.read_lac(K1, ReadLacRequest(LEDGER))
        )

    assert answers[:2] == [Status.OK] * 2 and answers[2].status is Status.OK  # type: ignore
    assert len(bookie.links) == 2 and bookie.links[0].closed
    await calls.close()


async def test_a_link_that_was_heard_of_just_now_need_not_prove_itself() -> None:
    bookie = ScriptedBookie()
    calls = client(
        bookie,
        BookieClientLimits(
            idle_s=60.0,
            ping_timeout_s=0.0,
            add_timeout_s=0.05,
            read_timeout_s=0.05,
            timeout_check_interval_s=0.005,
        ),
    )
    assert await calls.add(K1, add(0)) is Status.OK
    bookie.mute = True
    assert await calls.add(K1, add(1)) is Status.UNKNOWN
    assert len(bookie.links) == 1
    await calls.close()


async def test_a_lost_link_completes_all_calls_and_is_opened_again() -> None:
    bookie = ScriptedBookie()
    calls = client(bookie, FAST)
    assert await calls.add(K1, add(0)) is Status.OK
    bookie.mute = True
    pending = [asyncio.ensure_future(calls.add(K1, add(n))) for n in (1, 2)]
    await asyncio.sleep(0)
    bookie.links[0].lose()
    assert await asyncio.gather(*pending) == [Status.UNKNOWN] * 2
    bookie.mute = False

    async def is_added() -> bool:
        return await calls.add(K1, add(1)) is Status.OK

    await eventually(is_added, timeout_s=5, pause_s=0)
    assert len(bookie.links) == 2
    await calls.close()


async def test_a_rotten_entry_is_unknown_and_ends_a_range() -> None:
    bookie = ScriptedBookie()
    calls = client(bookie)
    for number in range(3):
        await calls.add(K1, add(number))
    entries = bookie.storage.ledgers[LEDGER].entries
    rotten = entries[1]
    entries[1] = StoredEntry(rotten.entry_id, rotten.last_add_confirmed, b"y", rotten.digest)
    whole = await calls.read(K1, ReadRequest(LEDGER, EntryId(0), 3, 100))
    assert [entry.entry_id for entry in whole.entries] == [0]
    assert await calls.read(K1, ReadRequest(LEDGER, EntryId(1), 2, 100)) == ReadReply(
        Status.UNKNOWN
    )
    await calls.close()


async def test_nonsense_drops_the_link() -> None:
    bookie = ScriptedBookie()
    calls = client(bookie)
    await calls.add(K1, add(0))
    bookie.mute = True
    pending = asyncio.ensure_future(calls.add(K1, add(1)))
    await asyncio.sleep(0)
    bookie.links[0].deliver(b"\xff" * 20)
    assert await pending is Status.UNKNOWN and bookie.links[0].closed
    await calls.close()


async def test_a_closed_client_knows_nothing() -> None:
    bookie = ScriptedBookie()
    calls = client(bookie)
    bookie.mute = True
    pending = asyncio.ensure_future(calls.add(K1, add(0)))
    await asyncio.sleep(0)
    await calls.close()
    assert await pending is Status.UNKNOWN
    assert await calls.add(K1, add(0)) is Status.UNKNOWN


async def test_back_pressure_refuses_instead_of_growing() -> None:
    bookie = ScriptedBookie()
    calls = client(bookie, BookieClientLimits(max_early_bytes=10))
    statuses = await asyncio.gather(
        calls.add(K1, add(0, b"0123456789")), calls.add(K1, add(1, b"0123456789"))
    )
    assert [*statuses] == [Status.OK, Status.OVERLOADED]
    await calls.close()


async def test_a_link_lost_in_the_turn_of_its_welcome_is_a_lost_link() -> None:
    bookie = ScriptedBookie()
    calls = client(bookie, FAST)
    first = asyncio.ensure_future(calls.add(K1, add(0)))
    await eventually(lambda: bool(bookie.links))
    link = bookie.links[0]
    arrive = link._arrive

    def arrive_and_lose(frame: bytes) -> None:
        arrive(frame)
        if link.handshake.state is HandshakeState.READY:
            link._end()

    link._arrive = arrive_and_lose  # type: ignore[method-assign]
    assert await first is Status.UNKNOWN
    (connecting,) = (one._task for one in calls._links.values())
    assert connecting is not None
    await connecting
    await calls.close()


def _noted(added: list[AddRequest], request: AddRequest) -> Status:
    added.append(request)
    return Status.OK


async def test_a_bookie_that_knows_no_state_adds_is_sent_plain_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """One of release 0.1.0 ends a link on which it meets a flag it does not know."""
    state = AddRequest.make(LEDGER, EntryId(0), EntryId(-1), b"state", state=True)
    for features, marked in ((0, False), (handshake.STATE_ADDS, True)):
        monkeypatch.setattr(handshake, "FEATURES", features)
        bookie = ScriptedBookie()
        added: list[AddRequest] = []
        monkeypatch.setattr(bookie.storage, "add", partial(_noted, added))
        calls = client(bookie)
        assert await calls.add(K1, state) is Status.OK, "while the link is being opened"
        assert await calls.add(K1, state) is Status.OK, "on the open link"
        assert [add.state for add in added] == [marked, marked]
        assert all(add.verify() for add in added)
        await calls.close()


def numbered_add(number: int, size: int = 1) -> AddRequest:
    return AddRequest.make(LEDGER, EntryId(number), EntryId(-1), bytes([number % 256]) * size)


@pytest.mark.parametrize(
    ("features", "size", "frames"),
    [
        (handshake.FEATURES, 1_000, 2),
        (handshake.FEATURES, 100_000, 67),
        (handshake.STATE_ADDS, 1, 100),
    ],
)
async def test_the_adds_of_one_turn_share_frames_if_the_bookie_supports_that(
    monkeypatch, features, size, frames
):
    monkeypatch.setattr(handshake, "FEATURES", features)
    bookie = ScriptedBookie()
    calls, adds = client(bookie), [numbered_add(number, size) for number in range(100)]
    await calls.read_lac(K1, ReadLacRequest(LEDGER))
    bookie.kinds.clear()

    assert await asyncio.gather(*(calls.add(K1, one) for one in adds)) == [Status.OK] * 100

    assert len(bookie.kinds) == frames
    stored = await calls.read(K1, ReadRequest(LEDGER, EntryId(0), 100, 1 << 30))
    assert [entry.body for entry in stored.entries] == [one.body for one in adds]
    await calls.close()


async def test_a_fence_stays_between_the_adds_around_it():
    calls = client(ScriptedBookie())
    await calls.read_lac(K1, ReadLacRequest(LEDGER))

    outcomes = await asyncio.gather(
        *(calls.add(K1, numbered_add(number)) for number in range(3)),
        calls.read_lac(K1, ReadLacRequest(LEDGER, fence=True)),
        *(calls.add(K1, numbered_add(number)) for number in range(3, 6)),
    )

    assert outcomes.pop(3).last_entry_id == 2
    assert outcomes == [Status.OK] * 3 + [Status.FENCED] * 3
    await calls.close()


async def test_batched_adds_fail_once_if_the_link_closes_before_they_are_sent():
    calls, statuses = client(ScriptedBookie()), []
    await calls.read_lac(K1, ReadLacRequest(LEDGER))
    for number in range(3):
        calls.add_nowait(K1, numbered_add(number), statuses.append)

    await calls.close()

    for _ in range(10):
        await asyncio.sleep(0)
    assert statuses == [Status.UNKNOWN] * 3
