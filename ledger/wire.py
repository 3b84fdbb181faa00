"""The frames between a broker and a bookie.

    frame body   u8 kind | u64 request id | payload            all integers big-endian
    READ         u64 ledger | i64 first entry | u32 max entries | u32 max bytes | u8 flags
                 flags: 1 fence, 2 a `StripeFilter` follows:
                 u32 stripe entries | u8 ensemble size | u64 mask
    READ_REPLY   u8 status | u32 count | count x
                 (i64 entry | i64 LAC | u32 digest | u32 length | body)
    READ_LAC     u64 ledger | u8 flags
    READ_LAC_REPLY  u8 status | i64 LAC | i64 last entry

The handshake frames are in `ledger.handshake`, those of adds in `ledger.add_frames`, and those of
an erasure in `ledger.erasure_call`. The codec does no I/O. The bodies of read replies are copied.
Every decoder raises InvalidFrame on malformed bytes.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum
from itertools import pairwise
from typing import Final

from crc32c import crc32c

from ledger.entry_group import encode_group, entry_offsets, table_bytes
from magnetar.errors import InvalidFrame
from magnetar.ids import NO_ENTRY_ID, EntryId, LedgerId
from magnetar.runtime.network import Buffer

MAX_FRAME_BYTES: Final = 32 << 20
"""The maximum length of a frame body, checked before memory is allocated."""

PROTOCOL_VERSION_MIN: Final = 1
PROTOCOL_VERSION_MAX: Final = 1


class Kind(IntEnum):
    """The type of a frame. Earlier releases used 16, 17 and 22, so do not use those again."""

    HELLO = 1
    CHALLENGE = 2
    PROOF = 3
    WELCOME = 4
    ERROR = 5
    READ = 18
    READ_REPLY = 19
    READ_LAC = 20
    READ_LAC_REPLY = 21
    ADD_RECORDS = 23
    ADD_RECORDS_REPLY = 24
    ERASE = 25
    ERASE_REPLY = 26


class Status(IntEnum):
    """The status in a bookie's reply. Only NO_ENTRY and NO_LEDGER prove that data is absent."""

    OK = 0
    FENCED = 1
    NO_ENTRY = 2
    NO_LEDGER = 3
    READ_ONLY = 4
    BODY_CONFLICT = 5
    UNKNOWN = 6
    UNAUTHORIZED = 7
    BAD_REQUEST = 8
    OVERLOADED = 9
    DAMAGED = 10
    """The bookie has the entry but cannot read it."""


NEGATIVES: Final = frozenset((Status.NO_ENTRY, Status.NO_LEDGER))
"""The statuses that prove an entry is absent. After any other error, the entry may still exist."""

_HEADER = struct.Struct(">BQ")
_READ = struct.Struct(">BQQqIIB")
_STRIPE_FILTER = struct.Struct(">IBQ")
_READ_REPLY = struct.Struct(">BQBI")
_STORED = struct.Struct(">qqII")
_READ_LAC = struct.Struct(">BQQB")
_READ_LAC_REPLY = struct.Struct(">BQBqq")
DIGESTED_FIELDS: Final = struct.Struct(">QqqI")

_FENCE_FLAG = 1
_STRIPES_FLAG = 2
_STATUSES: Final = {int(status): status for status in Status}


def entry_digest(
    ledger_id: LedgerId,
    entry_id: EntryId,
    last_add_confirmed: EntryId,
    body: Buffer,
    count: int = 1,
) -> int:
    """Return the CRC32C of the entry's ids, LAC and body.

    The ids are included so that a body stored under the wrong id fails the check. So is the
    `count` of a group, which therefore cannot pass as one entry.
    """
    place = DIGESTED_FIELDS.pack(ledger_id, entry_id, last_add_confirmed, len(body))
    return crc32c(body, crc32c(place, count - 1))


