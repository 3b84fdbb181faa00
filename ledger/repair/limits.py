"""The settings of repair."""

from __future__ import annotations

from dataclasses import dataclass

from magnetar.setting import setting


@dataclass(frozen=True, slots=True)
class RepairLimits:
    """When and how fast a bookie restores missing copies."""

    lost_after_s: float = setting(
        300.0,
        0.1,
        365 * 86_400,
        "How long a bookie may be down before its entries are copied to others.",
        section="Repair",
    )
    rate_bytes: int = setting(
        32 << 20, 64 << 10, 64 << 30, "Bytes a second that each bookie checks or copies to repair."
    )
    records_per_second: int = setting(
        500, 1, 1_000_000, "Ledger records that an audit or a scrub reads in a second."
    )
    check_interval_s: float = setting(
        5.0, 0.1, 3_600, "Pause between two checks for lost and leaving bookies."
    )
    audit_interval_s: float = setting(
        300.0,
        0.1,
        7 * 86_400,
        "Pause between two searches for missing copies while no bookie comes or goes.",
    )
    close_timeout_s: float = setting(
        60.0,
        0.1,
        86_400,
        "How long a broker has to close a ledger for repair; then the ledger is recovered.",
    )
    scrub_interval_s: float = setting(
        7 * 86_400.0, 1, 365 * 86_400, "Every entry on the disk is checked once within this time."
    )
