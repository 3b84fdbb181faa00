"""The template for a received message gives the same JSON as its fields."""

import json

from hypothesis import given
from hypothesis import strategies as st

from magnetar.cli.messaging.received import fields
from magnetar.cli.messaging.received_json import received_json
from magnetar.entry import Attribute, Columns, EntryView, encode_batch
from magnetar.entry.provenance import Provenance, SchedulePlace, encode_provenance
from magnetar.message import Message, ReceivedEntry
from magnetar.schedule_key import SCHEDULE_KEY_PROPERTY

TEXTS = st.none() | st.text(max_size=5)
ORIGINS = [Provenance("é", 7, 8), Provenance("p", 7, 8, SchedulePlace(1, 2, 3))]
VALUES = {
    "partition_keys": TEXTS,
    "ordering_keys": TEXTS,
    "tags": TEXTS,
    "event_times_ms": st.integers(0, 1 << 50),
    "attributes": st.sampled_from([0, int(Attribute.NULL_VALUE)]),
    "provenance": st.sampled_from([None, *map(encode_provenance, ORIGINS)]),
    "properties": st.dictionaries(
        st.text(max_size=3) | st.just(SCHEDULE_KEY_PROPERTY), st.text(max_size=3), max_size=3
    ),
}


@given(
    st.binary(max_size=8) | st.text(max_size=8).map(str.encode),
    st.fixed_dictionaries({}, optional=VALUES),
)
def test_both_give_the_same_text(payload: bytes, values: dict[str, object]) -> None:
    columns = Columns(**{name: [value] * 2 for name, value in values.items()})
    batch = encode_batch('a "producer"', 40, [b"", payload], publish_time_ms=9, columns=columns)
    entry = ReceivedEntry("persistent://a/b/é", 3, 4, 5, EntryView(batch), range(2), 6, 0)
    entry.first_offset = 70
    message = Message(entry, 1)

    assert received_json(message) == json.dumps(fields(message))
