import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.topic.state.priority_index import PriorityIndex
from magnetar.entry import Columns, encode_batch, parse_header
from tests.broker.records import decode, encode

KEYS = st.tuples(st.integers(1, 3), st.integers(0, 70))
URGENT = encode_batch("p", 0, [b""], publish_time_ms=1, columns=Columns(priorities=[7]))


@pytest.mark.extended
@given(st.dictionaries(KEYS, st.booleans(), min_size=1), KEYS)
def test_the_index_and_its_copies_find_the_next_entry(checkpoint_after, after):
    index, replayed, restored = PriorityIndex(), PriorityIndex(), PriorityIndex()
    for key in sorted(checkpoint_after):
        index.stored(*key, URGENT, parse_header(URGENT))
        for record in (
            index.changes() if checkpoint_after[key] or key == max(checkpoint_after) else ()
        ):
            replayed.apply(decode(encode(record)))
    for record in index.snapshot():
        restored.apply(record)

    expected = min((key for key in checkpoint_after if key > after), default=None)
    for one in (index, replayed, restored):
        assert (one.next_after(7, after), one.last[7]) == (expected, max(checkpoint_after))
