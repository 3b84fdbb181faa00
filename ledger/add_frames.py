"""The frames that carry the adds of many ledgers to a bookie.

    ADD_RECORDS        u32 count | count x u8 flags | count x record (`ledger.record_header`)
                       flags: 1 recovery, 2 state
    ADD_RECORDS_REPLY  count x u8 status

Each follows a kind and a request id, as in `ledger.wire`. A bookie appends the records to its log
unchanged, and replies once all have their outcome (R23).
"""

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from crc32c import crc32c

from ledger.entry_group import MAX_GROUP_ENTRIES, group_count
from ledger.record_header import (
    ADD_RECORD,
    CHECKED_FIELDS,
    RECORD_HEADER,
    RECORD_HEADER_BYTES,
    encode_record_header,
)
from ledger.wire import (
    DIGESTED_FIELDS,
    AddRequest,
    Kind,
    Status,
    status_of,
)
from magnetar.errors import InvalidFrame
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.network import Buffer

_COUNTED: Final = struct.Struct(">BQI")
_REPLY: Final = struct.Struct(">BQ")
_CHECKED_BYTES: Final = CHECKED_FIELDS.size
_MAX_ENTRY_ID: Final = 2**63 - MAX_GROUP_ENTRIES
_unpack_header: Final = RECORD_HEADER.unpack_from
_pack_place: Final = DIGESTED_FIELDS.pack

RECOVERY_FLAG: Final = 1
STATE_FLAG: Final = 2
BAD_DIGEST_FLAG: Final = 0x80
"""Marks a received add whose digest is wrong. It is never sent."""

HeaderFields = tuple[int, int, int, int, LedgerId, EntryId, EntryId, int, int]
"""The values of a `RECORD_HEADER`."""


OnStatuses = Callable[[Sequence[Status]], None]
"""Receives one bookie's status for each add of an `AddList`."""


class AddList:
    """Adds and their records, which are encoded once for all their bookies."""

    __slots__ = ("flags", "parts", "requests", "size_bytes")

    def __init__(self, requests: Iterable[AddRequest] = ()) -> None:
        self.requests: list[AddRequest] = []
        self.flags = bytearray()
        self.parts: list[Buffer] = []
        self.size_bytes = 0
        """The total size of the bodies."""
        for add in requests:
            self.append(add)

    def append(self, add: AddRequest) -> None:
        size_bytes = len(add.body)
        header = encode_record_header(
            ADD_RECORD,
            size_bytes,
            add.ledger_id,
            add.entry_id,
            add.last_add_confirmed,
            add.digest,
            add.count,
        )
        self.requests.append(add)
        self.flags.append(add.recovery * RECOVERY_FLAG | add.state * STATE_FLAG)
        self.parts += header, add.body
        self.size_bytes += size_bytes


def encode_add_records(request_id: int, lists: Iterable[AddList]) -> list[Buffer]:
    """Encode adds as the parts of one frame, without copying the bodies."""
    flags = bytearray()
    parts: list[Buffer] = [b""]
    for adds in lists:
        flags += adds.flags
        parts += adds.parts
    parts[0] = _COUNTED.pack(Kind.ADD_RECORDS, request_id, len(flags)) + flags
    return parts


