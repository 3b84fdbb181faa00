"""What the coordinators and participants of one broker share."""

from dataclasses import dataclass, field
from random import Random

from broker.features.transactions.api import Route
from broker.settings import TransactionLimits
from magnetar.runtime.clock import Clock


@dataclass(slots=True)
class TransactionCounters:
    """The decisions of this broker's coordinators."""

    committed: int = 0
    aborted: int = 0
    timed_out: int = 0


@dataclass(frozen=True, slots=True)
class TransactionContext:
    limits: TransactionLimits
    clock: Clock
    random: Random
    route: Route
    counters: TransactionCounters = field(default_factory=TransactionCounters)
