"""What repair has done and has left to do, for the metrics."""

from __future__ import annotations

from dataclasses import dataclass

from ledger.repair.copying import CopyCounters


@dataclass(slots=True)
class RepairStatus(CopyCounters):
    """The status of one bookie's repair."""

    under_replicated_ledgers: int = 0
    """Ledgers of this auditor that lacked copies after its last attempt."""
    scrub_failures: int = 0
    scrubs: int = 0
    damaged_files: int = 0
