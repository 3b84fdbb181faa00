from hypothesis import given
from hypothesis import strategies as st

from broker.topic.state.transaction_state import Ranges

numbers = st.integers(0, 40)


@given(st.lists(st.tuples(numbers, st.integers(1, 5))), numbers, numbers)
def test_ranges_equal_a_set(added, first, length):
    ranges, model = Ranges(), set()
    for start, count in added:
        ranges.add(start, start + count)
        model |= {*range(start, start + count)}

    found = [one for pair in ranges.between(first, first + length) for one in range(*pair)]
    assert found == sorted(model & {*range(first, first + length)})
    assert ranges.last_outside(first) == max({*range(-1, first + 1)} - model)


def test_counting_and_skipping_agree_with_a_set():
    ranges, members = Ranges(), {2, 3, 4, 6, 9, 10}
    for one in members:
        ranges.add(one, one + 1)

    for first in range(13):
        assert ranges.first_outside(first) == min({*range(first, 14)} - members)
        for end in range(13):
            assert ranges.count(first, end) == len(members & {*range(first, end)})