@dataclass(slots=True)
class AddRequest:
    """A request to store one entry, or a group of `count` entries from `entry_id` on.

    `recovery` marks an add by ledger recovery, which even a fenced ledger accepts (R9). `state`
    marks an add of topic state, such as consumers' acknowledgements. A nearly full bookie still
    accepts topic state, so that consumers can drain the backlog.

    The dataclass is not frozen, for speed: every entry needs a request, and a frozen dataclass
    takes three times as long to create.
    """

    ledger_id: LedgerId
    entry_id: EntryId
    last_add_confirmed: EntryId
    recovery: bool
    body: Buffer
    digest: int
    state: bool = False
    count: int = 1

    @classmethod
    def make(
        cls,
        ledger_id: LedgerId,
        entry_id: EntryId,
        last_add_confirmed: EntryId,
        body: Buffer,
        recovery: bool = False,
        state: bool = False,
    ) -> AddRequest:
        """Create a request and compute its digest."""
        digest = entry_digest(ledger_id, entry_id, last_add_confirmed, body)
        return cls(ledger_id, entry_id, last_add_confirmed, recovery, body, digest, state)

    @classmethod
    def of_entries(
        cls,
        ledger_id: LedgerId,
        first_entry_id: EntryId,
        last_add_confirmed: EntryId,
        entries: Sequence[Buffer],
        state: bool = False,
    ) -> AddRequest:
        """Create the request for a writer's next entries. Several make a group."""
        count = len(entries)
        body = entries[0] if count == 1 else encode_group(entries)
        digest = entry_digest(ledger_id, first_entry_id, last_add_confirmed, body, count)
        return cls(ledger_id, first_entry_id, last_add_confirmed, False, body, digest, state, count)

    @property
    def entry_bytes(self) -> int:
        """The total size of the entries."""
        return len(self.body) - table_bytes(self.count)

    def verify(self) -> bool:
        """Return whether the digest is correct."""
        return self.digest == entry_digest(
            self.ledger_id, self.entry_id, self.last_add_confirmed, self.body, self.count
        )

    def singles(self) -> list[AddRequest]:
        """Return one request for each entry. Verify a received group first."""
        if self.count == 1:
            return [self]
        places = enumerate(pairwise(entry_offsets(self.body, self.count)), self.entry_id)
        return [
            AddRequest.make(
                self.ledger_id,
                EntryId(entry_id),
                self.last_add_confirmed,
                self.body[start:end],
                self.recovery,
                self.state,
            )
            for entry_id, (start, end) in places
        ]


OnStatus = Callable[[Status], None]