@dataclass(slots=True)
class AddRecords:
    """The adds that a bookie has received, as the records of its log."""

    flags: bytearray
    """Those of each add in the frame, and `BAD_DIGEST_FLAG`."""
    headers: list[HeaderFields]
    data: memoryview
    """All records. It may be a view of the frame."""

    @classmethod
    def of(cls, requests: Sequence[AddRequest]) -> AddRecords:
        """Encode adds as records, and verify their digests."""
        adds = AddList(requests)
        flags = adds.flags
        parts = adds.parts
        for number, add in enumerate(requests):
            if not add.verify():
                flags[number] |= BAD_DIGEST_FLAG
        return cls(flags, [*map(RECORD_HEADER.unpack, parts[::2])], memoryview(b"".join(parts)))

    def request(self, number: int, offset: int) -> AddRequest:
        """Return a copy of the add with this number, whose record begins at `offset`."""
        _, _, extra_entries, length, ledger_id, entry_id, confirmed, digest, _ = self.headers[
            number
        ]
        start = offset + RECORD_HEADER_BYTES
        return AddRequest(
            ledger_id=ledger_id,
            entry_id=entry_id,
            last_add_confirmed=confirmed,
            recovery=self.flags[number] & RECOVERY_FLAG != 0,
            body=self.data[start : start + length].tobytes(),
            digest=digest,
            state=self.flags[number] & STATE_FLAG != 0,
            count=extra_entries + 1,
        )

    def requests(self) -> Iterator[AddRequest]:
        """Yield a copy of each add."""
        offset = 0
        for number in range(len(self.headers)):
            yield (add := self.request(number, offset))
            offset += RECORD_HEADER_BYTES + len(add.body)


def decode_add_records(frame: memoryview) -> tuple[int, AddRecords]:
    """Check every record of a frame, and return its request id and its adds.

    A wrong digest only marks its add. Any other fault raises InvalidFrame.
    """
    _, request_id, count = _COUNTED.unpack_from(frame) if len(frame) >= _COUNTED.size else (0, 0, 0)
    all_flags = bytearray(frame[_COUNTED.size : _COUNTED.size + count])
    data = frame[_COUNTED.size + count :]
    size_bytes = len(data)
    if not count or count * RECORD_HEADER_BYTES > size_bytes:
        raise _invalid(f"{len(frame)} bytes cannot hold {count} adds")
    if (flags := max(all_flags)) > RECOVERY_FLAG | STATE_FLAG:
        raise _invalid(f"unknown flags {flags}")
    headers: list[HeaderFields] = []
    end = 0
    for number in range(count):
        start, body = end, end + RECORD_HEADER_BYTES
        if body > size_bytes:
            raise _invalid(f"record {number} is truncated")
        header = _unpack_header(data, start)
        kind, stored_flags, extra_entries, length, ledger_id, entry_id, confirmed, digest, crc = (
            header
        )
        if crc != crc32c(data[start : start + _CHECKED_BYTES]):
            raise _invalid(f"the header of record {number} has a wrong checksum")
        if kind != ADD_RECORD or stored_flags or not -1 <= confirmed < entry_id <= _MAX_ENTRY_ID:
            raise _invalid(
                f"a field of record {number} is out of range (kind {kind}, flags {stored_flags},"
                f" entry id {entry_id}, last add confirmed {confirmed})"
            )
        end = body + length
        # This is `entry_digest`, without the cost of its call.
        place = crc32c(_pack_place(ledger_id, entry_id, confirmed, length), extra_entries)
        if digest != crc32c(data[body:end], place):
            all_flags[number] |= BAD_DIGEST_FLAG
        elif extra_entries and group_count(data[body:end]) != extra_entries + 1:
            raise _invalid(
                f"the group in record {number} does not have {extra_entries + 1} entries"
            )
        headers.append(header)
    if end != size_bytes:
        raise _invalid(f"expected {end} bytes of records, got {size_bytes}")
    return request_id, AddRecords(all_flags, headers, data)


def _invalid(problem: str) -> InvalidFrame:
    return InvalidFrame(f"invalid ADD_RECORDS frame: {problem}")


def encode_add_records_reply(request_id: int, statuses: bytes | bytearray) -> bytes:
    return _REPLY.pack(Kind.ADD_RECORDS_REPLY, request_id) + statuses


def decode_add_records_reply(frame: memoryview) -> list[Status]:
    """Return the status of each add."""
    codes = bytes(frame[_REPLY.size :])
    if codes.count(Status.OK) == len(codes):
        return [Status.OK] * len(codes)
    return [*map(status_of, codes)]
