"""The stored formats of offloading: golden fixtures, damaged objects, and long ledger lists."""

import json
import struct
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from crc32c import crc32c

from ledger.offload.layout import Block, ObjectBuilder, ObjectDamaged, decode_index, tail_bytes
from metadata import paths
from metadata.embedded.store import EmbeddedStore
from metadata.ledger_pages import PAGE_LEDGERS, decode_page, encode_page
from metadata.offloads import (
    EntrySummary,
    ObjectStoreRecord,
    Offload,
    decode_object_store,
    encode_object_store,
)
from metadata.topics import LedgerInfo, TopicRecord, TopicRepository, decode_topic, encode_topic
from metadata.unclaimed_ledgers import Claim, UnclaimedLedgers

GOLDEN = Path(__file__).parent / "golden"
TOPIC = "persistent://t/n/Zoë"
BODIES = [b"first", b"", b"a longer entry than a block", b"\x00\xff", b"last"]
OFFLOAD = Offload("0-00000000000000ab", 900, 5, EntrySummary(10, 2, 3), EntrySummary(14, 1, 4))
INFOS = (
    LedgerInfo(7, 3, 800, 10, 4, 4, offload=replace(OFFLOAD, on_bookies=False)),
    LedgerInfo(8, 3, 800, 10, 4, 4, offload=OFFLOAD),
    LedgerInfo(9, 1, 20, 15, 6, 6),
)
RECORDS = {
    "topic": (
        TopicRecord(TOPIC, ledgers=INFOS, last_ledger_id=9, offload_below=10),
        encode_topic,
        decode_topic,
    ),
    "page": (INFOS, encode_page, decode_page),
    "object store": (
        ObjectStoreRecord("c1", "marker-0-00000000000000cd", known_below=10),
        encode_object_store,
        decode_object_store,
    ),
    "object store after a takeover": (
        ObjectStoreRecord("c1", "marker-0-00000000000000cd", taken=("0", "1f"), taken_by="2e"),
        encode_object_store,
        decode_object_store,
    ),
}


def built() -> bytes:
    builder = ObjectBuilder(7, TOPIC, 2, 16, lambda body: EntrySummary(len(body), 2, 1 << 40))
    return b"".join(builder.add(BODIES)) + builder.finish()


def entries_in(content: bytes) -> list[bytes]:
    blocks = decode_index(content).blocks
    parts = (Block(one, content[one.offset : one.offset + one.size_bytes]) for one in blocks)
    return [body for block in parts for body in block.entries()]


def test_an_object_keeps_its_bytes():
    stored = bytes.fromhex((GOLDEN / "offloaded_object.v1.txt").read_text())
    index = decode_index(stored)

    assert built() == stored and entries_in(stored) == BODIES
    assert (index.ledger_id, index.topic, index.first_entry, index.end_entry) == (7, TOPIC, 2, 7)
    assert (index.object_bytes, index.last) == (len(stored), (4, 2, 1 << 40))


@pytest.mark.parametrize("name", RECORDS)
def test_a_record_keeps_its_bytes(name):
    record, encode, decode = RECORDS[name]
    stored = json.loads((GOLDEN / "offload_records.json").read_text())[name].encode()
    assert (decode(stored), encode(record)) == (record, stored)


async def test_a_running_adoption_keeps_its_bytes():
    store = EmbeddedStore.open(None)
    unclaimed = UnclaimedLedgers(session := store.open_session())
    await unclaimed.report(7)
    await unclaimed.begin_adoption(7, 5)
    stored = json.loads((GOLDEN / "offload_records.json").read_text())["adoption"].encode()

    assert (await session.get(paths.unclaimed_ledger(7))).value == stored
    assert await unclaimed.claims() == {7: Claim.ADOPTING}
    await store.close()


def test_every_flipped_bit_and_every_cut_is_noticed():
    content = built()
    for at in range(len(content)):
        changed = bytearray(content)
        changed[at] ^= 1 << at % 8
        for damaged in (bytes(changed), content[:at]):
            with pytest.raises(ObjectDamaged):
                entries_in(damaged)


def test_wrong_bytes_with_right_checksums_raise_no_other_error():
    content, chance, refused = built(), Random(1), 0
    start, info = len(content) - tail_bytes(content), decode_index(content).blocks[0]
    for _ in range(1_000):
        index, block = bytearray(content[start:-13]), bytearray(content[: info.size_bytes])
        for data in (index, block):
            data[chance.randrange(len(data))] = chance.choice([0, 1, 255, chance.randrange(256)])
        del index[chance.randrange(4 * len(index)) :]
        trailer = struct.pack(">II", len(index), crc32c(index)) + content[-5:]
        try:
            entries_in(content[:start] + index + trailer)
            entries = Block(replace(info, checksum=crc32c(block)), bytes(block)).entries()
            assert sum(len(one) + 4 for one in entries) == len(block)
        except ObjectDamaged:
            refused += 1
    assert 100 < refused < 900


async def test_offloading_a_ledger_writes_no_more_metadata_in_a_longer_topic(monkeypatch):
    """The values are as long as they get after a restore."""
    big, store, sizes = 10**15, EmbeddedStore.open(None), []
    session = store.open_session()
    summary = EntrySummary(big, 1_000, 10**12)
    offload = Offload(f"{big:x}-{'f' * 16}", 1 << 30, 10**12, summary, summary, False)
    for method in ("create", "put"):

        def counted(path, value, *rest, write=getattr(session, method), **options):  # noqa: B008
            sizes.append(len(value))
            return write(path, value, *rest, **options)

        monkeypatch.setattr(session, method, counted)
    topics, written = TopicRepository(session), []
    for count in (3 * PAGE_LEDGERS - 1, 12 * PAGE_LEDGERS - 1):
        infos = [
            LedgerInfo(big + one, 10**6, 1 << 30, big, 10**12, 10**12, offload=offload)
            for one in range(count)
        ]
        await topics.create(TopicRecord(name := f"{TOPIC}{count}"))
        record, version = await topics.get(name)
        record = replace(record, ledgers=(replace(infos[0], offload=None), *infos[1:]))
        version = await topics.update(record, version)
        before = len(sizes)
        await topics.update(record.with_ledger(infos[0]), version)
        written.append(sum(sizes[before:]))
    await store.close()

    assert written[1] < written[0] * 1.01
    assert max(sizes) < 250_000
