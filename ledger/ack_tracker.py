"""Counts acknowledgements and determines up to which entry a ledger is confirmed (R5).

    LAC, last add confirmed   the highest entry such that it and all earlier ones have reached
                              their ack quorum on bookies of the current ensemble
    LAP, last add pushed      the highest entry id assigned; LAP - LAC entries are in flight

A confirmed entry may still lack acknowledgements from part of its write set. To reveal a slow
bookie, `behind_bytes` counts the confirmed bytes that each bookie has not acknowledged. For a
failed bookie, the tracker keeps only that count and no state per entry. Memory use therefore does
not grow while a bookie is down.

A group of entries is tracked as one, by the id of its first entry (R22).

During an ensemble change or a close, the writer sets `frozen`. Acknowledgements are then counted,
but the LAC does not advance (R6).
"""

from __future__ import annotations

from ledger.distribution import write_masks
from ledger.invariant import invariant
from ledger.quorum import Quorums
from magnetar.ids import NO_ENTRY_ID, EntryId


class AckTracker:
    """Tracks the acknowledgements of one ledger. A slot is an index into the current ensemble."""

    __slots__ = (
        "_acked",
        "_counts",
        "_late",
        "_masks",
        "_sizes",
        "_stripe_entries",
        "_tracked",
        "ack_quorum",
        "behind_bytes",
        "ensemble_size",
        "frozen",
        "last_add_confirmed",
        "last_add_pushed",
        "pending_bytes",
    )

    def __init__(
        self, quorums: Quorums, last_add_confirmed: EntryId = NO_ENTRY_ID, stripe_entries: int = 1
    ) -> None:
        self._stripe_entries = stripe_entries
        self._masks = write_masks(quorums.ensemble_size, quorums.write_quorum)
        self.ensemble_size = quorums.ensemble_size
        self.ack_quorum = quorums.ack_quorum
        self.last_add_confirmed: int = last_add_confirmed
        self.last_add_pushed: int = last_add_confirmed
        self.frozen = False
        self.pending_bytes = 0
        self.behind_bytes = [0] * quorums.ensemble_size
        self._tracked = (1 << quorums.ensemble_size) - 1
        self._acked: dict[int, int] = {}
        self._late: dict[int, int] = {}
        self._sizes: dict[int, int] = {}
        self._counts: dict[int, int] = {}

    def push(self, size_bytes: int, count: int = 1) -> EntryId:
        """Register a new entry, or a group of `count`, and return the first id."""
        entry_id = self.last_add_pushed + 1
        self.last_add_pushed += count
        self._counts[entry_id] = count
        self._acked[entry_id] = 0
        self._sizes[entry_id] = size_bytes
        self.pending_bytes += size_bytes
        return EntryId(entry_id)

    def acknowledge(self, slot: int, entry_id: int) -> bool:
        """Count an acknowledgement, and return whether `advance` may now confirm an entry."""
        acked = self._acked.get(entry_id)
        bit = 1 << slot
        if acked is None:
            self._acknowledge_late(slot, bit, entry_id)
            return False
        self._acked[entry_id] = acked = acked | bit
        mask = self._masks[entry_id // self._stripe_entries % self.ensemble_size]
        return (
            entry_id == self.last_add_confirmed + 1
            and (acked & mask).bit_count() >= self.ack_quorum
        )

    def _acknowledge_late(self, slot: int, bit: int, entry_id: int) -> None:
        missing = self._late.get(entry_id)
        if missing is None or not missing & bit:
            return
        self.behind_bytes[slot] -= self._sizes[entry_id]
        if missing == bit:
            del self._late[entry_id], self._sizes[entry_id]
        else:
            self._late[entry_id] = missing ^ bit

    def advance(self) -> int:
        """Confirm, in order, all entries that have reached their ack quorum. Return the LAC."""
        if self.frozen:
            return self.last_add_confirmed
        masks, size, quorum, acked = self._masks, self.ensemble_size, self.ack_quorum, self._acked
        entry_id = self.last_add_confirmed + 1
        while (acks := acked.get(entry_id)) is not None:
            mask = masks[entry_id // self._stripe_entries % size]
            if (acks & mask).bit_count() < quorum:
                break
            del acked[entry_id]
            self._confirm(entry_id, mask & ~acks)
            entry_id += self._counts.pop(entry_id)
        self.last_add_confirmed = entry_id - 1
        return self.last_add_confirmed

    def _confirm(self, entry_id: int, missing: int) -> None:
        length = self._sizes[entry_id]
        self.pending_bytes -= length
        tracked = missing & self._tracked
        if tracked:
            self._late[entry_id] = tracked
        else:
            del self._sizes[entry_id]
        behind = self.behind_bytes
        slot = 0
        while missing:
            if missing & 1:
                behind[slot] += length
            missing >>= 1
            slot += 1

    def replace_slot(self, slot: int) -> None:
        """Record that the bookie at ensemble index `slot` is replaced from entry LAC + 1 on.

        The old bookie's acknowledgements above the LAC no longer count (R6). If the old bookie
        missed earlier entries, re-replication copies them later.
        """
        invariant(self.frozen, "R6", "an ensemble changes only while completions are frozen")
        keep = ~(1 << slot)
        for entry_id, acked in self._acked.items():
            self._acked[entry_id] = acked & keep
        self.fail_slot(slot)
        self._tracked |= ~keep
        self.behind_bytes[slot] = 0

    def fail_slot(self, slot: int) -> None:
        """Stop waiting for acknowledgements from the failed bookie at ensemble index `slot`.

        New entries still add to that bookie's `behind_bytes` until it is replaced.
        """
        keep = ~(1 << slot)
        self._tracked &= keep
        for entry_id, missing in list(self._late.items()):
            if missing & keep:
                self._late[entry_id] = missing & keep
            else:
                del self._late[entry_id], self._sizes[entry_id]

    def reachable(self, failed_mask: int) -> bool:
        """Return whether every write set can reach its ack quorum without the failed bookies.

        `failed_mask` has one bit for each index of the ensemble.
        """
        return all((mask & ~failed_mask).bit_count() >= self.ack_quorum for mask in self._masks)
