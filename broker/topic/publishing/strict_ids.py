"""Checks the sequence numbers of idempotent producers (K1).

Such a producer numbers its records from 0 without gaps, wraps at 2^31, and starts again at 0 with a
higher epoch. The stored sequence id is the epoch followed by the unwrapped number. It therefore
always increases, and a replay of the log restores the epoch too.
"""

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Final

from broker.topic.state.deduplication import ProducerState
from magnetar.errors import MagnetarError

WRAP: Final = 1 << 31
EPOCH_UNIT: Final = 1 << 47

_LAST_PUSHED: Final[Callable[[ProducerState], int]] = attrgetter("last_pushed")


class OutOfOrder(MagnetarError):
    """A batch is neither the producer's next one, nor one that it sends again."""


class StaleEpoch(MagnetarError):
    """The producer has stored a batch with a higher epoch."""


def last_pushed(sources: Sequence[ProducerState]) -> int:
    return sources[0].last_pushed if len(sources) == 1 else max(map(_LAST_PUSHED, sources))


def predates_restore(sources: Sequence[ProducerState], restored_below: int) -> bool:
    """Return whether the producer has sent nothing since the restore that ended at this ledger."""
    return restored_below > 0 and not any(
        source.in_flight or (source.confirmed and source.confirmed[-1].ledger_id >= restored_below)
        for source in sources
    )


def strict_range(
    sources: Sequence[ProducerState], epoch: int, first: int, count: int, *, may_skip: bool = False
) -> tuple[int, int]:
    """Return the sequence ids of a new or resent batch. Raises OutOfOrder or StaleEpoch.

    A producer that the topic does not know, or has forgotten, may begin at any number. With
    `may_skip`, a known one may continue at any later number.
    """
    last = last_pushed(sources)
    known_epoch, following = divmod(last + 1, EPOCH_UNIT)
    if last < 0 or (epoch > known_epoch and (first == 0 or may_skip)):
        start = epoch * EPOCH_UNIT + first
        return start, start + count - 1
    if epoch < known_epoch:
        raise StaleEpoch(f"producer epoch {epoch} is older than the stored epoch {known_epoch}")
    behind = (following - first) % WRAP
    ids = (start := last + 1 - behind), start + count - 1
    if epoch == known_epoch and (not behind or any(_has_batch(one, ids) for one in sources)):
        return ids
    if may_skip and behind > WRAP // 2:
        return ids[0] + WRAP, ids[1] + WRAP
    expected = following % WRAP if epoch == known_epoch else 0
    raise OutOfOrder(f"sequence number {first:,} is out of order; expected {expected:,}")


def has_batch_from(source: ProducerState, epoch: int, first: int) -> bool:
    """Return whether a remembered or pending batch begins with this sequence number."""
    start = source.last_pushed - (source.last_pushed - first) % WRAP
    return start // EPOCH_UNIT == epoch >= 0 and (
        any(one.first == start for one in source.in_flight)
        or any(one.first_sequence_id == start for one in source.overlapping(start, start))
    )


def _has_batch(source: ProducerState, ids: tuple[int, int]) -> bool:
    return any((one.first, one.last) == ids for one in source.in_flight) or any(
        (one.first_sequence_id, one.last_sequence_id) == ids for one in source.overlapping(*ids)
    )
