"""Batches of version 2: more columns, and the batches of other protocols."""

from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from magnetar.entry import (
    Attribute,
    Columns,
    EntryView,
    WireProtocol,
    check,
    encode_batch,
    gather,
    select,
    transaction_of,
    with_transaction,
)
from magnetar.entry.foreign import foreign_part
from magnetar.entry.headers import encode_headers
from magnetar.entry.layout import COLUMNS
from magnetar.errors import InvalidFrame
from tests.client.entry.pulsar_batches import COMPRESS, batch, foreign, framed, single

GOLDEN = Path(__file__).parents[1] / "golden"
HEADERS = [(b"a", b"1"), (b"\xff", None), (b"a", b"\x00\xfe")]
EXTENDED = encode_batch(
    "p",
    7,
    [b"", b"two"],
    publish_time_ms=5,
    columns=Columns(
        partition_keys=["/w==", "k"],
        attributes=[Attribute.NULL_VALUE | Attribute.BINARY_PARTITION_KEY, 0],
        priorities=[0, 255],
        schema_versions=[3, 3],
        headers=[encode_headers(HEADERS), None],
        envelopes=[None, bytes([WireProtocol.AMQP]) + b"fields"],
    ),
)
MESSAGES = [
    (b"one" * 50, {"partition_key": b"k", "sequence_id": 4, "event_time_ms": 12}),
    (b"", {"partition_key": b"\xff", "null_value": True, "sequence_id": 6}),
    (
        b"three",
        {
            "ordering_key": b"\xfe",
            "sequence_id": 9,
            "properties": [{"key": b"a", "value": b"1"}, {"key": b"b", "value": b"\xff"}],
        },
    ),
]


def values(view: EntryView, index: int) -> list:
    skipped = ("provenance", "sequence_ids")
    return [view.value(one, index) for one in COLUMNS if one.name not in skipped]


@pytest.mark.parametrize(
    ("name", "encoded"),
    [
        ("extended", EXTENDED),
        ("transaction", with_transaction(EXTENDED, 9)),
        ("pulsar", foreign(*batch(MESSAGES), ids=(4, 9))),
    ],
)
def test_the_stored_bytes_do_not_change(name, encoded):
    assert bytes.fromhex((GOLDEN / f"entry_{name}.hex").read_text()) == encoded


@pytest.mark.parametrize(
    "plain", [encode_batch("é", 0, [b"a"], publish_time_ms=1), EXTENDED, foreign(*batch(MESSAGES))]
)
def test_any_batch_can_enter_and_leave_a_transaction(plain):
    marked = with_transaction(plain, 2**62 + 5)

    assert transaction_of(marked, check(marked)) == 2**62 + 5
    assert EntryView(marked).payloads() == EntryView(plain).payloads()
    assert with_transaction(marked, 0) == plain


def test_every_column_is_read_and_copied():
    view = EntryView(EXTENDED)

    assert (view.is_null(0), view.is_null(1)) == (True, False)
    assert [view.partition_key_bytes(index) for index in (0, 1)] == [b"\xff", b"k"]
    assert (view.headers(0), view.schema_version(1)) == (HEADERS, 3)
    assert view.envelope(1, WireProtocol.AMQP) == b"fields"
    assert view.envelope(1, WireProtocol.PULSAR) is None
    for index in (0, 1):
        for copy in (select(view, [index]), gather([(view, index)], [None])):
            assert values(EntryView(copy), 0) == values(view, index)


@pytest.mark.parametrize("compression", COMPRESS)
def test_a_pulsar_batch_is_stored_unchanged_and_read_as_columns(compression):
    sent = batch(MESSAGES, compression=compression, schema_version=bytes(7) + b"\x02")
    stored = foreign(*sent)
    view = EntryView(stored)

    assert foreign_part(stored, check(stored)) == (WireProtocol.PULSAR, framed(*sent))
    assert view.payloads() == [value for value, _ in MESSAGES]
    assert [view.sequence_id(index) for index in range(3)] == [4, 6, 9]
    assert (view.partition_key(0), view.event_time_ms(0), view.schema_version(0)) == ("k", 12, 2)
    assert (view.partition_key_bytes(1), view.is_null(1)) == (b"\xff", True)
    assert (view.ordering_key_bytes(2), view.properties(2)) == (b"\xfe", {"a": "1"})
    assert view.headers(2) == [(b"a", b"1"), (b"b", b"\xff")]
    assert EntryView(foreign(*single(b"", compression=compression))).payloads() == [b""]


def test_an_encrypted_batch_is_one_opaque_message_that_keeps_its_keys():
    metadata, payload = batch(MESSAGES, encryption_keys=[b"\n\x01k"])
    view = EntryView(foreign(metadata, payload))

    assert (view.payloads(), view.batch_group(0)) == ([payload], None)
    assert view.envelope(0, WireProtocol.PULSAR) == metadata.SerializeToString()


@pytest.mark.parametrize("compression", [1, 2, 3, 4])
def test_a_false_size_is_an_error_when_the_payload_is_read(compression):
    metadata, payload = single(bytes(100_000), compression=compression)
    metadata.uncompressed_bytes = 10
    view = EntryView(foreign(metadata, payload))

    with pytest.raises(InvalidFrame):
        view.payload(0)


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(4))
def test_damage_raises_only_invalid_frame(seed):
    random = Random(seed)
    originals = [EXTENDED, *(foreign(*batch(MESSAGES, compression=one)) for one in COMPRESS)]
    for _ in range(2_000):
        damaged = bytearray(random.choice(originals))
        for _ in range(random.randint(1, 3)):
            damaged[random.randrange(len(damaged))] = random.choice([0, 1, 2, 0x7F, 0xFF])
        with suppress(InvalidFrame):
            EntryView(damaged, verify=False).verify_messages()
            view = EntryView(damaged, verify=False)
            assert len(view.payloads()) == len(view.keys()) == view.count
