"""Keeps the details of a store's failures for operators, and describes them for everyone else.

A store's errors name its bucket, endpoint or folder, which are part of the brokers' set-up.
"""

import logging
from typing import Final, NamedTuple

from cachetools import TTLCache

from ledger.offload.layout import ObjectDamaged
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock
from serverlib.runtime.object_store import ObjectNotFound, ObjectStoreError

MAX_FAILED_LEDGERS: Final = 1_000
RECENT_S: Final = 120.0
"""How long a failed read is reported. A reader that still needs the ledger fails again sooner."""
OFFLOADED_LEDGER: Final = "offloaded ledger"
"""A part of every error of a failed read, by which `doctor` tells it from one of the bookies."""

_log = logging.getLogger(__name__)


class WrongStore(ObjectStoreError):
    """The store lacks the cluster's marker (O4)."""


class Failure(NamedTuple):
    """Why an operation has failed. Only `details` may name the store."""

    summary: str
    details: str

    @classmethod
    def of(cls, error: Exception) -> Failure:
        summary = str(error)
        if isinstance(error, WrongStore):
            summary = "this broker's object store is not the store that the cluster offloads to"
        elif isinstance(error, ObjectDamaged):
            summary = "the object store returned wrong bytes"
        elif isinstance(error, ObjectNotFound):
            summary = "the object store did not find the object"
        elif isinstance(error, ObjectStoreError):
            summary = "a request to the object store failed"
        return cls(summary, str(error))

    def text(self, shows_store: bool) -> str:
        return self.details if shows_store else self.summary


class FailedReads:
    """The offloaded ledgers whose last read has failed recently."""

    def __init__(self, clock: Clock) -> None:
        self._failed = TTLCache[LedgerId, Failure](MAX_FAILED_LEDGERS, RECENT_S, clock.monotonic_s)

    def note(self, ledger_id: LedgerId, failure: Failure) -> None:
        """Remember a failure, and log its details unless they repeat."""
        before = self._failed.pop(ledger_id, None)
        if before is None or before.summary != failure.summary:
            _log.warning("cannot read the offloaded ledger %d: %s", ledger_id, failure.details)
        self._failed[ledger_id] = failure

    def forget(self, ledger_id: LedgerId) -> None:
        self._failed.pop(ledger_id, None)

    def recent(self) -> dict[LedgerId, Failure]:
        with self._failed.timer:  # no failure expires meanwhile
            return dict(self._failed)
