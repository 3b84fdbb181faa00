"""The limits and times of brokers as clients of bookies."""

from __future__ import annotations

from dataclasses import dataclass

from magnetar.setting import setting

MIB = 1 << 20
GIB = 1 << 30


@dataclass(frozen=True, slots=True)
class LedgerLimits:
    """How far things may go before the protocol acts."""

    slow_bookie_bytes: int = setting(
        64 * MIB,
        MIB,
        64 * GIB,
        "A bookie that is this many bytes behind the others counts as failed.",
        section="Ledgers",
    )
    quarantine_min_s: float = setting(
        1.0,
        0.01,
        3_600,
        "How long a failed bookie gets no new ledgers; doubles with each failure in a row.",
    )
    quarantine_max_s: float = setting(
        60.0,
        0.01,
        86_400,
        "Longest time a failed bookie gets no new ledgers.",
        at_least="quarantine_min_s",
    )
    overload_pause_min_s: float = setting(
        0.02,
        0.001,
        60,
        "Pause before a write that an overloaded bookie refused is retried; doubles each time.",
    )
    overload_pause_max_s: float = setting(
        0.5, 0.001, 60, "Longest pause between such retries.", at_least="overload_pause_min_s"
    )
    overload_timeout_s: float = setting(
        10.0, 0.1, 3_600, "A bookie that refuses the same write for this long counts as failed."
    )
    metadata_retry_min_s: float = setting(
        0.05,
        0.001,
        60,
        "Pause before a metadata request without an answer is retried; doubles each time.",
    )
    metadata_retry_max_s: float = setting(
        2.0, 0.001, 600, "Longest pause between such retries.", at_least="metadata_retry_min_s"
    )
    recovery_attempts: int = setting(
        4, 1, 1_000, "Attempts to recover a ledger before loading its topic fails."
    )
    recovery_retry_s: float = setting(
        0.2, 0.001, 60, "Pause after the first of these attempts; it grows with each."
    )
    bookies_retry_s: float = setting(
        1.0, 0.01, 600, "Pause before writing is retried after too few bookies were available."
    )
    max_fragments: int = setting(
        200,
        1,
        2_000,
        "Changes of bookies within one ledger; then it is closed and the next one begun.",
    )
    max_pending_bytes: int = setting(
        64 * MIB,
        64 * 1024,
        64 * GIB,
        "Bytes of one log waiting for acknowledgement by bookies; above it, appending waits.",
    )


@dataclass(frozen=True, slots=True)
class BookieClientLimits:
    """Deadlines and bounds of a client's links."""

    add_timeout_s: float = setting(
        10.0, 0.1, 600, "Timeout for a write to a bookie.", section="Connections to bookies"
    )
    read_timeout_s: float = setting(5.0, 0.1, 600, "Timeout for a read from a bookie.")
    connect_timeout_s: float = setting(
        2.0, 0.1, 600, "Timeout for connecting to a bookie, and for its handshake."
    )
    timeout_check_interval_s: float = setting(0.1, 0.001, 10, "How late a timeout may be noticed.")
    idle_s: float = setting(
        5.0, 0.1, 3_600, "A connection silent for this long is checked before its next use."
    )
    ping_timeout_s: float = setting(
        0.5, 0.01, 60, "Timeout for this check; then the connection is replaced."
    )
    backoff_min_s: float = setting(
        0.05, 0.001, 60, "Pause before reconnecting to a bookie; doubles each time."
    )
    backoff_max_s: float = setting(
        2.0, 0.001, 600, "Longest pause before reconnecting.", at_least="backoff_min_s"
    )
    max_unsent_bytes: int = setting(
        128 * MIB,
        16 * MIB,
        64 * GIB,
        "Unsent bytes on one connection; above it, further writes wait.",
    )
    max_early_bytes: int = setting(
        32 * MIB,
        16 * MIB,
        64 * GIB,
        "Bytes of requests waiting for a connection to open; above it, further writes wait.",
    )
