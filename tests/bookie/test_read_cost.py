"""Reading a backlog of large entries: lookups in the index, copies and damage."""

from dataclasses import replace
from unittest.mock import patch

from ledger.wire import Status
from tests.bookie.harness import LIMITS, harness, request

UNCACHED = replace(LIMITS, cache_bytes=0)
LARGE = 100_000


async def test_a_full_read_takes_one_lookup_in_the_index() -> None:
    async with harness(UNCACHED) as it:
        for entry in range(5):
            await it.add(request(entry, bytes([entry]) * LARGE))
        await it.indexed()

        with patch.object(it.index, "locate", wraps=it.index.locate) as locate:
            reply = await it.read(0, 100, max_bytes=3 * LARGE + 1_000)

        assert (len(reply.entries), locate.call_count) == (3, 1)


async def test_large_entries_between_small_ones_are_not_copied_and_still_verified() -> None:
    bodies = [b"a", b"b", b"L" * LARGE, b"M" * LARGE, b"c"]
    async with harness(UNCACHED) as it:
        adds = [it.add_nowait(request(*numbered)) for numbered in enumerate(bodies)]
        assert [await add for add in adds] == [Status.OK] * 5
        await it.indexed()
        (file,) = it.disk.files.values()

        with patch.object(file, "read_at", wraps=file.read_at) as read_at:
            assert await it.bodies(0, 5) == bodies
        it.disk.rot(file.name, file.content.index(bodies[3]) + LARGE - 1)

        assert max(call.args[1] for call in read_at.call_args_list) == LARGE
        assert await it.bodies(0, 5) == bodies[:3]
        assert (await it.read(3)).status is Status.DAMAGED
