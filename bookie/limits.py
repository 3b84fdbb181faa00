"""The configurable limits of a bookie."""

from dataclasses import dataclass, replace
from typing import Any, Final

from bookie.memory import MemoryShares
from magnetar.setting import setting

KIB: Final = 1 << 10
MIB: Final = 1 << 20
GIB: Final = 1 << 30
TIB: Final = 1 << 40

_MIN_FILES_PER_DISK: Final = 32
_MIN_FILE_BYTES: Final = 1 << 20
_INDEX_PAUSE_S: Final = 0.02
_REPEATED_INDEX_PAUSES_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class ServerLimits:
    """Limits on the connections of clients."""

    handshake_timeout_s: float = 10.0
    """Timeout for the handshake of a new connection."""
    max_links: int = setting(
        4_096, 1, 1_000_000, "Maximum number of open connections.", section="Connections"
    )
    max_reads_in_flight: int = 1_024
    """Maximum reads in progress per connection. Further reads are rejected as overloaded."""
    max_unsent_bytes: int = 8 * MIB
    """Unsent bytes per connection above which no further reads are served."""
    max_unsent_replies_bytes: int = 64 * MIB
    """Unsent bytes above which a connection is closed, because its client is not reading. At least
    `max_unsent_bytes`.
    """


@dataclass(frozen=True, slots=True)
class BookieLimits:
    """Limits on a bookie's storage. Sizes are in bytes and times in seconds."""

    memory_budget_bytes: int = setting(
        0,
        0,
        TIB,
        "Memory for pending writes, read responses, caches and the index, at least 16 MiB. 0 means"
        " a part of the container's limit, or 512 MiB without one. It lowers the other limits"
        " on memory that have their default values.",
        section="Storage",
    )
    max_pending_bytes: int = 128 * MIB
    """Maximum bytes waiting to be synced to disk. Above this, writes are refused and brokers retry.
    At least `max_commit_bytes`.
    """
    max_unindexed_bytes: int = 256 * MIB
    """Maximum bytes on disk that are not indexed yet. Above this, writes are refused and brokers
    retry.
    """
    cache_bytes: int = setting(
        32 * MIB, 0, TIB, "Size of the cache of the newest entries, which serves tailing reads."
    )
    max_commit_bytes: int = 8 * MIB
    """Maximum bytes written with one sync."""
    max_commit_records: int = 4_096
    """Maximum records written with one sync."""
    file_bytes: int = 256 * MIB
    """Size at which a new log file is started, capped at 1/32 of the disk."""
    index_batch_records: int = 256
    """Maximum records in one write to the index."""
    index_pause_s: float = setting(
        _INDEX_PAUSE_S,
        0,
        10,
        "How long synced records are batched before they are written to the index. Unless it is"
        " set, the pause is extended while records keep arriving, for up to half a second.",
    )
    idle_mark_s: float = 0.1
    """Idle time after which the log writes a marker that its last commit is durable."""
    max_ledgers_in_memory: int = 100_000
    """Maximum number of ledgers whose state is kept in memory."""
    read_only_below_bytes: int = setting(
        GIB,
        0,
        64 * TIB,
        "Free disk space below which the bookie is read-only, capped at 1/10 of the disk.",
        at_least="reserve_bytes",
    )
    reserve_bytes: int = setting(
        64 * MIB,
        MIB,
        64 * TIB,
        "Free disk space below which even recovery writes are refused, capped at 1/50 of the disk.",
    )
    space_check_interval_s: float = 1.0
    """Interval between checks of the free disk space."""
    max_read_bytes: int = 16 * MIB
    """Maximum bytes returned by one read."""
    max_read_entries: int = 16_384
    """Maximum entries returned by one read."""
    index_flush_bytes: int = 256 * MIB
    """Bytes written to the log between two flushes of the index. A restart replays at most about
    this much.
    """

    def read_only_at(self, total_bytes: int) -> int:
        """Return the free disk space, in bytes, below which the bookie becomes read-only."""
        return min(self.read_only_below_bytes, total_bytes // 10)

    explicit_keys: frozenset[str] = frozenset()
    """The keys that an operator has given. The memory budget does not lower those limits."""

    @property
    def max_index_delay_s(self) -> float:
        """How long a synced record may wait for others, with which it is indexed (R24)."""
        if self.index_pause_s != _INDEX_PAUSE_S or "index_pause_s" in self.explicit_keys:
            return self.index_pause_s
        return _REPEATED_INDEX_PAUSES_S

    def reserve_at(self, total_bytes: int) -> int:
        """Return the free disk space, in bytes, below which even recovery adds are refused."""
        return min(self.reserve_bytes, total_bytes // 50)

    def state_reserve_at(self, total_bytes: int) -> int:
        """Return the free disk space, in bytes, below which even adds of topic state are refused.

        Topic state is the data that brokers store about a topic, such as consumers'
        acknowledgements. The remaining space is reserved for fences and deletions.
        """
        return self.reserve_at(total_bytes) // 2

    def fitted(self, total_bytes: int) -> BookieLimits:
        """Return these limits reduced to suit the memory budget and a small disk.

        Space is freed only in whole files, so one file must be a small part of the disk.
        """
        longest = max(total_bytes // _MIN_FILES_PER_DISK, _MIN_FILE_BYTES)
        shares = MemoryShares.of(self.memory_budget_bytes)
        defaults = BookieLimits()
        lowered: dict[str, Any] = {
            name: min(getattr(self, name), share)
            for name, share in (
                ("max_pending_bytes", shares.pending_bytes),
                ("max_unindexed_bytes", shares.unindexed_bytes),
                ("cache_bytes", shares.cache_bytes),
                ("max_ledgers_in_memory", shares.ledgers),
                ("max_read_bytes", shares.read_bytes),
            )
            if getattr(self, name) == getattr(defaults, name) and name not in self.explicit_keys
        }
        return replace(self, file_bytes=min(self.file_bytes, longest), **lowered)
