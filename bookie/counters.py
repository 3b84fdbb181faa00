"""Counters of a bookie, for metrics."""

from dataclasses import dataclass


@dataclass(slots=True, kw_only=True)
class StorageCounters:
    """Counters of storage operations since the bookie started."""

    adds: int = 0
    added_bytes: int = 0
    adds_refused: int = 0
    entries_read: int = 0
    read_bytes: int = 0
    cache_hits: int = 0
    corrupt_reads: int = 0
    fences: int = 0
    ledgers_deleted: int = 0
