"""A request has adds of many ledgers, each with its own outcome (R23)."""

import asyncio
import logging
import sys
from dataclasses import replace

import pytest

from bookie.log_files import file_name
from bookie.scan import scan_file
from ledger.add_frames import AddList, decode_add_records, encode_add_records
from ledger.wire import AddRequest, Status
from tests.bookie.harness import LIMITS, frame_of, harness, request
from tests.bookie.served import connect, serving
from tests.broker.call_counts import SENDS, calls_per_message, total

OK = Status.OK


def encode_records(request_id, adds):
    return encode_add_records(request_id, [AddList(adds)])


def group(first: int, count: int, ledger: int) -> AddRequest:
    bodies = [request(entry, ledger=ledger).body for entry in range(first, first + count)]
    return AddRequest.of_entries(ledger, first, first - 1, bodies)


def state(entry: int, ledger: int) -> AddRequest:
    return replace(request(entry, ledger=ledger), state=True)


async def test_R23_each_add_has_its_own_status_wherever_it_is_in_the_request() -> None:
    cases = [
        (request(1, ledger=1), OK),
        (request(1, ledger=2), Status.FENCED),
        (request(1, ledger=3), OK),
        (request(0, b"other", ledger=4), Status.BODY_CONFLICT),
        (group(1, 3, ledger=5), OK),
        (replace(request(1, ledger=6), digest=1), Status.BAD_REQUEST),
        (request(0, ledger=7), OK),
        (request(1, ledger=8, recovery=True), OK),
        (request(1, ledger=9, recovery=True), Status.NO_LEDGER),
        (state(1, ledger=10), OK),
        (group(0, 3, ledger=11), OK),
        (request(0, ledger=99), OK),
    ]
    for start in range(len(cases)):
        adds, expected = zip(*cases[start:], *cases[:start], strict=True)
        async with harness() as it:
            await it.add_all([group(0, 2, 0), *(request(0, ledger=one) for one in range(1, 12))])
            await it.read_lac(ledger=2, fence=True)
            await it.read_lac(ledger=8, fence=True)
            await it.storage.states.delete_ledger(9)

            assert await it.add_all(adds) == [*expected]

            assert it.storage.counters.adds_refused == 4
            for _ in range(2):
                for add, status in cases:
                    bodies = await it.bodies(add.entry_id, 9, ledger=add.ledger_id)
                    assert (bodies == [one.body for one in add.singles()]) == (status is OK)
                await it.crash(kept_batches=-1)


async def test_an_add_is_compared_with_the_earlier_ones_of_its_request() -> None:
    async with harness() as it:
        adds = [request(0), request(1), request(0), request(1, b"other"), request(2)]

        assert await it.add_all(adds) == [OK, OK, OK, Status.BODY_CONFLICT, OK]

        assert it.storage.counters.adds == 3
        assert await it.bodies(0, 9) == [request(entry).body for entry in range(3)]


async def test_R4_a_request_waits_for_the_commit_of_a_repeated_add() -> None:
    async with harness() as it:
        await it.read_lac(ledger=2, fence=True)
        it.disk.gate.clear()
        first = it.add_nowait(request(0))
        again = asyncio.create_task(it.add_all([request(0, ledger=2), request(0)]))
        for _ in range(20):
            await asyncio.sleep(0)
        assert not again.done()
        it.disk.gate.set()
        assert (await first, await again) == (OK, [Status.FENCED, OK])


async def test_the_log_has_the_records_of_the_frame_unchanged() -> None:
    async with harness() as it:
        adds = [request(0, ledger=one) for one in range(3)]
        await it.add_all(adds)

        log = it.disk.files[file_name(it.storage.log.active_file_id)]
        assert b"".join(AddList(adds).parts) in log.content
        assert it.storage.counters.added_bytes == sum(len(one.body) for one in adds)


async def test_a_full_disk_drops_only_the_messages_of_a_request() -> None:
    async with harness() as it:
        await it.add_all([request(0, ledger=one) for one in range(4)])
        large = [request(1, bytes(50_000), ledger=one) for one in (0, 2)]
        it.disk.ballast_bytes = it.disk.free_bytes() - 20_000
        adds = [large[0], state(1, ledger=1), large[1], request(1, ledger=3, recovery=True)]

        assert await it.add_all(adds) == [Status.READ_ONLY, OK] * 2

        assert [(await it.read(1, ledger=one)).status for one in range(4)] == [
            Status.NO_ENTRY,
            OK,
        ] * 2
        assert it.storage.memory_used_bytes()["adds"] == 0


