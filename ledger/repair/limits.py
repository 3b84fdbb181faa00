"""The settings of repair."""

from dataclasses import dataclass

from magnetar.setting import setting


@dataclass(frozen=True, slots=True)
class RepairLimits:
    """The intervals and rate limits of repair."""

    lost_after_s: float = setting(
        300.0,
        0.1,
        365 * 86_400,
        "How long a bookie may be down before its entries are copied to others.",
        section="Repair",
    )
    rate_bytes: int = setting(
        32 << 20,
        64 << 10,
        64 << 30,
        "Maximum bytes per second that each bookie checks or copies for repair.",
    )
    records_per_second: int = setting(
        500,
        1,
        1_000_000,
        "Maximum ledger metadata records that an audit or a scrub reads per second.",
    )
    check_interval_s: float = setting(
        5.0, 0.1, 3_600, "Interval between checks for lost and decommissioned bookies."
    )
    audit_interval_s: float = setting(
        300.0,
        0.1,
        7 * 86_400,
        "Interval between audits for under-replicated ledgers while no bookie joins or leaves.",
    )
    close_timeout_s: float = setting(
        60.0,
        0.1,
        86_400,
        "How long repair waits for a broker to close a ledger before it recovers the ledger.",
    )
    scrub_interval_s: float = setting(
        7 * 86_400.0,
        1,
        365 * 86_400,
        "Interval between scrubs, each of which checks every entry on the disk.",
    )
