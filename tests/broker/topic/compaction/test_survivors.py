"""What compaction keeps of other protocols' messages, and how it stores the result."""

import random

import pytest

from broker.topic.compaction.key_table import ABSENT, KeyTable
from broker.topic.compaction.survivors import Survivors, TombstoneRules
from broker.topic.log.compacted_entry import BLOCK_VERSION, CompactedEntry, parse_block
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.transaction_state import Ranges
from magnetar.entry import Prefix, encode_prefix, indexes_of, parse_header
from magnetar.errors import CorruptRecord
from tests.client.entry.pulsar_batches import batch, foreign, single


def entries_of(*batches: bytes) -> list[StoredEntry]:
    found, first = [], 0
    for number, one in enumerate(batches):
        count = parse_header(one).count
        found.append(
            StoredEntry(7, number, first, count, 1, encode_prefix(Prefix(1, 1, first)) + one)
        )
        first += count
    return found


def kept_of(entries: list[StoredEntry]) -> list[CompactedEntry]:
    survivors = Survivors(0, 100, b"", (), TombstoneRules(0, 0, 1 << 60), Ranges())
    assert all(map(survivors.scan, entries))
    kept = stored(map(survivors.keep, entries))
    again = Survivors(survivors.horizon, 1, b"", (), TombstoneRules(0, 0, 1 << 60), Ranges())
    return stored(map(again.keep, kept)) if survivors.has_due_tombstones else kept


def stored(kept) -> list[CompactedEntry]:
    return parse_block(BLOCK_VERSION + b"".join(one.encode() for one in kept if one))


def values_of(kept: list[CompactedEntry]) -> list[bytes]:
    return [one.view().payload(index) for one in kept for index in indexes_of(one.kept)]


def keyed(value: bytes, key: bytes, **fields) -> bytes:
    return foreign(*single(value, partition_key=key, **fields))


def test_an_empty_value_of_a_pulsar_producer_deletes_its_key():
    messages = [(b"1", {"partition_key": b"a"}), (b"2", {"partition_key": b"b"}), (b"", {})]
    entries = entries_of(foreign(*batch(messages)), keyed(b"", b"a"), keyed(b"3", b"c"))

    kept = kept_of(entries)

    assert values_of(kept) == [b"2", b"", b"3"]
    assert kept[-1].body == entries[-1].body


def test_keys_are_compared_as_bytes():
    in_base64 = keyed(b"2", b"YQ==", partition_key_is_base64=True)

    kept = kept_of(entries_of(keyed(b"1", b"a"), in_base64, keyed(b"3", b"YQ==")))

    assert values_of(kept) == [b"2", b"3"]


def test_chunks_stay_whole_and_so_does_the_tombstone_of_their_key():
    chunks = [keyed(part, b"a", chunks=2) for part in (b"first", b"second")]
    entries = entries_of(*chunks, keyed(b"1", b"a"), keyed(b"", b"a"), keyed(b"2", b"b"))

    kept = kept_of(entries)

    assert [one.body for one in kept] == [one.body for one in entries[:2] + entries[3:]]
    assert not any(one.tombstones for one in kept)


def test_a_batch_that_cannot_be_decoded_is_kept():
    metadata, payload = batch([(b"1", {"partition_key": b"a"})] * 2)
    entries = entries_of(foreign(metadata, payload[:-3]), keyed(b"2", b"a"))

    assert [(one.body, one.removed) for one in kept_of(entries)] == [(e.body, 0) for e in entries]


def test_a_full_table_equals_a_dictionary():
    chance, table, expected = random.Random(1), KeyTable(200, b"salt"), {}
    for ordinal in range(5_000):
        key = b"%d" % chance.randrange(200)
        assert table.put(key, ordinal) == expected.get(key, ABSENT)
        expected[key] = ordinal

    assert table.room == 0 and b"7" in table and b"other" not in table


GOLDEN = bytes.fromhex(
    "01"
    "0700000000000000 0200000000000000 6400000000000000 0500000000000000 5a00000000000000"
    "0600000000000000 09000000 04000000 01"
    "0401 0001 0501 626f6479"
)


def test_the_stored_block_stays_readable_and_a_truncated_one_is_refused():
    entry = CompactedEntry(StoredEntry(7, 2, 100, 9, 5, b""), b"body", 0x105, 0x104, 0x100, 6, 90)

    assert BLOCK_VERSION + entry.encode() == GOLDEN
    assert BLOCK_VERSION + parse_block(GOLDEN)[0].encode() == GOLDEN
    for size in range(len(GOLDEN)):
        with pytest.raises(CorruptRecord):
            parse_block(GOLDEN[:size])