async def test_the_limit_of_pending_bytes_applies_inside_a_request() -> None:
    async with harness(replace(LIMITS, max_pending_bytes=1_000)) as it:
        adds = [request(entry, bytes(size)) for entry, size in enumerate((400, 400, 400, 200))]

        statuses = await it.add_all([*adds, state(0, ledger=1)])

        assert statuses == [OK, OK, Status.OVERLOADED, OK, OK]


async def test_the_reserved_disk_space_applies_inside_a_request() -> None:
    async with harness() as it:
        it.disk.ballast_bytes = it.disk.free_bytes() - LIMITS.read_only_below_bytes - 2_500
        it.storage.space.check()

        statuses = await it.add_all([request(entry, bytes(1_000)) for entry in range(9)])

        assert (statuses[:2], statuses[4:]) == ([OK] * 2, [Status.READ_ONLY] * 5)


async def test_a_leaving_bookie_examines_each_recovered_entry_of_a_request() -> None:
    async with harness() as it:
        await it.fill(1, ledger=2)
        await it.read_lac(ledger=1, fence=True)
        it.storage.space.set_leaving(True)
        adds = [request(1, ledger=one, recovery=True) for one in (1, 2)]

        assert await it.add_all(adds) == [OK, Status.READ_ONLY]


@pytest.mark.parametrize("limit", [{"max_commit_records": 3}, {"max_commit_bytes": 3_500}])
async def test_the_limits_of_a_commit_divide_a_request(limit) -> None:
    async with harness(replace(LIMITS, idle_mark_s=60, **limit)) as it:
        await it.add_all([request(entry, bytes(1_000)) for entry in range(10)])

        file_id = it.storage.log.active_file_id
        commits = [*scan_file(it.storage.files[file_id], file_id)]
        assert [one.header.record_count for one in commits[-4:]] == [3, 3, 3, 1]


async def test_a_frame_is_kept_only_if_nearly_all_of_it_is_stored() -> None:
    async with harness() as it:
        await it.read_lac(ledger=2, fence=True)
        is_kept = []
        for entry, second_ledger in enumerate((1, 1, 2)):
            adds = [request(entry, bytes(50_000), ledger=one) for one in (0, second_ledger)]
            frame = frame_of(adds)
            references = sys.getrefcount(frame)
            it.storage.adds.store(decode_add_records(memoryview(frame))[1], lambda _: None)
            is_kept.append(sys.getrefcount(frame) > references)

        assert is_kept[1:] == [True, False]


async def test_a_malformed_frame_changes_nothing() -> None:
    async with serving() as (it, server):
        client = await connect(server)

        client.sender.send(frame_of([request(0), request(1)])[:-1])

        await client.until("closed")
        assert (await it.read(0)).status is Status.NO_LEDGER
        assert server.bad_frames == 1


async def test_the_reply_the_metrics_and_the_debug_log_have_each_add(caplog) -> None:
    caplog.set_level(logging.DEBUG, "bookie.server")
    async with serving() as (it, server):
        client = await connect(server)
        adds = [group(0, 2, ledger=1), replace(request(0, ledger=2), digest=1), request(0)]

        client.sender.send(*encode_records(5, adds))

        await client.until("1")
        assert client.replies == {5: [OK, Status.BAD_REQUEST, OK]}
        assert (it.storage.counters.adds, it.storage.counters.adds_refused) == (3, 1)
        assert sum(server.add_seconds.counts) == 2
        assert [one.removeprefix("adding entry ") for one in caplog.messages] == [
            "1:0: OK",
            "1:1: OK",
            "2:0: BAD_REQUEST",
            "7:0: OK",
        ]


@pytest.mark.parametrize(("ledgers", "max_calls"), [(100, 1.4), (1, 75)])
async def test_calls_per_add(ledgers, max_calls) -> None:
    """The calls include those for the index and for the eviction from the cache."""
    limits = replace(LIMITS, cache_bytes=0, idle_mark_s=60, index_pause_s=60)
    async with serving(storage_limits=limits) as (it, server):
        client = await connect(server)
        frames = [
            encode_records(entry * ledgers, [request(entry, ledger=one) for one in range(ledgers)])
            for entry in range(SENDS)
        ]

        async def send() -> None:
            expected = len(client.replies) + 1
            client.sender.send_now(*frames.pop(0))
            await client.until(str(expected))
            if len(frames) % 5 == 0:
                it.storage.indexer.write_all()

        calls = await calls_per_message([send])

        assert it.storage.counters.adds == SENDS * ledgers
        assert total(calls, "bookie/", "ledger/", "serverlib/") / ledgers <= max_calls
