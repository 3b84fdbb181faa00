"""Reads and writes a ledger's metadata, retrying until the outcome is certain."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ledger.limits import LedgerLimits
from magnetar.errors import BadVersion, ConnectionLoss
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock
from metadata.ledgers import LedgerMetadata, LedgerRepository
from metadata.store import QuotaExceeded
from serverlib.retries import retried


@dataclass(frozen=True, slots=True)
class Conflict:
    """The result of a ledger metadata write that conflicted with another write.

    It holds the ledger's current metadata. The caller's write was either rejected, or applied and
    then overwritten.
    """

    metadata: LedgerMetadata
    version: int


class LedgerRecords:
    """Wraps a `LedgerRepository` to retry requests while the metadata store is unavailable.

    SessionExpired and LedgerNotFound are passed on to the caller, because retrying cannot help.
    """

    def __init__(self, ledgers: LedgerRepository, clock: Clock, limits: LedgerLimits) -> None:
        self.repository = ledgers
        self._clock = clock
        self._limits = limits

    async def read(self, ledger_id: LedgerId) -> tuple[LedgerMetadata, int]:
        """Return the ledger's metadata and its version, retrying for as long as necessary."""
        return await self._retried(lambda: self.repository.get(ledger_id), ConnectionLoss)

    async def write(self, metadata: LedgerMetadata, version: int) -> int | Conflict:
        """Compare and set the metadata.

        Return the new version, or a `Conflict`.

        A write whose response was lost is retried with the same expected version. That is safe,
        because at most one of the attempts can succeed.
        """
        try:
            return await self._retried(
                lambda: self.repository.update(metadata, version), ConnectionLoss, QuotaExceeded
            )
        except BadVersion:
            return Conflict(*await self.read(metadata.ledger_id))

    async def _retried[Result](
        self, call: Callable[[], Awaitable[Result]], *errors: type[Exception]
    ) -> Result:
        return await retried(
            call,
            lambda error: isinstance(error, errors),
            self._clock,
            first_s=self._limits.metadata_retry_min_s,
            max_s=self._limits.metadata_retry_max_s,
        )
