"""Builds a batch from some messages of another batch, keeping their payloads and checksums."""

from collections.abc import Sequence
from itertools import compress, count
from typing import Final

from magnetar.entry.encode import Columns, encode_batch
from magnetar.entry.layout import COLUMNS, Flag
from magnetar.entry.view import EntryView
from magnetar.errors import InvalidArgument

_FEW_BITS: Final = 32
"""Up to this number of set bits, finding each is faster than reading all digits."""
_DIGIT_VALUES: Final = bytes(code == ord("1") for code in range(256))


def indexes_of(bits: int) -> list[int]:
    """Return the indexes of the set bits in ascending order, in linear time."""
    if bits < 0 or bits.bit_count() > _FEW_BITS:
        return [*compress(count(), f"{bits:b}".encode().translate(_DIGIT_VALUES)[::-1])]
    indexes = []
    while bits:
        indexes.append(index := bits.bit_length() - 1)
        bits ^= 1 << index
    return indexes[::-1]


def select(
    view: EntryView,
    indexes: Sequence[int],
    *,
    derived: bool = True,
    producer_name: str = "",
    sequence_shift: int = 0,
) -> bytes:
    """Encode a batch that contains only the messages at `indexes`.

    The indexes must be ascending and not empty. `derived` flags the batch as rebuilt by someone
    other than its producer. `producer_name`, if given, replaces the original name. `sequence_shift`
    is added to each sequence id.
    """
    if not indexes:
        raise InvalidArgument("a batch must contain at least one message")
    header = view.header
    flags, columns = header.flags, Columns()
    for column in COLUMNS:
        if flags & column.flag:
            setattr(columns, column.name, view.values(column, indexes))
    first = header.first_sequence_id
    places = map(view._place, indexes) if view.picked else indexes
    sequence_ids = columns.sequence_ids or [first + place for place in places]
    if sequence_shift:
        sequence_ids = [number + sequence_shift for number in sequence_ids]
    consecutive = sequence_ids[-1] - sequence_ids[0] == len(indexes) - 1
    columns.sequence_ids = None if consecutive else sequence_ids
    return encode_batch(
        producer_name or header.producer_name,
        sequence_ids[0],
        [view.payload(index) for index in indexes],
        publish_time_ms=header.publish_time_ms,
        codec=header.codec,
        columns=columns,
        derived=derived or bool(header.flags & Flag.DERIVED),
    )