@dataclass(frozen=True, slots=True)
class StripeFilter:
    """Selects the entries of some write sets. `mask` has a bit for each write set (R3)."""

    stripe_entries: int
    ensemble_size: int
    mask: int

    def includes(self, entry_id: int) -> bool:
        return bool(self.mask >> (entry_id // self.stripe_entries % self.ensemble_size) & 1)

    def after(self, entry_id: int) -> int:
        """Return the id of the next selected entry. The filter must select some."""
        entry_id += 1
        while not self.includes(entry_id):
            entry_id += self.stripe_entries - entry_id % self.stripe_entries
        return entry_id


@dataclass(frozen=True, slots=True)
class ReadRequest:
    """A request for consecutive entries. If `fence` is true, the ledger is fenced first (R11).

    With `stripes`, the bookie skips the other entries, but they count towards `max_entries`. The
    filter must include the first entry.
    """

    ledger_id: LedgerId
    first_entry_id: EntryId
    max_entries: int
    max_bytes: int
    fence: bool = False
    stripes: StripeFilter | None = None

    def entry_ids(self) -> Iterator[int]:
        """Return the ids of the requested entries, in ascending order."""
        span = range(self.first_entry_id, self.first_entry_id + self.max_entries)
        return iter(span) if self.stripes is None else filter(self.stripes.includes, span)


@dataclass(frozen=True, slots=True)
class ReadLacRequest:
    """A request for the highest LAC that a bookie knows for a ledger.

    If `fence` is true, the ledger is fenced first (R8).
    """

    ledger_id: LedgerId
    fence: bool = False


@dataclass(frozen=True, slots=True)
class LedgerEntry:
    """An entry as a bookie stores it."""

    entry_id: EntryId
    last_add_confirmed: EntryId
    body: bytes
    digest: int

    def verify(self, ledger_id: LedgerId) -> bool:
        """Return whether the digest is correct for this ledger."""
        return self.digest == entry_digest(
            ledger_id, self.entry_id, self.last_add_confirmed, self.body
        )


@dataclass(frozen=True, slots=True)
class ReadReply:
    """The reply to a read: the first of the requested entries, with none left out.

    If the reply has no entries, `status` says why.
    """

    status: Status
    entries: tuple[LedgerEntry, ...] = ()


@dataclass(frozen=True, slots=True)
class ReadLacReply:
    """A bookie's highest LAC and highest entry id for a ledger. -1 means that there is none."""

    status: Status
    last_add_confirmed: EntryId = NO_ENTRY_ID
    last_entry_id: EntryId = NO_ENTRY_ID


Message = ReadRequest | ReadReply | ReadLacRequest | ReadLacReply


def encode_read(request_id: int, request: ReadRequest) -> bytes:
    stripes = request.stripes
    frame = _READ.pack(
        Kind.READ,
        request_id,
        request.ledger_id,
        request.first_entry_id,
        request.max_entries,
        request.max_bytes,
        request.fence * _FENCE_FLAG | (stripes is not None) * _STRIPES_FLAG,
    )
    if stripes is None:
        return frame
    return frame + _STRIPE_FILTER.pack(stripes.stripe_entries, stripes.ensemble_size, stripes.mask)


def decode_read(frame: memoryview) -> ReadRequest:
    """Decode a read request, which must be for at least one entry."""
    stripes = None
    if len(frame) == _READ.size + _STRIPE_FILTER.size:
        stripes = StripeFilter(*_STRIPE_FILTER.unpack_from(frame, _READ.size))
        frame = frame[: _READ.size]
    _, _, ledger_id, first, max_entries, max_bytes, flags = _unpack(_READ, frame)
    if stripes and not (
        stripes.stripe_entries and stripes.ensemble_size and stripes.includes(first)
    ):
        raise InvalidFrame(f"invalid READ frame: its filter excludes its first entry {first}")
    if first < 0 or max_entries < 1 or flags & ~_FENCE_FLAG != (_STRIPES_FLAG if stripes else 0):
        raise InvalidFrame(
            f"invalid READ frame: a field is out of range (first entry {first}, entry count"
            f" {max_entries}, flags {flags})"
        )
    return ReadRequest(
        LedgerId(ledger_id),
        EntryId(first),
        max_entries,
        max_bytes,
        bool(flags & _FENCE_FLAG),
        stripes,
    )


def encode_read_reply(request_id: int, reply: ReadReply) -> list[Buffer]:
    """Encode a read reply as the parts of one frame, without copying the bodies."""
    entries = reply.entries
    parts: list[Buffer] = [
        _READ_REPLY.pack(Kind.READ_REPLY, request_id, reply.status, len(entries))
    ]
    for entry in entries:
        body = entry.body
        parts.append(
            _STORED.pack(entry.entry_id, entry.last_add_confirmed, entry.digest, len(body))
        )
        parts.append(body)
    return parts


def decode_read_reply(frame: memoryview) -> ReadReply:
    """Decode a read reply and copy its bodies. Check the entry ids, but not the digests."""
    if len(frame) < _READ_REPLY.size:
        raise InvalidFrame(
            f"invalid READ_REPLY frame: expected at least {_READ_REPLY.size} bytes, got"
            f" {len(frame)}"
        )
    _, _, status, count = _READ_REPLY.unpack_from(frame)
    at = _READ_REPLY.size
    entries: list[LedgerEntry] = []
    for _ in range(count):
        if len(frame) < at + _STORED.size:
            raise InvalidFrame("invalid READ_REPLY frame: an entry header is truncated")
        entry_id, confirmed, digest, length = _STORED.unpack_from(frame, at)
        at += _STORED.size
        if len(frame) < at + length:
            raise InvalidFrame("invalid READ_REPLY frame: an entry body is truncated")
        if entries and entry_id <= entries[-1].entry_id:
            raise InvalidFrame("invalid READ_REPLY frame: the entries are out of order")
        entries.append(
            LedgerEntry(
                EntryId(entry_id), EntryId(confirmed), bytes(frame[at : at + length]), digest
            )
        )
        at += length
    if at != len(frame):
        raise InvalidFrame("invalid READ_REPLY frame: extra bytes after the last entry")
    return ReadReply(status_of(status), tuple(entries))


def encode_read_lac(request_id: int, request: ReadLacRequest) -> bytes:
    flags = _FENCE_FLAG if request.fence else 0
    return _READ_LAC.pack(Kind.READ_LAC, request_id, request.ledger_id, flags)


def decode_read_lac(frame: memoryview) -> ReadLacRequest:
    _, _, ledger_id, flags = _unpack(_READ_LAC, frame)
    if flags & ~_FENCE_FLAG:
        raise InvalidFrame(f"invalid READ_LAC frame: unknown flags {flags}")
    return ReadLacRequest(LedgerId(ledger_id), bool(flags & _FENCE_FLAG))


def encode_read_lac_reply(request_id: int, reply: ReadLacReply) -> bytes:
    return _READ_LAC_REPLY.pack(
        Kind.READ_LAC_REPLY, request_id, reply.status, reply.last_add_confirmed, reply.last_entry_id
    )


def decode_read_lac_reply(frame: memoryview) -> ReadLacReply:
    _, _, status, confirmed, last_entry = _unpack(_READ_LAC_REPLY, frame)
    if confirmed < -1 or last_entry < -1:
        raise InvalidFrame(
            f"invalid READ_LAC_REPLY frame: LAC {confirmed} or last entry {last_entry} is below -1"
        )
    return ReadLacReply(status_of(status), EntryId(confirmed), EntryId(last_entry))


def peek(frame: memoryview) -> tuple[int, int]:
    """Return the kind and request id of any frame. The kind may be unknown to this version."""
    if len(frame) < _HEADER.size:
        raise InvalidFrame(
            f"invalid frame: expected at least {_HEADER.size} bytes, got {len(frame)}"
        )
    kind, request_id = _HEADER.unpack_from(frame)
    return kind, request_id


_DECODERS: Final[dict[int, Callable[[memoryview], Message]]] = {
    Kind.READ: decode_read,
    Kind.READ_REPLY: decode_read_reply,
    Kind.READ_LAC: decode_read_lac,
    Kind.READ_LAC_REPLY: decode_read_lac_reply,
}


def decode_message(frame: memoryview) -> tuple[int, Message]:
    """Decode a frame that holds a read or its reply, and return its request id and message."""
    kind, request_id = peek(frame)
    decoder = _DECODERS.get(kind)
    if decoder is None:
        raise InvalidFrame(f"invalid frame: unknown kind {kind}")
    return request_id, decoder(frame)


def _unpack(layout: struct.Struct, frame: memoryview) -> tuple[int, ...]:
    if len(frame) != layout.size:
        raise InvalidFrame(f"invalid frame: expected {layout.size} bytes, got {len(frame)}")
    values: tuple[int, ...] = layout.unpack(frame)
    return values


def status_of(value: int) -> Status:
    """Convert a status code. A code that this version does not know becomes UNKNOWN (R16)."""
    return _STATUSES.get(value, Status.UNKNOWN)
