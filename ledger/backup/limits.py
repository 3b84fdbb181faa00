"""The settings of backups."""

from dataclasses import dataclass
from typing import Final

from magnetar.setting import setting

MAX_PAUSE_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class BackupLimits:
    """The limits of a backup that this broker runs."""

    rate_bytes: int = setting(
        128 << 20,
        64 << 10,
        1 << 40,
        "Maximum bytes per second that a backup uploads or verifies.",
        section="Backups",
    )
    uploads: int = setting(4, 1, 64, "Maximum number of ledgers that a backup copies at a time.")
    recheck_period: int = setting(
        30,
        0,
        100_000,
        "Number of backups within which each reused object is read and checked again. With 1, each"
        " backup checks all of them, and 0 turns these checks off.",
    )
    max_pause_s: float = setting(
        2.0,
        0.1,
        MAX_PAUSE_S,
        "Maximum time for which a backup delays acknowledgements, to fix its moment. If that takes"
        " longer, it tries again, up to five times in all.",
    )
    retry_s: float = 300.0
    """Time for which a step of a backup is retried before the backup fails."""
    retry_delay_s: float = 1.0
    """Delay before the first retry. It doubles, up to 16 times as much."""
