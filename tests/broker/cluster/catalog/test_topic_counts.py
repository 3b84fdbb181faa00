"""A limit on topics is exact at one broker, and rarely needs a count."""

from types import SimpleNamespace

import pytest

from broker.cluster.catalog.topic_counts import VALID_S, TopicCounts


class Tenant:
    def __init__(self) -> None:
        self.now_s = self.topics = self.listed = 0
        self._counts = TopicCounts(SimpleNamespace(monotonic_s=lambda: self.now_s))

    async def create(self, limit: int, size: int = 1) -> None:
        async def count() -> tuple[int, int]:
            self.listed += self.topics
            return self.topics, size

        async with self._counts.admitting("shop", limit, size, count, OverflowError):
            self.topics += size


async def test_filling_a_limit_lists_each_topic_a_bounded_number_of_times():
    tenant = Tenant()
    for _ in range(10_000):
        await tenant.create(10_000)

    with pytest.raises(OverflowError, match="10000"):
        await tenant.create(10_000)
    assert tenant.listed < 300 * 10_000  # a count for each would list 5,000 times as many


@pytest.mark.parametrize(("limit", "size", "wait_s"), [(1, 1, 0), (999, 999, 0), (999, 1, VALID_S)])
async def test_a_lower_limit_a_large_topic_and_an_old_count_need_a_new_count(limit, size, wait_s):
    tenant = Tenant()
    await tenant.create(999)
    tenant.topics, tenant.now_s = 999, wait_s  # another broker has created the rest

    with pytest.raises(OverflowError):
        await tenant.create(limit, size)
