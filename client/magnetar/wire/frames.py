"""Hand-written protobuf codecs for the fields that carry messages: batches in `ProduceRequest`,
deliveries in `ConsumeReply`, and data in `MultiplexFrame`.

They are faster than the generated protobuf code, which would copy every entry twice per hop. The
decoders of batches and deliveries return None for a frame that contains anything else, and the
caller then uses the generated code.
"""

import struct
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from google.protobuf.message import DecodeError

from magnetar.errors import InvalidFrame
from magnetar.wire import broker_pb2 as pb

Buffer = bytes | bytearray | memoryview

_FIELD_1 = b"\x0a"  # MultiplexFrame.data
_FIELD_2 = b"\x12"  # ProduceRequest.batches and ConsumeReply.deliveries: field 2, bytes
_MASK_64 = (1 << 64) - 1
_START = struct.Struct("BBB")
"""The tag of a field, and a length that takes two bytes."""
_pack_start = _START.pack
_read_start = _START.unpack_from


class Delivered(NamedTuple):
    """The fields of a `Delivery` message. `entry` may be a view into the frame."""

    ledger_id: int
    entry_id: int
    entry: Buffer
    skip: bytes = b""
    redelivery_count: int = 0
    epoch: int = 0
    picked: bytes = b""
    suspects: bytes = b""
    last_chance: bool = False


