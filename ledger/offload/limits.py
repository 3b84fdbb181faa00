"""The settings of offloading."""

from dataclasses import dataclass
from typing import Final

from magnetar.setting import setting

_KIB: Final = 1 << 10
_MIB: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class OffloadLimits:
    """The limits of one broker's use of its object store."""

    rate_bytes: int = setting(
        64 * _MIB,
        64 * _KIB,
        1 << 40,
        "Maximum bytes per second that a broker uploads or verifies.",
        section="Offloading",
    )
    uploads: int = setting(2, 1, 64, "Maximum number of ledgers that a broker uploads at a time.")
    block_bytes: int = _MIB
    """Size of the blocks in which new objects are checked and read."""
    cache_bytes: int = setting(
        32 * _MIB,
        _MIB,
        1 << 40,
        "Maximum memory for the blocks of offloaded ledgers, including those being read.",
    )
    read_ahead_blocks: int = 4
    """Number of blocks that are requested ahead of a sequential reader."""
    timeout_s: float = setting(
        30.0, 1.0, 3_600.0, "Time after which a request to the store without progress fails."
    )
    retry_max_s: float = 60.0
    """Maximum delay before a failed upload or deletion is retried."""
    missing_object_s: float = setting(
        60.0, 0.0, 86_400.0, "Time for which an object must be missing to be reported as lost."
    )
    sweep_interval_s: float = setting(
        3_600.0,
        1.0,
        30 * 86_400.0,
        "Time between two searches for objects that are missing, or that no topic needs.",
    )
