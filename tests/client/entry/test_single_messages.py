"""The shortcuts for single messages and foreign batches agree with the general codec."""

import pytest
from crc32c import crc32c

from magnetar.entry import WireProtocol, check, encode_batch, with_transaction
from magnetar.entry.encode import encode_message, wrap_foreign
from magnetar.entry.foreign import foreign_batch_of
from magnetar.entry.header import check_single
from magnetar.entry.prefix import encode_plain_prefix
from magnetar.errors import InvalidFrame


@pytest.mark.parametrize("name", ["", "p", "größe"])
@pytest.mark.parametrize("payload", [b"", b"x", bytes(9_000)], ids=len)
def test_a_single_message_has_the_bytes_and_the_header_of_a_batch(name, payload):
    encoded = encode_message(name, 7, payload, 1_234)

    assert encoded == encode_batch(name, 7, [payload], publish_time_ms=1_234)
    assert check_single(memoryview(encoded)) == check(encoded)


@pytest.mark.parametrize("has_right_checksum", [False, True])
def test_no_changed_or_cut_message_passes_unless_it_is_valid(has_right_checksum):
    valid = encode_message("name", 7, b"payload", 1_234)
    changed = [valid[:end] for end in range(len(valid))] + [valid + b"x"]
    for at in range(len(valid)):
        changed += [
            valid[:at] + bytes([valid[at] ^ 1 << bit]) + valid[at + 1 :] for bit in range(8)
        ]
    if has_right_checksum:
        changed = [crc32c(batch[4:]).to_bytes(4, "little") + batch[4:] for batch in changed]
    refused = 0

    for batch in changed:
        try:
            expected = check(batch)
        except InvalidFrame:
            expected = None
            refused += 1
        assert check_single(batch) in (expected, None)

    assert refused > len(changed) // 2


@pytest.mark.parametrize("ids", [None, (0, 0), (5, 9)])
@pytest.mark.parametrize("protocol", [WireProtocol.PULSAR, WireProtocol.KAFKA])
def test_a_foreign_batch_comes_with_its_header_and_is_found_in_its_entry(ids, protocol):
    batch, header = wrap_foreign(
        protocol, b"sent", "größe", ids, count=5, publish_time_ms=1_234, uncompressed_bytes=99
    )
    prefix = encode_plain_prefix(1, 2, 3)

    assert header == check(batch)
    assert foreign_batch_of(prefix + batch) == (protocol, 5, b"sent")
    assert foreign_batch_of(prefix + with_transaction(batch, 8)) == (protocol, 5, b"sent")


def test_other_batches_are_not_foreign():
    batch = encode_batch("p", 0, [b"\xff" * 9], publish_time_ms=1)
    prefix = encode_plain_prefix(1, 2, 3)

    assert foreign_batch_of(prefix + batch) is None
    assert foreign_batch_of(prefix + with_transaction(batch, 8)) is None
