"""Whether and how a seed offloads, and takes backups."""

import random
from dataclasses import dataclass

from ledger.backup.limits import BackupLimits
from ledger.offload.limits import OffloadLimits

FIRST_SEED = 1_000
"""Lower seeds do not offload, so that they keep finding the mutants of other rules."""
SHARE = 0.45
BACKUP_SHARE = 0.5
"""The share of the seeds with an object store that take backups."""
MAX_DENIAL_S = 0.6
FAULT_KINDS = (
    *("objects_down", "objects_full", "slow_listing", "unreliable_objects"),
    *("wrong_bytes", "damage_object", "strike_at_upload", "strike_at_offload") * 2,
)


@dataclass(frozen=True, slots=True)
class OffloadPlan:
    """The settings of offloading, and the faults of the object store."""

    limits: OffloadLimits
    policies: dict[str, int]
    max_ledger_entries: int
    delay_max_s: float
    faults: list[tuple[float, str, float]]
    """The start as a share of the fault phase, the kind, and the duration in seconds."""
    long_outage_s: float | None
    """The start of an outage that lasts until all messages are published."""
    loses_trims: bool
    """Whether half of the writes that remove an offloaded ledger from its topic are lost."""
    backup_limits: BackupLimits | None
    """None if no backups are taken. Their starts are among the `faults`."""


def draw_offloading(seed: int) -> OffloadPlan | None:
    """Return the plan of a seed, or None if its brokers have no object store."""
    chance = random.Random(f"{seed}/offloading")
    if seed < FIRST_SEED or chance.random() >= SHARE:
        return None
    faults = [
        (chance.uniform(0.1, 0.95), chance.choice(FAULT_KINDS), chance.uniform(0.3, 2.0))
        for _ in range(chance.randrange(3, 8))
    ]
    faults += [
        (chance.uniform(0.3, 0.95), "objects_denied", chance.uniform(0.2, MAX_DENIAL_S))
        for _ in range(chance.choice((0, 1, 2)))
    ]
    threshold = chance.choice(
        (("offload_threshold_bytes", 0),) * 3
        + (("offload_threshold_bytes", 1_500), ("offload_threshold_ms", 300))
    )
    backups, backup_limits = random.Random(f"{seed}/backup plan"), None
    if backups.random() < BACKUP_SHARE:
        pause_s = backups.choice((0.25, 1.0))
        backup_limits = BackupLimits(max_pause_s=pause_s, retry_s=8.0, retry_delay_s=0.05)
        faults += [((slot + backups.random()) / 9, "back_up", 0.0) for slot in range(1, 9)]
    return OffloadPlan(
        OffloadLimits(
            uploads=chance.choice((1, 2)),
            block_bytes=chance.choice((200, 600, 1 << 20)),
            cache_bytes=chance.choice((2_000, 12_000, 40_000)),
            read_ahead_blocks=chance.choice((0, 2)),
            timeout_s=chance.choice((0.5, 2.0)),
            retry_max_s=0.3,
            missing_object_s=4.0,
            sweep_interval_s=chance.choice((0.3, 1.0)),
        ),
        dict([threshold, ("offload_deletion_lag_ms", chance.choice((0, 0, 0, 700, 1_200, -1)))]),
        max_ledger_entries=chance.choice((8, 15, 30)),
        delay_max_s=chance.choice((0.002, 0.01, 0.04)),
        faults=faults,
        long_outage_s=chance.uniform(1.0, 3.0) if chance.random() < 0.15 else None,
        loses_trims=chance.random() < 0.2,
        backup_limits=backup_limits,
    )
