"""The progress of repair, for the metrics."""

from dataclasses import dataclass

from ledger.repair.copying import CopyCounters


@dataclass(slots=True)
class RepairStatus(CopyCounters):
    """The status of one bookie's repair."""

    under_replicated_ledgers: int = 0
    """The number of ledgers that were still under-replicated after this bookie's last audit."""
    misplaced_ledgers: int = 0
    scrub_failures: int = 0
    scrubs: int = 0
    damaged_files: int = 0
