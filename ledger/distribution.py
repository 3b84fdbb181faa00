"""The write set of each entry (R3), and the quorum coverage that fencing needs (R8)."""

from functools import lru_cache

from ledger.quorum import Quorums
from magnetar.ids import EntryId


@lru_cache(maxsize=1024)
def write_sets(ensemble_size: int, write_quorum: int) -> tuple[tuple[int, ...], ...]:
    """Return all write sets of an ensemble, each as a tuple of ensemble indexes.

    An entry uses the write set at index `entry_id // stripe_entries % ensemble_size`.
    """
    return tuple(
        tuple((first + offset) % ensemble_size for offset in range(write_quorum))
        for first in range(ensemble_size)
    )


@lru_cache(maxsize=1024)
def write_masks(ensemble_size: int, write_quorum: int) -> tuple[int, ...]:
    """Return each write set as a bit mask, with one bit for each index of the ensemble."""
    return tuple(
        sum(1 << slot for slot in slots) for slots in write_sets(ensemble_size, write_quorum)
    )


def write_set(
    entry_id: EntryId, ensemble_size: int, write_quorum: int, stripe_entries: int
) -> tuple[int, ...]:
    """Return the ensemble indexes of the `write_quorum` bookies that store the entry (R3)."""
    return write_sets(ensemble_size, write_quorum)[entry_id // stripe_entries % ensemble_size]


def stripe_ends(last_entry: int, ensemble_size: int, stripe_entries: int) -> list[int]:
    """Return the last entry of each write set up to `last_entry`, in descending order.

    The id is negative for a write set that has no entry yet.
    """
    before = last_entry - last_entry % stripe_entries - 1
    return [last_entry, *(before - back * stripe_entries for back in range(ensemble_size - 1))]


class QuorumCoverage:
    """Tracks whether enough bookies have responded to a fence request (R8).

    The responses suffice once every write set has fewer than `ack_quorum` unfenced bookies. The old
    writer can then no longer get any entry confirmed.
    """

    def __init__(self, quorums: Quorums) -> None:
        self._masks = write_masks(quorums.ensemble_size, quorums.write_quorum)
        self._ack_quorum = quorums.ack_quorum
        self._responded = 0

    def add_response(self, slot: int) -> None:
        """Record that the bookie at ensemble index `slot` has responded without an error."""
        self._responded |= 1 << slot

    @property
    def covered(self) -> bool:
        """Whether enough bookies have responded."""
        return all((mask & ~self._responded).bit_count() < self._ack_quorum for mask in self._masks)
