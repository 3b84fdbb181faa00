"""Encodes the deliveries of a run once for all consumers, and reads their acknowledgements."""

import struct
from typing import Final, cast

from broker.api.requests import EntryIds
from broker.api.single_ids import EARLY_CHUNK, INDEX_SHIFT
from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.frames import ledger_varint
from broker.protocols.pulsar.message_ids import LATEST
from broker.topic.dispatch.run_delivery import Entries, RunDelivery
from magnetar.entry import WireProtocol
from magnetar.entry.foreign import foreign_batch_of
from magnetar.varint import varint

COPIED_BYTES: Final = 2 << 10
"""The batch of a smaller entry is copied out of it, which is faster than a view."""
FRAME_OVERHEAD_BYTES: Final = 330
"""The memory that a `Frame` uses besides a copy of its batch."""

_PULSAR: Final = int(WireProtocol.PULSAR)
_HEAD: Final = struct.Struct(">II3sBBB")
"""The frame's two sizes, the start of `Command`, the size of `deliver`, and the start of its id."""
_COMMAND_START: Final = pb.Command(type=pb.Command.DELIVER_FIELD_NUMBER, deliver=pb.Deliver())
_BEFORE_SIZE: Final = _COMMAND_START.SerializeToString()[:-1]
_ID_TAG: Final = pb.Deliver(message_id=pb.MessageId()).SerializeToString()[0]
_ID_START: Final = b"\x08%b\x10"
"""A `MessageId` up to the value of its entry id."""
_MAX_PLAIN_ID: Final = min(EARLY_CHUNK, 1 << INDEX_SHIFT)
_parse_columns: Final = pb.AckColumns.FromString

Frame = tuple[bytes, bytes]
"""The bytes of a `deliver` before and after the consumer's own fields."""


class RunEncoder:
    """Encodes a consumer's `deliver` commands. Its own fields follow the id, which is shared."""

    def __init__(self, consumer_id: int, partition: int, epoch: int | None, max_bytes: int) -> None:
        own = pb.Deliver(consumer_id=consumer_id, redelivery_count=0, consumer_epoch=epoch)
        self._own = own.SerializeToString()
        self._id_end = pb.MessageId(partition=partition).SerializeToString()
        self._max_bytes = max_bytes
        self._form = RunEncoder, len(self._own), max_bytes

    def encode(self, delivery: RunDelivery) -> tuple[bytes, int] | None:
        """Return the frames for this consumer, and the size of their batches.

        Return None unless each entry is a batch of Pulsar that fits.
        """
        frames = delivery.encoded(self._form, self._encode)
        if len(frames) == 1 and (frame := frames[0]):
            return self._own.join(frame), len(frame[1])
        if None in frames:
            return None
        heads, batches = zip(*cast("list[Frame]", frames), strict=True)
        parts = [self._own] * (3 * len(frames))
        parts[0::3] = heads
        parts[2::3] = batches
        return b"".join(parts), sum(map(len, batches))

    def _encode(self, entries: Entries) -> tuple[list[Frame | None], int]:
        id_start = _ID_START % ledger_varint(entries[0].ledger_id)
        frames: list[Frame | None] = []
        memory_bytes = len(entries) * FRAME_OVERHEAD_BYTES
        for entry in entries:
            body = entry.body
            if len(body) < COPIED_BYTES:
                memory_bytes += len(body)
            else:
                body = cast("bytes", memoryview(body))
            protocol, _, batch = foreign_batch_of(body) or (0, 0, b"")
            if protocol != _PULSAR or len(batch) > self._max_bytes:
                frames.append(None)
                continue
            encoded = id_start + varint(entry.entry_id) + self._id_end
            size = 2 + len(encoded) + len(self._own)  # below 128, so that it takes one byte
            head = _HEAD.pack(
                8 + size + len(batch), 4 + size, _BEFORE_SIZE, size, _ID_TAG, len(encoded)
            )
            frames.append((head + encoded, batch))
        return frames, memory_bytes


def entry_ids_of(request: pb.Ack) -> EntryIds | None:
    """Return the acknowledged ids, if all of them name whole entries of one ledger."""
    ids = _parse_columns(request.SerializeToString()).message_ids
    ledger_ids = ids.ledger_id[:]
    entry_ids = ids.entry_id[:]
    if ids.pending or not len(request.message_ids) == len(ledger_ids) == len(entry_ids) > 0:
        return None
    is_plain = ledger_ids[0] < LATEST and max(entry_ids) < _MAX_PLAIN_ID
    is_one_ledger = ledger_ids.count(ledger_ids[0]) == len(ledger_ids)
    return EntryIds(ledger_ids[0], entry_ids) if is_plain and is_one_ledger else None
