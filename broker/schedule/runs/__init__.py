"""Sorted runs: delayed messages stored on the bookies in firing order.

Only the next blocks of each run need to be in memory. Besides messages, a run has tombstones and an
index of *names*, which maps a message's place to its mark.

- `blocks`: the stored format.
- `builder`: encodes a run.
- `run`: a finished run, with its index and cursors.
- `due`: a reference to one message.
- `reader`: reads blocks from the bookies, and looks messages up.
- `scan`: reads several runs in order, to merge them.
"""
