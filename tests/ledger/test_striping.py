"""A striped ledger has groups, loads its bookies evenly, and is read once (R3, R22)."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from ledger.managed_log import LogPolicy
from ledger.quorum import Quorums
from ledger.stripe_sizer import MAX_SAMPLE_ENTRIES, StripeSizer
from ledger.wire import AddRequest, ReadRequest, StripeFilter
from magnetar.errors import NotSupported
from metadata.ledgers import encode_ledger
from metadata.records import decode_record
from tests.ledger.cluster import LIMITS, Results, append, cluster, read_all
from tests.ledger.repairing import SkippingClock, entries_on, repair_parts, take_down
from tests.ledger.scripted_bookie import K1, LEDGER, ScriptedBookie, client

pytestmark = pytest.mark.extended

WIDE = Quorums(6, 3, 2)
SIZES = {
    "small": [50] * 3_000,
    "large": [50_000] * 60,
    "varied": Random(1).choices(range(400), k=3_000),
    "rarely large": Random(1).choices((50, 50_000), weights=(50, 1), k=3_000),
    "phases": ([50] * 500 + [50_000] * 10) * 4,
}


@pytest.fixture
async def made():
    async with cluster(*"abcdefg") as world:
        await world.create_topic()
        yield world


async def add_all(writer, sizes) -> None:
    results = Results()
    for size in sizes:
        writer.add_nowait(bytes(size), results)
    await results.wait(len(sizes))
    assert not results.errors


async def drain(made, ledger_id, max_bytes) -> list[int]:
    """Read a whole ledger, and return the sizes of its entries."""
    store = made.new_store(limits=replace(LIMITS, speculative_read_min_s=600))
    reader = await store.open(ledger_id)
    made.bookies.reads.clear()
    entries = []
    while len(entries) <= reader.last_entry:
        entries += await reader.read(len(entries), max_entries=1_000, max_bytes=max_bytes)
    assert [entry.entry_id for entry in entries] == [*range(len(entries))]
    return [len(entry.body) for entry in entries]


async def closed_ledger(made, quorums, sizes, stripe_entries=1):
    writer = await made.store.create(quorums, stripe_entries=stripe_entries)
    await add_all(writer, sizes)
    await writer.close()
    return writer.metadata


@pytest.mark.parametrize("kind", SIZES)
@pytest.mark.parametrize("stripe_entries", [1, 256])
async def test_a_backlog_is_read_once_and_in_few_requests(made, kind, stripe_entries) -> None:
    sizes = SIZES[kind]
    is_predictable = kind in ("small", "large", "varied")
    request_factor = 1 if stripe_entries > 1 else 3 if is_predictable else 9
    plain = await closed_ledger(made, Quorums(), sizes)
    striped = await closed_ledger(made, WIDE, sizes, stripe_entries)

    for max_bytes in (4_000, 110_000, 1_000_000):
        await drain(made, plain.ledger_id, max_bytes)
        plain_requests = len(made.bookies.reads)
        assert await drain(made, striped.ledger_id, max_bytes) == sizes

        replies = [made.bookies[name].read(request) for name, request in made.bookies.reads]
        read_bytes = sum(len(entry.body) for reply in replies for entry in reply.entries)
        assert read_bytes <= 1.2 * sum(sizes)
        assert len(replies) <= request_factor * plain_requests + 5


async def test_all_bookies_serve_the_runs_of_a_backlog(made) -> None:
    ledger = await closed_ledger(made, WIDE, [100] * 300, stripe_entries=2)

    await drain(made, ledger.ledger_id, max_bytes=800)

    assert {name for name, _ in made.bookies.reads} == ledger.bookies


async def test_small_entries_are_grouped_and_spread_evenly(made) -> None:
    log, _ = await made.open_log(policy=LogPolicy(WIDE), store=made.store)
    bodies = [b"%d" % number for number in range(6 * 256)]

    await append(log, *bodies[:100])
    await append(log, *bodies[100:])
    made.store.outbox.copies.send_collected()

    entries = Counter()
    for name, add in made.bookies.adds:
        entries[name] += add.count
    assert [*entries.values()] == [len(bodies) // 2] * 6
    assert len(made.bookies.adds) == 3 * 7
    assert await read_all(log) == bodies


async def test_full_batches_get_short_stripes_which_the_next_owner_keeps(made) -> None:
    log, _ = await made.open_log(policy=LogPolicy(WIDE))
    await append(log, *[bytes(128 << 10)] * 70)
    await log.close()

    log, _ = await made.open_log("b2", policy=LogPolicy(WIDE))
    await append(log, b"next")

    records = [(await made.ledgers.get(info.ledger_id))[0] for info in log.record.ledgers]
    assert [record.stripe_entries for record in records] == [256, 2, 2]
    assert len(await read_all(log)) == 71


def test_sizes_that_change_every_second_cause_few_rollovers() -> None:
    clock = SkippingClock()
    sizer = StripeSizer(clock, max_entries=256)
    lengths = [sizer.stripe_entries]

    for second in range(3_600):
        clock.skipped_s = second
        sizer.record(entries=MAX_SAMPLE_ENTRIES, size_bytes=(second % 2) << 30)
        if sizer.claim_rollover(lengths[-1]):
            lengths.append(sizer.stripe_entries)

    assert 5 < len(lengths) < 15


async def test_only_long_stripes_have_the_newer_format_and_take_groups(made) -> None:
    new = await made.store.create(WIDE, stripe_entries=8)
    plain = await made.store.create(Quorums(), stripe_entries=8)
    short = await made.store.create(WIDE)

    assert new.takes_groups and plain.takes_groups and not short.takes_groups
    for writer in (short, plain):
        decode_record("ledger", encode_ledger(writer.metadata), newest=1)
    with pytest.raises(NotSupported):
        decode_record("ledger", encode_ledger(new.metadata), newest=1)


async def test_recovery_finds_the_end_after_an_ensemble_change_inside_a_stripe(made) -> None:
    writer = await made.store.create(Quorums(6, 2, 2), stripe_entries=8)
    await add_all(writer, range(11))
    made.bookies[writer.metadata.fragments[0].ensemble[1]].down = True
    await add_all(writer, range(11, 100))

    reader = await made.new_store().recover(writer.ledger_id)

    assert [fragment.first_entry for fragment in reader.metadata.fragments] == [0, 11]
    assert await drain(made, writer.ledger_id, max_bytes=10_000) == [*range(100)]


async def test_recovery_notices_a_bookie_that_lacks_the_end_of_an_earlier_stripe(made) -> None:
    writer = await made.store.create(WIDE, stripe_entries=8)
    await add_all(writer, range(30))
    await writer.add(b"carries the LAC")
    del entries_on(made, writer.metadata.fragments[0].ensemble[0], writer)[7]

    reader = await made.new_store().recover(writer.ledger_id)

    assert reader.metadata.is_under_replicated


async def test_a_spare_gets_the_stripes_of_a_lost_bookie(made) -> None:
    parts = await repair_parts(made)
    ledger = await closed_ledger(made, WIDE, range(300), stripe_entries=8)
    lost = ledger.fragments[0].ensemble[2]
    (spare,) = set(made.names) - ledger.bookies
    await take_down(made, parts, lost)

    await parts.repairer.repair(ledger.ledger_id)

    assert entries_on(made, spare, ledger) == entries_on(made, lost, ledger)


async def read_ids(bookie: ScriptedBookie, request: ReadRequest) -> list[int]:
    calls = client(bookie)
    await calls.add(K1, AddRequest.of_entries(LEDGER, 0, -1, [b"x"] * 9))
    reply = await calls.read(K1, request)
    await calls.close()
    return [entry.entry_id for entry in reply.entries]


FILTERED = ReadRequest(LEDGER, 0, 7, 100, stripes=StripeFilter(1, 3, 0b011))


async def test_a_bookie_is_asked_only_for_the_entries_of_the_filter() -> None:
    assert await read_ids(ScriptedBookie(), FILTERED) == [0, 1, 3, 4, 6]


async def test_a_reply_ends_at_a_gap_that_was_not_requested() -> None:
    bookie = ScriptedBookie()
    read = bookie.storage.read
    bookie.storage.read = lambda _request: read(FILTERED)

    assert await read_ids(bookie, replace(FILTERED, stripes=None)) == [0, 1]
