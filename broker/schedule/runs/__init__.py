"""Sorted runs: immutable ledgers of delayed messages in delivery order, as in an LSM tree.

Only the next blocks of each run need to be in memory. Besides messages, a run has tombstones and an
index. Each index entry (a `Name`) maps a message's id (its *place*) to its sort key (its *mark*).

- `blocks`: the stored format.
- `builder`: encodes a run.
- `run`: a finished run, with its index and cursors.
- `due`: a reference to one message.
- `reader`: reads blocks from the bookies, and looks messages up.
- `scan`: reads several runs in order, to merge them.
"""
