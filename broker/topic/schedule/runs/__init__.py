"""Sorted runs: immutable ledgers of delayed messages in delivery order, as in an LSM tree.

A run is read in blocks, and only its next blocks need to be in memory. Besides messages, a run has
tombstones for cancelled or rescheduled messages, and an index. Each index entry (a `Name`) maps a
message's id (`place`) to its due time and sequence number (`mark`).

- `blocks`: the format of a run's blocks.
- `builder`: encodes a new run.
- `run`: a completely written run, with its index and cursors.
- `due`: a reference to one message inside a decoded entry.
- `reader`: reads blocks from the bookies, and looks messages up.
- `scan`: reads several runs in order, to merge them.
"""
