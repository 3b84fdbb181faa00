"""The settings with which a bookie starts."""

from dataclasses import dataclass, field

from bookie.garbage import ABSENT_FOR_S
from bookie.limits import BookieLimits, ServerLimits
from ledger.repair.limits import RepairLimits
from magnetar.ids import BookieId
from magnetar.runtime.network import Address
from magnetar.setting import group, setting


@dataclass(frozen=True, slots=True)
class BookieSettings:
    """The settings of one bookie.

    `listen` may have port 0. `advertised` is the address that clients connect to, if it differs
    from `listen`. Port 0 in `advertised` means the port that the bookie listens on.
    """

    bookie_id: BookieId
    listen: Address = field(default_factory=lambda: Address("127.0.0.1", 0))
    advertised: Address | None = None
    admin_listen: Address | None = None
    """The address of the HTTP port for operators, or None for no such port."""
    rack: str = ""
    accept_loss: bool = False
    """Whether to start even though data was lost. The operator sets this for one start."""
    only_copy: bool = False
    """Whether this bookie has the only copy of its data, as in a standalone server.

    The flag matters after the disk is restored from a snapshot. If it is true, the bookie accepts
    the loss of the newest entries. If it is false, the bookie waits to copy them from other
    bookies.
    """
    runs_repair: bool = False
    """Whether this bookie takes part in re-replication, which needs other bookies."""
    mark_interval_s: float = 1.0
    """Interval at which the bookie reports its synced log position to the metadata store."""
    gc_interval_s: float = 15.0
    """Interval between garbage collections of deleted ledgers."""
    absent_for_s: float = ABSENT_FOR_S
    """How long a ledger must be missing from the metadata before its data is deleted."""
    compact_below_live_ratio: float = setting(
        0.5,
        0,
        0.95,
        "A log file is compacted if its share of live data is below this ratio.",
        section="Compaction",
    )
    compact_above_disk_ratio: float = setting(
        1.3,
        1.05,
        100,
        "Log files are also compacted while their total size exceeds their live data by this"
        " factor.",
    )
    limits: BookieLimits = group(BookieLimits)
    server_limits: ServerLimits = group(ServerLimits, "connections")
    repair: RepairLimits = group(RepairLimits, "repair")
