"""Sorted runs: delayed messages stored on the bookies in firing order, so that only the next blocks
of each run need to be in memory.

Start reading at `blocks`, the format. `builder` encodes a run, and `run` has its index and cursors;
these three do no I/O. `reader` looks messages up, and `scan` reads whole runs to merge them.
"""
