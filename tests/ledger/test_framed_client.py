"""The framed client against a scripted bookie on a network in memory."""

import asyncio
import time

import pytest

from ledger import handshake
from ledger.add_frames import encode_add_records_reply
from ledger.bookie_link import REQUEST_BYTES
from ledger.framed_client import BookieClientLimits
from ledger.handshake import HandshakeState
from ledger.wire import (
    AddRequest,
    Kind,
    LedgerEntry,
    ReadLacReply,
    ReadLacRequest,
    ReadReply,
    ReadRequest,
    Status,
)
from magnetar.ids import BookieId, EntryId, LedgerId
from tests.ledger.scripted_bookie import K1, LEDGER, Link, ScriptedBookie, client
from tests.support.waiting import eventually

FAST = BookieClientLimits(
    add_timeout_s=0.03,
    read_timeout_s=0.03,
    connect_timeout_s=0.1,
    timeout_check_interval_s=0.005,
    backoff_min_s=0.001,
    backoff_max_s=0.002,
)
PATIENT = BookieClientLimits(
    add_timeout_s=600, connect_timeout_s=600, backoff_min_s=0.001, backoff_max_s=0.002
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


async def test_a_bookie_without_record_adds_gets_no_request(monkeypatch, caplog) -> None:
    bookie = ScriptedBookie()
    deliver = Link.deliver

    def as_release_0_5(link: Link, frame: bytes) -> None:
        # Byte 18 of a CHALLENGE has the lowest feature bits.
        deliver(link, frame[:18] + bytes([frame[18] & ~handshake.RECORD_ADDS]) + frame[19:])

    monkeypatch.setattr(Link, "deliver", as_release_0_5)
    calls = client(bookie)

    assert await calls.add(K1, add(0)) is Status.UNKNOWN

    assert "bookie k1 is older than release 0.7; upgrade all servers to 0.7 first" in caplog.text
    assert bookie.kinds == []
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


async def test_a_stall_of_the_client_does_not_time_out_its_requests() -> None:
    calls = client(ScriptedBookie(), FAST)
    assert await calls.add(K1, add(0)) is Status.OK

    pending = asyncio.gather(calls.add(K1, add(1)), calls.read_lac(K1, ReadLacRequest(LEDGER)))
    asyncio.get_running_loop().call_soon(time.sleep, 1.2 * FAST.ping_timeout_s)
    status, lac = await pending

    assert (status, lac.status) == (Status.OK, Status.OK)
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
    calls = client(bookie, PATIENT)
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
    entries[1] = LedgerEntry(rotten.entry_id, rotten.last_add_confirmed, b"y", rotten.digest)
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
    calls = client(bookie, BookieClientLimits(max_early_bytes=REQUEST_BYTES))
    body = bytes(REQUEST_BYTES)
    statuses = await asyncio.gather(calls.add(K1, add(0, body)), calls.add(K1, add(1, body)))
    assert [*statuses] == [Status.OK, Status.OVERLOADED]
    await calls.close()


async def test_a_link_lost_in_the_turn_of_its_welcome_is_a_lost_link() -> None:
    bookie = ScriptedBookie()
    calls = client(bookie, PATIENT)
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


def numbered_add(number: int, size: int = 1) -> AddRequest:
    return AddRequest.make(LEDGER, EntryId(number), EntryId(-1), bytes([number % 256]) * size)


@pytest.mark.parametrize(("size", "frames"), [(1_000, 1), (100_000, 34)])
async def test_the_adds_of_one_turn_share_frames(size, frames):
    bookie = ScriptedBookie()
    calls, adds = client(bookie), [numbered_add(number, size) for number in range(100)]
    await calls.read_lac(K1, ReadLacRequest(LEDGER))
    bookie.kinds.clear()

    assert await asyncio.gather(*(calls.add(K1, one) for one in adds)) == [Status.OK] * 100

    assert bookie.kinds == [Kind.ADD_RECORDS] * frames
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


async def test_each_add_of_a_request_has_its_own_outcome():
    bookie, statuses, errors = ScriptedBookie(), [], []
    asyncio.get_running_loop().set_exception_handler(lambda _, one: errors.append(one["exception"]))
    calls = client(bookie)
    await calls.read_lac(K1, ReadLacRequest(LEDGER, fence=True))
    others = [AddRequest.make(LedgerId(number), EntryId(0), EntryId(-1), b"x") for number in (8, 9)]

    calls.add_nowait(K1, others[0], lambda _status: 1 / 0)
    calls.add_nowait(K1, add(0), statuses.append)
    calls.add_nowait(K1, others[1], statuses.append)

    await eventually(lambda: len(statuses) == 2)
    assert statuses == [Status.FENCED, Status.OK]
    assert bookie.kinds == [Kind.READ_LAC, Kind.ADD_RECORDS]
    assert [type(error) for error in errors] == [ZeroDivisionError]
    await calls.close()


async def test_a_reply_with_too_few_statuses_confirms_no_add():
    bookie = ScriptedBookie()
    calls = client(bookie)
    await calls.read_lac(K1, ReadLacRequest(LEDGER))
    bookie.mute = True
    outcomes = asyncio.gather(calls.add(K1, add(0)), calls.add(K1, add(1)))
    for _ in range(5):
        await asyncio.sleep(0)

    bookie.links[0].deliver(encode_add_records_reply(2, bytes([Status.OK])))

    assert await outcomes == [Status.UNKNOWN] * 2
    await calls.close()
