"""A read with a stripe filter skips the other entries, and ends at a missing one of its own."""

from dataclasses import replace
from itertools import product

import pytest

from ledger.wire import AddRequest, ReadRequest, StripeFilter
from tests.bookie.harness import LEDGER, LIMITS, harness
from tests.ledger.memory_bookies import MemoryBookie


@pytest.mark.parametrize("cache_bytes", [0, 1_000, 1 << 20])
async def test_a_filtered_read_returns_what_the_fake_bookie_does(cache_bytes) -> None:
    fake = MemoryBookie()
    async with harness(replace(LIMITS, cache_bytes=cache_bytes)) as bookie:
        for first, count in ((0, 2), (2, 2), (6, 1), (7, 9), (18, 3), (24, 2)):
            group = AddRequest.of_entries(LEDGER, first, first - 1, [b"entry"] * count)
            assert await bookie.add(group) == fake.add(group)
        await bookie.indexed()

        for mask, first, count, max_bytes in product((1, 2, 3), range(26), (1, 9, 99), (0, 9_999)):
            stripes = StripeFilter(stripe_entries=2, ensemble_size=3, mask=mask)
            if stripes.includes(first):
                request = ReadRequest(LEDGER, first, count, max_bytes, stripes=stripes)
                assert await bookie.storage.read(request) == fake.read(request), request
