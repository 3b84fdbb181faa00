"""Reads the entries of a backup's ledgers, and finds the intact ones of a damaged ledger."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Final

from ledger.backup.manifest import BackedUpLedger, Segment, Summary
from ledger.backup.repository import BackupRepository
from ledger.offload.layout import BlockInfo, ObjectDamaged
from ledger.offload.transfer import LedgerObject
from magnetar.errors import LedgerError, MetadataError
from magnetar.runtime.clock import Clock, yield_to_loop
from serverlib.retries import retried
from serverlib.runtime.object_store import ObjectNotFound

DAMAGE: Final = (ObjectDamaged, ObjectNotFound)
"""The errors with which a read of a damaged backup ends."""
FIRST_DELAY_S: Final = 0.1
MAX_DELAY_S: Final = 5.0
DAMAGED_ATTEMPTS: Final = 5
"""How often wrong bytes or a missing object are requested, since waiting longer will not help."""


class Retries:
    """Repeats a step for `retry_s` after an error of the store, the bookies or the metadata."""

    def __init__(self, clock: Clock, retry_s: float) -> None:
        self._clock = clock
        self._retry_s = retry_s
        self._errors: dict[object, str] = {}
        self._final: Exception | None = None

    @property
    def error(self) -> str:
        """The error of a step that is being retried, or ""."""
        return next(iter(self._errors.values()), "")

    async def run[Result](self, step: Callable[[], Awaitable[Result]]) -> Result:
        """Return the step's result. Steps can be nested, and then end with the inner one."""
        damaged = count(1)

        def attempt() -> Awaitable[Result]:
            self._errors.pop(step, None)
            return step()

        def should_retry(error: BaseException) -> bool:
            if error is self._final or not isinstance(error, LedgerError | MetadataError):
                return False
            is_damaged = isinstance(error, ObjectDamaged | ObjectNotFound)
            return not is_damaged or next(damaged) < DAMAGED_ATTEMPTS

        async def note(error: BaseException) -> None:
            self._errors[step] = str(error)

        try:
            return await retried(
                attempt,
                should_retry,
                self._clock,
                first_s=FIRST_DELAY_S,
                max_s=MAX_DELAY_S,
                limit_s=self._retry_s,
                before_pause=note,
            )
        except (LedgerError, MetadataError) as error:
            self._final = error
            raise
        finally:
            self._errors.pop(step, None)


class BackupReader:
    """Reads the ledgers of one backup. Its methods raise ObjectStoreError."""

    def __init__(self, repository: BackupRepository, summary: Summary, retries: Retries) -> None:
        self._repository = repository
        self._series = summary.series
        self._retried = retries.run

    async def entries(
        self, ledger: BackedUpLedger, wanted: range | None = None
    ) -> AsyncIterator[Sequence[bytes]]:
        """Yield the entries block by block: all, or one of the ranges that `intact` returns."""
        wanted = range(ledger.entries) if wanted is None else wanted
        for segment in ledger.segments:
            if segment.entries.start < wanted.stop and wanted.start < segment.entries.stop:
                source, blocks = await self._open(ledger, segment)
                for block in blocks:
                    if block.first_entry in wanted:
                        yield (await self._retried(partial(source.read_block, block))).entries()
                        await yield_to_loop()

    async def intact(self, ledger: BackedUpLedger) -> list[range]:
        """Read the whole ledger, and return the ranges of entries whose blocks are intact."""
        found: list[range] = []
        for segment in ledger.segments:
            try:
                source, blocks = await self._open(ledger, segment)
            except DAMAGE:
                continue
            for block in blocks:
                with suppress(*DAMAGE):
                    await self._retried(partial(source.read_block, block))
                    is_next = found and found[-1].stop == block.first_entry
                    first = found.pop().start if is_next else block.first_entry
                    found.append(range(first, block.first_entry + block.entries))
                await yield_to_loop()
        return found

    async def intact_start(self, ledger: BackedUpLedger) -> int:
        """Return the number of entries before the first damaged block."""
        return next((len(part) for part in await self.intact(ledger) if part.start == 0), 0)

    async def _open(
        self, ledger: BackedUpLedger, segment: Segment
    ) -> tuple[LedgerObject, Sequence[BlockInfo]]:
        source = self._repository.segment(self._series, ledger.ledger_id, segment.name)
        index = await self._retried(partial(source.read_index, segment.size_bytes))
        if not index.matches(ledger.ledger_id, segment.entries):
            raise ObjectDamaged(f"{source.key} has other entries than its name says")
        return source, index.blocks