def _varint(number: int) -> bytes:
    number &= _MASK_64
    if number < 0x80:
        return bytes((number,))
    if number < 0x4000:
        return bytes((number & 0x7F | 0x80, number >> 7))
    encoded = bytearray()
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def _read_varint(buffer: Buffer, at: int, end: int) -> tuple[int, int]:
    value = shift = 0
    while at < end:
        byte = buffer[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value & _MASK_64, at
        shift += 7
        if shift > 63:
            break
    raise InvalidFrame("invalid frame: a varint is truncated or too long")


def encode_batches(batches: Iterable[Buffer]) -> bytes:
    """Encode a `ProduceRequest` that contains only batches."""
    parts: list[Buffer] = []
    for batch in batches:
        if 0x80 <= (size := len(batch)) < 0x4000:
            parts += (_pack_start(0x12, size & 0x7F | 0x80, size >> 7), batch)
        else:
            parts += (_FIELD_2, _varint(size), batch)
    return b"".join(parts)


def _fields_2(frame: bytes) -> list[memoryview] | None:
    view, at, end, found = memoryview(frame), 0, len(frame), []
    while at < end:
        if frame[at] != 0x12:
            return None
        length, at = _read_varint(frame, at + 1, end)
        if at + length > end:
            raise InvalidFrame("invalid frame: a field extends past the end of the frame")
        found.append(view[at : at + length])
        at += length
    return found


def decode_batches(frame: bytes) -> list[memoryview] | None:
    """Return views of the batches in a `ProduceRequest`, or None if it has any other field."""
    size = len(frame) - 3
    if 0x80 <= size < 0x4000 and _read_start(frame) == (0x12, size & 0x7F | 0x80, size >> 7):
        return [memoryview(frame)[3:]]  # one small batch, whose length takes two bytes
    return _fields_2(frame) if frame else None


def decode_only_receipt(frame: bytes) -> pb.Receipt | None:
    """Return the receipt of a `ProduceReply` that has one short one and nothing else, or None."""
    if not (2 < len(frame) < 0x82 and frame[0] == 0x12 and frame[1] == len(frame) - 2):
        return None
    try:
        return pb.Receipt.FromString(frame[2:])
    except DecodeError:
        return None


def encode_single(stream_id: int, payload: bytes) -> bytes:
    """Encode a `MultiplexFrame` that has one payload and no other field."""
    length = _varint(len(payload))
    return b"".join((b"\x10", _varint(stream_id), b"\x18", length, _FIELD_1, length, payload))


def decode_single(encoded: bytes) -> tuple[int, bytes] | None:
    """Return the stream id and payload of a frame from `encode_single`, or None for any other."""
    if not encoded.startswith(b"\x10"):
        return None
    stream_id, tag_at = _read_varint(encoded, 1, end := len(encoded))
    if not encoded.startswith(b"\x18", tag_at):
        return None
    length, at = _read_varint(encoded, tag_at + 1, end)
    data_at = 2 * at - tag_at
    if data_at + length != end or encoded[at:data_at] != _FIELD_1 + encoded[tag_at + 1 : at]:
        return None
    return stream_id, encoded[data_at:]


def encode_multiplex(frame: pb.MultiplexFrame, payloads: Sequence[bytes]) -> bytes:
    """Encode a `MultiplexFrame` with these payloads. This sets `frame.lengths`."""
    if not payloads:
        return frame.SerializeToString()
    lengths = [*map(len, payloads)]
    frame.lengths.extend(lengths)
    return b"".join((_FIELD_1, _varint(sum(lengths)), *payloads, frame.SerializeToString()))


def decode_multiplex(encoded: bytes) -> tuple[pb.MultiplexFrame, list[bytes]]:
    """Return a `MultiplexFrame` and its payloads. Raises InvalidFrame."""
    data, at, end = encoded, 0, 0
    if encoded.startswith(_FIELD_1):
        length, at = _read_varint(encoded, 1, len(encoded))
        end = at + length
    try:
        frame = pb.MultiplexFrame.FromString(encoded[end:])
    except DecodeError as error:
        raise InvalidFrame(f"invalid MultiplexFrame: {error}") from error
    if later := frame.data:  # protobuf allows any order of fields
        data, at, end = later, 0, len(later)
    lengths = frame.lengths[:]
    if end > len(data) or sum(lengths) != end - at or len(lengths) != len(frame.stream_ids):
        raise InvalidFrame(
            "invalid MultiplexFrame: `lengths` must add up to the size of `data`, and have as many"
            " values as `stream_ids`"
        )
    return frame, [data[at : (at := at + length)] for length in lengths]


def encode_deliveries(deliveries: Sequence[Delivered]) -> bytes:
    """Encode a `ConsumeReply` that contains only deliveries."""
    return b"".join([part for delivery in deliveries for part in delivery_parts(delivery)])


def delivery_parts(delivery: Delivered) -> tuple[bytes, Buffer, bytes]:
    """Encode one delivery of a `ConsumeReply`: what precedes its entry, the entry, and the rest."""
    ledger_id, entry_id, entry, skip, redelivery_count, epoch, picked, suspects, is_last = delivery
    head = (b"\x08" + _varint(ledger_id) if ledger_id else b"") + (
        b"\x10" + _varint(entry_id) if entry_id else b""
    )
    if len(entry):
        head += b"\x1a" + _varint(len(entry))
    tail = b"\x22" + _varint(len(skip)) + skip if skip else b""
    if redelivery_count:
        tail += b"\x28" + _varint(redelivery_count)
    if epoch:
        tail += b"\x30" + _varint(epoch)
    if picked:
        tail += b"\x3a" + _varint(len(picked)) + picked
    if suspects:
        tail += b"\x42" + _varint(len(suspects)) + suspects
    if is_last:
        tail += b"\x48\x01"
    size = len(head) + len(entry) + len(tail)
    return _FIELD_2 + _varint(size) + head, entry, tail


def decode_deliveries(frame: bytes) -> list[Delivered] | None:
    """Return the deliveries in a `ConsumeReply`, or None if it has any other field."""
    bodies = _fields_2(frame) if frame else None
    return None if bodies is None else [_delivery(body) for body in bodies]


def _delivery(body: memoryview) -> Delivered:
    at, end = 0, len(body)
    numbers = [0, 0, 0, 0, 0, 0, 0]
    entry: Buffer = b""
    skip = picked = b""
    while at < end:
        tag = body[at]
        number, at = _read_varint(body, at + 1, end)
        if tag in (0x1A, 0x22, 0x3A):
            if at + number > end:
                raise InvalidFrame("invalid delivery: a field extends past the end of the delivery")
            if tag == 0x1A:
                entry = body[at : at + number]
            elif tag == 0x22:
                skip = bytes(body[at : at + number])
            else:
                picked = bytes(body[at : at + number])
            at += number
        elif tag in (0x08, 0x10, 0x28, 0x30):
            numbers[tag >> 3] = number
        else:
            return _generated_delivery(bytes(body))
    entry_id = numbers[2] - (1 << 64) if numbers[2] >> 63 else numbers[2]
    return Delivered(numbers[1], entry_id, entry, skip, numbers[5] & 0xFFFFFFFF, numbers[6], picked)


def _generated_delivery(body: bytes) -> Delivered:
    """Decode a delivery with the generated protobuf code.

    This is the fallback if the delivery has a field that the hand-written decoder does not know.
    """
    try:
        delivery = pb.Delivery.FromString(body)
    except Exception as error:
        raise InvalidFrame(f"invalid delivery: {error}") from error
    return Delivered(
        delivery.ledger_id,
        delivery.entry_id,
        delivery.entry,
        delivery.skip,
        delivery.redelivery_count,
        delivery.epoch,
        delivery.picked,
        delivery.suspects,
        delivery.last_chance,
    )
