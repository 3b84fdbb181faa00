"""One topic's rate grows with its ensemble, if the bookies are the limit. Time is virtual."""

import asyncio
from collections import defaultdict

import pytest

from ledger.managed_log import LogPolicy
from ledger.quorum import Quorums
from ledger.wire import Status
from tests.ledger.cluster import cluster
from tests.ledger.virtual_time import in_virtual_time

ADD_S = 0.0002
BYTES_PER_S = 50e6


async def writing_s(bookies: int, size_bytes: int, in_flight: int) -> float:
    """Return the time for the last nine of twelve windows, on bookies that do one add at a time."""
    loop = asyncio.get_running_loop()
    free_s = defaultdict(float)

    def add_nowait(bookie, request, on_reply) -> None:
        free_s[bookie] = max(free_s[bookie], loop.time()) + ADD_S + len(request.body) / BYTES_PER_S
        loop.call_at(free_s[bookie], on_reply, Status.OK)

    async with cluster(*"abcdef"[:bookies]) as made:
        made.bookies.add_nowait = add_nowait
        await made.create_topic()
        log, _ = await made.open_log(policy=LogPolicy(Quorums(bookies, 3, 2)))
        body = bytes(size_bytes)
        confirmed = asyncio.Queue()
        times_s = []
        for number in range(13 * in_flight):
            if number >= in_flight:
                await confirmed.get()
                times_s.append(loop.time())
            log.append(body, confirmed.put_nowait)
        await log.close()
    return times_s[-1] - times_s[3 * in_flight]


@pytest.mark.extended
@pytest.mark.parametrize(("size_bytes", "in_flight"), [(1_000, 1_000), (128_000, 16)])
@in_virtual_time
async def test_six_bookies_carry_nearly_twice_the_rate_of_three(size_bytes, in_flight) -> None:
    three_s = await writing_s(3, size_bytes, in_flight)
    six_s = await writing_s(6, size_bytes, in_flight)

    assert three_s / six_s > 1.75
