"""The bookie protocol's frames round-trip, and malformed ones are rejected."""

import contextlib
from pathlib import Path

import pytest
from crc32c import crc32c
from hypothesis import given
from hypothesis import strategies as st

from ledger import add_frames, wire
from ledger.record_header import CHECKED_FIELDS, RECORD_HEADER_BYTES
from ledger.wire import (
    AddRequest,
    LedgerEntry,
    ReadLacReply,
    ReadLacRequest,
    ReadReply,
    ReadRequest,
    Status,
    StripeFilter,
)
from magnetar.errors import InvalidFrame
from magnetar.ids import EntryId, LedgerId

GOLDEN = Path(__file__).parent / "golden" / "bookie_frames.txt"
LEDGERS = st.integers(0, 2**63 - 1).map(LedgerId)
ENTRIES = st.integers(0, 2**62).map(EntryId)
STATUSES = st.sampled_from(list(Status))


def add(body: bytes = b"body", recovery: bool = False) -> AddRequest:
    return AddRequest.make(LedgerId(7), EntryId(5), EntryId(3), body, recovery)


def stored(entry_id: int, body: bytes) -> LedgerEntry:
    digest = wire.entry_digest(LedgerId(7), EntryId(entry_id), EntryId(entry_id - 1), body)
    return LedgerEntry(EntryId(entry_id), EntryId(entry_id - 1), body, digest)


def frames() -> dict[str, bytes]:
    reply = ReadReply(Status.OK, (stored(5, b"five"), stored(6, b"")))
    return {
        "read": wire.encode_read(11, ReadRequest(LedgerId(7), EntryId(5), 100, 65536, True)),
        "read reply": b"".join(bytes(part) for part in wire.encode_read_reply(11, reply)),
        "empty read reply": b"".join(
            bytes(part) for part in wire.encode_read_reply(12, ReadReply(Status.NO_ENTRY))
        ),
        "read lac": wire.encode_read_lac(13, ReadLacRequest(LedgerId(7), True)),
        "read lac reply": wire.encode_read_lac_reply(
            13, ReadLacReply(Status.OK, EntryId(4), EntryId(6))
        ),
    }


def test_golden_frames_never_change() -> None:
    kept = dict(line.split(" = ") for line in GOLDEN.read_text().splitlines() if line)
    reads = {name: frame for name, frame in kept.items() if "add" not in name}
    assert {name: frame.hex() for name, frame in frames().items()} == reads


def test_each_golden_frame_decodes() -> None:
    for name, frame in frames().items():
        request_id, _ = wire.decode_message(memoryview(frame))
        assert request_id >= 9, name


@given(LEDGERS, ENTRIES, st.binary(max_size=200), st.booleans())
def test_an_add_comes_back(
    ledger_id: LedgerId, entry_id: EntryId, body: bytes, recovery: bool
) -> None:
    request = AddRequest.make(ledger_id, entry_id, EntryId(entry_id - 1), body, recovery)
    frame = b"".join(add_frames.encode_add_records(4, [add_frames.AddList([request])]))
    (decoded,) = add_frames.decode_add_records(memoryview(frame))[1].requests()
    assert (decoded.ledger_id, decoded.entry_id, decoded.recovery, bytes(decoded.body)) == (
        ledger_id,
        entry_id,
        recovery,
        body,
    )
    assert decoded.verify()


@given(LEDGERS, ENTRIES, st.integers(1, 2**32 - 1), st.integers(0, 2**32 - 1), st.booleans())
def test_a_read_comes_back(
    ledger_id: LedgerId, first: EntryId, entries: int, size: int, fence: bool
) -> None:
    request = ReadRequest(ledger_id, first, entries, size, fence)
    assert wire.decode_read(memoryview(wire.encode_read(1, request))) == request


@given(STATUSES, ENTRIES, st.lists(st.binary(max_size=50), max_size=5))
def test_a_read_reply_comes_back(status: Status, first: EntryId, bodies: list[bytes]) -> None:
    entries = tuple(stored(first + at, body) for at, body in enumerate(bodies))
    reply = ReadReply(status, entries)
    frame = b"".join(bytes(part) for part in wire.encode_read_reply(1, reply))
    assert wire.decode_read_reply(memoryview(frame)) == reply


@given(st.binary(max_size=80))
def test_random_bytes_decode_or_are_refused(frame: bytes) -> None:
    with contextlib.suppress(InvalidFrame):
        wire.decode_message(memoryview(frame))


@given(st.sampled_from(sorted(frames())), st.data())
def test_truncated_frames_never_raise_anything_but_invalid_frame(
    name: str, data: st.DataObject
) -> None:
    frame = frames()[name]
    cut = frame[: data.draw(st.integers(0, len(frame) - 1))]
    with pytest.raises(InvalidFrame):
        wire.decode_message(memoryview(cut))


def test_a_misplaced_or_changed_body_fails_its_digest() -> None:
    request = add()
    request.body = b"bodi"
    assert not request.verify()
    assert not stored(5, b"five").verify(LedgerId(8))
    assert stored(5, b"five").verify(LedgerId(7))


