"""Where copies go: by free space, racks and regions, for writers and for repair."""

import random
from collections import Counter
from dataclasses import replace

import pytest

from ledger.placement import Candidate, Placement
from ledger.quorum import Quorums
from tests.ledger.cluster import cluster, fill
from tests.ledger.repairing import entries_on, repair_parts, take_down, written
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    ("free", "shares"),
    [((100, 200, 300), (1, 2, 3)), ((100, 100, 100_000), (1, 1, 3)), ((100, 0, 200), (1, 1, 2))],
    ids=["proportional", "capped", "unknown is the median"],
)
def test_ledgers_follow_free_space(free, shares):
    pool = [Candidate(name, "", size) for name, size in zip("abc", free, strict=True)]
    placement = Placement(random.Random(1))

    counts = Counter(placement.ensemble(pool, 1)[0] for _ in range(3000))

    assert [counts[name] / 3000 * sum(shares) for name in "abc"] == pytest.approx(shares, rel=0.1)


def test_regions_come_before_racks_and_racks_before_free_space():
    pool = [
        Candidate("a", "/east/1", 900),
        Candidate("b", "/east/1", 900),
        Candidate("c", "/east/2", 10),
        Candidate("d", "/west/1", 1),
    ]
    placement = Placement(random.Random(1))

    for _ in range(50):
        assert "d" in placement.ensemble(pool, 2)
        assert {"c", "d"} < set(placement.ensemble(pool, 3))


def test_racks_alternate_in_a_striped_ensemble():
    racks = {"a": "1", "b": "2", "c": "2", "d": "1"}
    placement = Placement(random.Random(1))

    for _ in range(4):
        ensemble = placement.ensemble([Candidate(*one) for one in racks.items()], 4)
        assert "".join(map(racks.get, ensemble)) in ("1212", "2121")


async def test_a_new_bookie_gets_new_fragments_at_once_and_no_old_entries():
    async with cluster(*"abcd") as world:
        await world.unregister("d")
        old, writer = await written(world), await world.store.create(Quorums(3, 3, 3))
        await world.register("d")
        parts = await repair_parts(world)

        assert await parts.repairer.repair(old.ledger_id) == old
        assert not entries_on(world, "d", old)
        assert sum(["d" in (await written(world)).bookies for _ in range(4)]) == 3
        await take_down(world, parts, "a")
        await fill(writer, 1)
        assert "d" in writer.metadata.bookies


async def test_repair_chooses_the_spare_with_space_in_the_region_that_lost_a_copy():
    async with cluster(*"abcde") as world:
        registered = {one.bookie_id: one for one in world.directory.all()}
        for name in "cde":
            await world.unregister(name)
        ledgers = [await written(world, (2, 2, 2)) for _ in range(8)]
        for name, rack, free in (
            ("a", "/east/1", 1),
            ("c", "/east/2", 9000),
            ("d", "/west/1", 1),
            ("e", "/west/2", 9000),
        ):
            await world.repository.update(replace(registered[name], rack=rack, free_bytes=free))
        await eventually(lambda: world.directory.get("e") is not None)
        parts = await repair_parts(world)
        await take_down(world, parts, "b")

        for ledger in ledgers:
            assert (await parts.repairer.repair(ledger.ledger_id)).bookies == {"a", "e"}
