"""The settings with which a bookie starts."""

from __future__ import annotations

from dataclasses import dataclass, field

from bookie.garbage import ABSENT_FOR_S
from bookie.limits import BookieLimits, ServerLimits
from ledger.repair.limits import RepairLimits
from magnetar.ids import BookieId
from magnetar.runtime.network import Address
from magnetar.setting import group, setting


@dataclass(frozen=True, slots=True)
class BookieSettings:
    """`listen` may have port 0. `advertised` is the address for others, if it differs; port 0 in it
    stands for the port listened on."""

    bookie_id: BookieId
    listen: Address = field(default_factory=lambda: Address("127.0.0.1", 0))
    advertised: Address | None = None
    admin_listen: Address | None = None
    """Address for /healthz, /metrics and /v1/bookie, or None."""
    rack: str = ""
    accept_loss: bool = False
    """Start in limbo although the disk was lost; the operator sets it for one start."""
    only_copy: bool = False
    """No other bookie has what is here: it never waits for one after its disk was set back."""
    runs_repair: bool = False
    """Take part in restoring missing copies, which needs other bookies."""
    mark_interval_s: float = setting(
        1.0,
        0.1,
        60,
        "Pause between two reports to the metadata of what is synced.",
        section="Deleting and compacting",
    )
    gc_interval_s: float = setting(
        15.0, 0.1, 86_400, "Pause between two searches for deleted ledgers."
    )
    absent_for_s: float = setting(
        ABSENT_FOR_S,
        ABSENT_FOR_S,
        30 * 86_400,
        "How long a ledger must be missing from the metadata before its data are deleted.",
    )
    compact_below_live_ratio: float = setting(
        0.5, 0, 0.95, "A log file with a smaller share of live data is rewritten."
    )
    compact_above_disk_ratio: float = setting(
        1.3,
        1.05,
        100,
        "Log files are also rewritten while all of them take more than this many times their live"
        " data.",
    )
    limits: BookieLimits = group(BookieLimits)
    server_limits: ServerLimits = group(ServerLimits, "connections")
    repair: RepairLimits = group(RepairLimits, "repair")