def test_an_unknown_status_is_unknown() -> None:
    frame = add_frames.encode_add_records_reply(1, bytes([200]))
    assert add_frames.decode_add_records_reply(memoryview(frame)) == [Status.UNKNOWN]


def test_a_filtered_read_has_its_golden_bytes() -> None:
    request = ReadRequest(LedgerId(7), EntryId(5), 9, 100, stripes=StripeFilter(2, 6, 0b111))
    golden = bytes.fromhex(
        "12 0000000000000001 0000000000000007 0000000000000005 00000009 00000064 02"
        " 00000002 06 0000000000000007"
    )
    assert wire.encode_read(1, request) == golden
    assert wire.decode_read(memoryview(golden)) == request
    with pytest.raises(InvalidFrame):
        wire.decode_read(memoryview(golden[:-13]))


@pytest.mark.parametrize("fields", [(0, 6, 1), (1, 0, 1), (1, 6, 0), (1, 6, 2)])
def test_a_filter_must_include_the_first_entry(fields) -> None:
    request = ReadRequest(LedgerId(7), EntryId(0), 9, 100, stripes=StripeFilter(*fields))
    with pytest.raises(InvalidFrame):
        wire.decode_read(memoryview(wire.encode_read(1, request)))


def test_a_read_reply_out_of_order_is_refused() -> None:
    reply = ReadReply(Status.OK, (stored(7, b"seven"), stored(5, b"five")))
    frame = b"".join(bytes(part) for part in wire.encode_read_reply(1, reply))
    with pytest.raises(InvalidFrame):
        wire.decode_read_reply(memoryview(frame))


def records_frame() -> tuple[list[AddRequest], bytes]:
    state = AddRequest.make(LedgerId(8), EntryId(0), EntryId(-1), b"state", state=True)
    group = AddRequest.of_entries(9, 3, 2, [b"ab", b"", b"c"])
    adds = [add(), add(b"", recovery=True), state, group]
    return adds, b"".join(add_frames.encode_add_records(9, [add_frames.AddList(adds)]))


def test_the_golden_frames_of_records_never_change() -> None:
    adds, frame = records_frame()
    statuses = [Status.OK, Status.FENCED, Status.OVERLOADED, Status.OK]
    reply = add_frames.encode_add_records_reply(9, bytes(statuses))
    request_id, records = add_frames.decode_add_records(memoryview(frame))

    golden = GOLDEN.with_name("bookie_add_records.txt").read_text().split()
    assert [frame.hex(), reply.hex()] == golden
    assert (request_id, [*records.requests()]) == (9, adds)
    assert records == add_frames.AddRecords.of(adds)
    assert add_frames.decode_add_records_reply(memoryview(reply)) == statuses


def test_records_with_missing_or_extra_bytes_are_rejected() -> None:
    _, frame = records_frame()
    empty = b"".join(add_frames.encode_add_records(9, []))

    for wrong in (*(frame[:end] for end in range(len(frame))), frame + b"x", empty):
        with pytest.raises(InvalidFrame):
            add_frames.decode_add_records(memoryview(wrong))


def test_a_flipped_bit_in_a_body_marks_its_add_and_elsewhere_rejects_the_frame() -> None:
    adds, frame = records_frame()
    owners: list[int | None] = [None] * (4 + len(adds))
    for number, one in enumerate(adds):
        owners += [None] * RECORD_HEADER_BYTES + [number] * len(one.body)

    for at, owner in enumerate(owners, len(frame) - len(owners)):
        wrong = bytearray(frame)
        wrong[at] ^= 0x10
        if owner is None:
            with pytest.raises(InvalidFrame):
                add_frames.decode_add_records(memoryview(wrong))
        else:
            flags = add_frames.decode_add_records(memoryview(wrong))[1].flags
            marked = [n for n, one in enumerate(flags) if one & add_frames.BAD_DIGEST_FLAG]
            assert marked == [owner]


@pytest.mark.parametrize(
    "changed",
    [
        {"kind": 2},
        {"flags": 1},
        {"count": 3},
        {"entry": -1, "lac": -2},
        {"entry": 2**63 - 1},
        {"lac": 5},
        {"lac": -2},
        {"body": b"no group"},
    ],
)
def test_a_record_with_right_checksums_and_a_wrong_field_is_rejected(changed) -> None:
    body = AddRequest.of_entries(7, 5, 4, [b"a", b"b"]).body

    def decode(kind=1, flags=0, count=2, entry=5, lac=4, body=body) -> None:
        digest = wire.entry_digest(7, entry, lac, body, count)
        fields = CHECKED_FIELDS.pack(kind, flags, count - 1, len(body), 7, entry, lac, digest)
        start = add_frames.encode_add_records(1, [add_frames.AddList([add()])])[:1]
        frame = b"".join([*start, fields, crc32c(fields).to_bytes(4), body])
        add_frames.decode_add_records(memoryview(frame))

    decode()
    with pytest.raises(InvalidFrame):
        decode(**changed)
