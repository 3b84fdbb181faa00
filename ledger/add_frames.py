"""The frames that carry the adds of many ledgers to a bookie, on links that agreed on them.

    ADD_RECORDS        u32 count | count x u8 flags | count x record (`ledger.record_header`)
                       flags: 1 recovery, 2 state
    ADD_RECORDS_REPLY  count x u8 status
    ADD_BATCH          u32 count | count x (u64 ledger | i64 entry | i64 LAC | u8 flags |
                       u32 digest | u32 length) | bodies

Each follows a kind and a request id, as in `ledger.wire`. A bookie appends the records to its log
unchanged, and replies once all have their outcome (R23).

ADD_BATCH is for the servers of releases 0.3.0 to 0.5.0. Its adds have consecutive request ids, and
the flags and replies of ADD.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from ledger.record_header import (
    ADD_RECORD,
    RECORD_HEADER,
    RECORD_HEADER_BYTES,
    encode_record_header,
)
from ledger.wire import (
    RECOVERY_FLAG,
    STATE_FLAG,
    AddRequest,
    Kind,
    Status,
    add_flags,
    checked_add,
    status_of,
)
from magnetar.errors import InvalidFrame
from magnetar.runtime.network import Buffer

_COUNTED: Final = struct.Struct(">BQI")
_REPLY: Final = struct.Struct(">BQ")
_BATCHED_ADD: Final = struct.Struct(">QqqBII")


def encode_add_records(request_id: int, requests: Sequence[AddRequest]) -> list[Buffer]:
    """Encode adds as the parts of one frame, without copying the bodies."""
    flags = bytearray()
    parts: list[Buffer] = [_COUNTED.pack(Kind.ADD_RECORDS, request_id, len(requests)), flags]
    for add in requests:
        if not add.record_header:
            add.record_header = encode_record_header(
                ADD_RECORD,
                len(add.body),
                add.ledger_id,
                add.entry_id,
                add.last_add_confirmed,
                add.digest,
                add.count,
            )
        flags.append(add.recovery * RECOVERY_FLAG | add.state * STATE_FLAG)
        parts += add.record_header, add.body
    return parts


def decode_add_records(frame: memoryview) -> list[AddRequest]:
    count = _COUNTED.unpack_from(frame)[2]
    at = _COUNTED.size + count
    adds = []
    for flags in frame[_COUNTED.size : at]:
        _, _, more, length, ledger_id, entry_id, confirmed, digest, _ = RECORD_HEADER.unpack_from(
            frame, at
        )
        at += RECORD_HEADER_BYTES + length
        body = frame[at - length : at]
        adds.append(
            checked_add(ledger_id, entry_id, confirmed, flags | 4 * bool(more), digest, body)
        )
    return adds


def encode_add_records_reply(request_id: int, statuses: bytes | bytearray) -> bytes:
    return _REPLY.pack(Kind.ADD_RECORDS_REPLY, request_id) + statuses


def decode_add_records_reply(frame: memoryview) -> list[Status]:
    """Return the status of each add."""
    codes = bytes(frame[_REPLY.size :])
    if codes.count(Status.OK) == len(codes):
        return [Status.OK] * len(codes)
    return [*map(status_of, codes)]


def encode_add_batch(first_request_id: int, requests: Sequence[AddRequest]) -> list[Buffer]:
    """Encode adds as the parts of one frame, without copying the bodies."""
    pack = _BATCHED_ADD.pack
    headers = [
        pack(
            one.ledger_id,
            one.entry_id,
            one.last_add_confirmed,
            add_flags(one),
            one.digest,
            len(one.body),
        )
        for one in requests
    ]
    head = _COUNTED.pack(Kind.ADD_BATCH, first_request_id, len(requests))
    return [head + b"".join(headers), *[one.body for one in requests]]


def decode_add_batch(frame: memoryview) -> list[AddRequest]:
    """Decode a batch of adds, each as `decode_add` does."""
    count = _COUNTED.unpack_from(frame)[2] if len(frame) >= _COUNTED.size else 0
    at = _COUNTED.size + count * _BATCHED_ADD.size
    if not count or at > len(frame):
        raise InvalidFrame(
            f"invalid ADD_BATCH frame: {len(frame)} bytes cannot hold a batch of {count} adds"
        )
    requests = [
        checked_add(ledger_id, entry_id, confirmed, flags, digest, frame[at : (at := at + length)])
        for ledger_id, entry_id, confirmed, flags, digest, length in _BATCHED_ADD.iter_unpack(
            frame[_COUNTED.size : _COUNTED.size + count * _BATCHED_ADD.size]
        )
    ]
    if at != len(frame):
        raise InvalidFrame(f"invalid ADD_BATCH frame: expected {at} bytes, got {len(frame)}")
    return requests
