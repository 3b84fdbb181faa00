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

from ledger.distribution import write_masks
from ledger.invariant import invariant
from ledger.quorum import Quorums
from magnetar.ids import NO_ENTRY_ID, EntryId


class AckTracker:
    """Tracks the acknowledgements of one ledger. A slot is an index into the current ensemble."""

    __slots__ = (
        "_masks",
        "_missing",
        "_sizes",
        "_spare",
        "_stripe_entries",
        "_tracked",
        "ack_quorum",
        "behind_bytes",
        "confirmed_bytes",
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
        self.confirmed_bytes = 0
        self.behind_bytes = [0] * quorums.ensemble_size
        self._tracked = (1 << quorums.ensemble_size) - 1
        self._spare = quorums.write_quorum - quorums.ack_quorum
        self._missing: dict[int, int] = {}
        """The slots whose acknowledgement an add waits for, whether it is confirmed or not."""
        self._sizes: dict[int, tuple[int, int]] = {}
        """The bytes and the entries of each add in `_missing`."""

    def push(self, size_bytes: int, count: int = 1) -> EntryId:
        """Register a new entry, or a group of `count`, and return the first id."""
        entry_id = self.last_add_pushed + 1
        self.last_add_pushed += count
        self._missing[entry_id] = self._masks[entry_id // self._stripe_entries % self.ensemble_size]
        self._sizes[entry_id] = size_bytes, count
        self.pending_bytes += size_bytes
        return EntryId(entry_id)

    def acknowledge(self, slots: int, entry_id: int) -> bool:
        """Count acknowledgements, and return whether `advance` may now confirm an entry.

        `slots` has a bit for each bookie that has stored the entry.
        """
        missing = self._missing.get(entry_id, 0)
        if not (slots := slots & missing):
            return False
        self._missing[entry_id] = missing = missing ^ slots
        if entry_id > self.last_add_confirmed:
            return entry_id == self.last_add_confirmed + 1 and missing.bit_count() <= self._spare
        while slots:
            slot = slots.bit_length() - 1
            self.behind_bytes[slot] -= self._sizes[entry_id][0]
            slots ^= 1 << slot
        if not missing:
            del self._missing[entry_id], self._sizes[entry_id]
        return False

    def advance(self) -> int:
        """Confirm, in order, all entries that have reached their ack quorum. Return the LAC."""
        while not self.frozen:
            entry_id = self.last_add_confirmed + 1
            missing = self._missing.get(entry_id)
            if missing is None or missing.bit_count() > self._spare:
                break
            size_bytes, count = self._sizes[entry_id]
            self.last_add_confirmed += count
            self.pending_bytes -= size_bytes
            self.confirmed_bytes += size_bytes
            if missing & self._tracked:
                self._missing[entry_id] = missing & self._tracked
            else:
                del self._missing[entry_id], self._sizes[entry_id]
            while missing:
                slot = missing.bit_length() - 1
                self.behind_bytes[slot] += size_bytes
                missing ^= 1 << slot
        return self.last_add_confirmed

    def replace_slot(self, slot: int) -> None:
        """Record that the bookie at ensemble index `slot` is replaced from entry LAC + 1 on.

        The old bookie's acknowledgements above the LAC no longer count (R6). If the old bookie
        missed earlier entries, re-replication copies them later.
        """
        invariant(self.frozen, "R6", "an ensemble changes only while completions are frozen")
        self.fail_slot(slot)
        for entry_id in self._missing:
            if entry_id > self.last_add_confirmed:
                write_set = self._masks[entry_id // self._stripe_entries % self.ensemble_size]
                self._missing[entry_id] |= write_set & 1 << slot
        self._tracked |= 1 << slot
        self.behind_bytes[slot] = 0

    def fail_slot(self, slot: int) -> None:
        """Stop waiting for acknowledgements from the failed bookie at ensemble index `slot`.

        New entries still add to that bookie's `behind_bytes` until it is replaced.
        """
        keep = ~(1 << slot)
        self._tracked &= keep
        for entry_id, missing in list(self._missing.items()):
            if entry_id > self.last_add_confirmed:
                break
            if missing & keep:
                self._missing[entry_id] = missing & keep
            else:
                del self._missing[entry_id], self._sizes[entry_id]

    def reachable(self, failed_mask: int) -> bool:
        """Return whether every write set can reach its ack quorum without the failed bookies.

        `failed_mask` has one bit for each index of the ensemble.
        """
        return all((mask & ~failed_mask).bit_count() >= self.ack_quorum for mask in self._masks)
