"""The indexes that a bitmap selects."""

import pytest

from magnetar.entry import indexes_of


@pytest.mark.parametrize("count", [0, 1, 32, 33, 500])
@pytest.mark.parametrize("step", [1, 7])
def test_the_indexes_of_few_and_of_many_bits_are_ascending(count, step):
    indexes = [*range(step - 1, count * step, step)]

    assert indexes_of(sum(1 << index for index in indexes)) == indexes
