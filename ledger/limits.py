"""The limits and timeouts of the ledger client."""

from dataclasses import dataclass

from magnetar.setting import setting

MIB = 1 << 20
GIB = 1 << 30


@dataclass(frozen=True, slots=True)
class LedgerLimits:
    """The thresholds and retry intervals of the replication protocol."""

    slow_bookie_bytes: int = setting(
        64 * MIB,
        MIB,
        64 * GIB,
        "A bookie that is this many bytes behind the others counts as failed.",
        section="Ledgers",
    )
    collect_s: float = 0.01
    """Maximum time for which the copies beyond the ack quorum are collected."""
    quarantine_min_s: float = 1.0
    """How long a failed bookie is avoided for new ledgers. Doubles with each consecutive failure.
    """
    quarantine_max_s: float = 60.0
    """Maximum time for which a failed bookie is avoided for new ledgers. At least
    `quarantine_min_s`.
    """
    overload_pause_min_s: float = 0.02
    """Initial delay before retrying a write that an overloaded bookie refused. Doubles with each
    retry.
    """
    overload_pause_max_s: float = 0.5
    """Maximum delay before retrying a write to an overloaded bookie. At least
    `overload_pause_min_s`.
    """
    overload_timeout_s: float = 10.0
    """A bookie that refuses the same write for this long counts as failed."""
    metadata_retry_min_s: float = 0.05
    """Initial delay before retrying a metadata request that got no response. Doubles with each
    retry.
    """
    metadata_retry_max_s: float = 2.0
    """Maximum delay before retrying a metadata request. At least `metadata_retry_min_s`."""
    recovery_attempts: int = 4
    """Number of attempts to recover a ledger before loading its topic fails."""
    recovery_retry_s: float = 0.2
    """Delay after the first failed attempt to recover a ledger. Grows with each attempt."""
    bookies_retry_s: float = 1.0
    """Delay before retrying a write when too few bookies are available."""
    max_fragments: int = 200
    """Maximum number of fragments in one ledger. Each ensemble change adds one; above this, a new
    ledger is started.
    """
    max_stripe_entries: int = 256
    """Maximum number of consecutive entries that a striped ledger stores on the same bookies."""
    speculative_read_min_s: float = 0.02
    """Minimum wait for a bookie before a read also asks another copy. The wait is longer if the
    other bookies are slow too.
    """
    max_pending_bytes: int = 64 * MIB
    """Maximum bytes of one log that bookies have not acknowledged yet. Above this, appends wait."""


@dataclass(frozen=True, slots=True)
class BookieClientLimits:
    """The timeouts and buffer limits of connections to bookies."""

    add_timeout_s: float = setting(
        10.0, 0.1, 600, "Timeout for a write to a bookie.", section="Connections to bookies"
    )
    read_timeout_s: float = setting(5.0, 0.1, 600, "Timeout for a read from a bookie.")
    connect_timeout_s: float = 2.0
    """Timeout for connecting to a bookie, and for its handshake."""
    timeout_check_interval_s: float = 0.1
    """Interval between checks for requests that have timed out."""
    idle_s: float = 5.0
    """Idle time after which the next request also checks that the connection is alive."""
    ping_timeout_s: float = 0.5
    """How long an idle connection may take to respond to its next request before it is replaced.
    After a longer stall of this process, pending requests also get this much more time.
    """
    backoff_min_s: float = 0.05
    """Initial delay before reconnecting to a bookie. Doubles with each failure."""
    backoff_max_s: float = 2.0
    """Maximum delay before reconnecting to a bookie. At least `backoff_min_s`."""
    max_unsent_bytes: int = setting(
        128 * MIB,
        16 * MIB,
        64 * GIB,
        "Maximum unsent bytes on one connection. Above this, further writes wait.",
    )
    max_early_bytes: int = 32 * MIB
    """Maximum bytes of requests waiting for a connection to open. Above this, further writes wait.
    """
