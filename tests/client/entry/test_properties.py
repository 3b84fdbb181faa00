"""Reading the properties of many messages at once."""

import random

import pytest

from magnetar.entry import Columns, EntryView, encode_batch
from magnetar.errors import InvalidFrame


def batch_with(properties: list[dict[str, str]]) -> bytes:
    columns = Columns(properties=properties)
    return encode_batch("p", 0, [b""] * len(properties), publish_time_ms=1, columns=columns)


@pytest.mark.parametrize("omitted", [set(), {"a"}, {"b", "é"}, {"a", "b", "ab", "é", ""}])
def test_blocks_of_one_size_are_told_apart(omitted):
    chance, texts = random.Random(1), ["a", "b", "ab", "é", ""]
    shapes = [
        {name: chance.choice(texts) for name in chance.sample(texts, chance.randrange(4))}
        for _ in range(40)
    ]
    properties = chance.choices(shapes, k=1_000)
    indexes = sorted(chance.sample(range(1_000), 800))

    found = EntryView(batch_with(properties)).properties_of(indexes, omitted)

    assert [[*one.items()] for one in found] == [
        [pair for pair in properties[index].items() if pair[0] not in omitted] for index in indexes
    ]


def test_a_repeated_name_has_its_last_value():
    batch = batch_with([{"name-1": "x", "name-2": "y"}] * 5).replace(b"name-2", b"name-1")

    assert EntryView(batch, verify=False).properties_of(range(5)) == [{"name-1": "y"}] * 5


def test_a_value_that_is_not_text_is_refused_after_valid_ones_of_its_size():
    batch = batch_with([{"a": "good"}] * 5 + [{"a": "evil"}]).replace(b"evil", b"\xff" * 4)

    with pytest.raises(InvalidFrame, match="UTF-8"):
        EntryView(batch, verify=False).properties_of(range(6))
