"""Every limit of a bookie by name."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from magnetar.setting import setting

KIB: Final = 1 << 10
MIB: Final = 1 << 20
GIB: Final = 1 << 30
TIB: Final = 1 << 40

_MIN_FILES_PER_DISK: Final = 32
_MIN_FILE_BYTES: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class ServerLimits:
    """Bounds of one link."""

    handshake_timeout_s: float = setting(
        10.0, 0.1, 600, "Timeout for the handshake of a new connection.", section="Connections"
    )
    max_links: int = setting(4_096, 1, 1_000_000, "Connections open at a time.")
    max_reads_in_flight: int = setting(
        1_024, 1, 1_000_000, "Reads in progress per connection; further ones are retried later."
    )
    max_unsent_bytes: int = setting(
        8 * MIB,
        64 * KIB,
        64 * GIB,
        "Unsent bytes per connection above which no further reads are served.",
    )
    max_unsent_replies_bytes: int = setting(
        64 * MIB,
        MIB,
        64 * GIB,
        "Unsent bytes above which a connection is closed, since its client reads nothing.",
        at_least="max_unsent_bytes",
    )


@dataclass(frozen=True, slots=True)
class BookieLimits:
    """Sizes in bytes, times in seconds."""

    max_pending_bytes: int = setting(
        128 * MIB,
        16 * MIB,
        64 * GIB,
        "Bytes waiting to be synced to disk; above it, writes are refused and brokers retry.",
        at_least="max_commit_bytes",
        section="Storage",
    )
    max_unindexed_bytes: int = setting(
        256 * MIB,
        16 * MIB,
        64 * GIB,
        "Bytes on disk and not yet in the index; above it, writes are refused and brokers retry.",
    )
    cache_bytes: int = setting(
        32 * MIB, 0, TIB, "Cache of the newest entries, for readers that keep up."
    )
    max_commit_bytes: int = setting(8 * MIB, 64 * KIB, GIB, "Bytes written with one sync.")
    max_commit_records: int = setting(4_096, 1, 1_000_000, "Records written with one sync.")
    file_bytes: int = setting(
        256 * MIB,
        MIB,
        64 * GIB,
        "Size of a log file before the next is begun; at most 1/32 of the disk.",
    )
    index_batch_records: int = setting(
        256, 1, 100_000, "Records put into the index with one write."
    )
    index_pause_s: float = setting(
        0.02, 0, 10, "How long synced records wait for more before they are put into the index."
    )
    idle_mark_s: float = setting(0.1, 0.001, 60, "An idle log records what is synced after this.")
    max_ledgers_in_memory: int = setting(
        100_000, 100, 100_000_000, "Ledgers whose state is kept in memory."
    )
    read_only_below_bytes: int = setting(
        GIB,
        0,
        64 * TIB,
        "Free disk space below which the bookie is read-only; at most 1/10 of the disk.",
        at_least="reserve_bytes",
    )
    reserve_bytes: int = setting(
        64 * MIB,
        MIB,
        64 * TIB,
        "Free disk space below which even copies for recovery are refused; at most 1/50 of the"
        " disk.",
    )
    space_check_interval_s: float = setting(
        1.0, 0.1, 60, "Pause between two checks of the free disk space."
    )
    max_read_bytes: int = setting(16 * MIB, 64 * KIB, 24 * MIB, "Bytes returned by one read.")
    max_read_entries: int = setting(16_384, 1, 1_000_000, "Entries returned by one read.")
    index_flush_bytes: int = setting(
        256 * MIB,
        MIB,
        64 * GIB,
        "Bytes of log after which the index is saved; a restart reads at most about this much.",
    )

    def read_only_at(self, total_bytes: int) -> int:
        """Free bytes below which the bookie refuses messages."""
        return min(self.read_only_below_bytes, total_bytes // 10)

    def reserve_at(self, total_bytes: int) -> int:
        """Free bytes below which recovery adds are refused."""
        return min(self.reserve_bytes, total_bytes // 50)

    def state_reserve_at(self, total_bytes: int) -> int:
        """Free bytes reserved for fences and deletions. Below it the state of topics is refused
        too."""
        return self.reserve_at(total_bytes) // 2

    def fitted(self, total_bytes: int) -> BookieLimits:
        """The same with shorter files on a small disk, because space is freed by whole files."""
        longest = max(total_bytes // _MIN_FILES_PER_DISK, _MIN_FILE_BYTES)
        return replace(self, file_bytes=min(self.file_bytes, longest))
