"""Checks the sequence numbers of Kafka's idempotent producers (K1).

Such a producer numbers its records from 0 without gaps, wraps at 2^31, and starts again at 0 with a
higher epoch. The stored sequence id is the epoch followed by the unwrapped number. It therefore
always increases, and a replay of the log restores the epoch too.
"""

from __future__ import annotations

from typing import Final

from broker.state.deduplication import Source
from magnetar.errors import MagnetarError

WRAP: Final = 1 << 31
EPOCH_UNIT: Final = 1 << 47


class OutOfOrder(MagnetarError):
    """A batch is neither the producer's next one, nor one that it sends again."""


class StaleEpoch(MagnetarError):
    """The producer has stored a batch with a higher epoch."""


def strict_range(source: Source, epoch: int, first: int, count: int) -> tuple[int, int]:
    """Return the sequence ids of a new or resent batch. Raises OutOfOrder or StaleEpoch.

    A producer that the topic does not know, or has forgotten, may begin at any number.
    """
    known_epoch, following = divmod(source.last_pushed + 1, EPOCH_UNIT)
    if source.last_pushed < 0 or (epoch > known_epoch and first == 0):
        start = epoch * EPOCH_UNIT + first
        return start, start + count - 1
    if epoch < known_epoch:
        raise StaleEpoch(f"producer epoch {epoch} is older than the stored epoch {known_epoch}")
    behind = (following - first) % WRAP
    ids = (start := source.last_pushed + 1 - behind), start + count - 1
    if epoch == known_epoch and (not behind or _has_batch(source, ids)):
        return ids
    expected = following % WRAP if epoch == known_epoch else 0
    raise OutOfOrder(f"sequence number {first:,} is out of order; expected {expected:,}")


def _has_batch(source: Source, ids: tuple[int, int]) -> bool:
    return any((one.first, one.last) == ids for one in source.in_flight) or any(
        (one.first_sequence_id, one.last_sequence_id) == ids for one in source.overlapping(*ids)
    )
