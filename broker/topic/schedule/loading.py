"""Prefetches the delayed messages that will soon be due from the sorted runs on the bookies."""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from broker.topic.schedule.core import ScheduleCore
from broker.topic.schedule.runs.reader import RunReader
from broker.topic.schedule.runs.run import SortedRun
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock

RETRY_S: Final = 0.2

_log = logging.getLogger(__name__)


class BlockLoader:
    """Loads blocks of sorted runs from the bookies in the background, with one task per block.

    Each run has at most two blocks of messages and two of tombstones in memory.
    """

    def __init__(
        self, core: ScheduleCore, reader: RunReader, clock: Clock, on_loaded: Callable[[], None]
    ) -> None:
        self._core = core
        self._reader = reader
        self._clock = clock
        self._on_loaded = on_loaded
        self._tasks: dict[tuple[int, bool, int], asyncio.Task[None]] = {}
        self._failures: dict[tuple[int, bool, int], str] = {}
        """The last error of each block that is being retried."""

    @property
    def blocked_reason(self) -> str | None:
        """The error that keeps a block from being loaded, or None."""
        return next(iter(self._failures.values()), None)

    def load(self, until_ms: int) -> None:
        """Start loading the blocks needed to deliver the messages due by `until_ms`."""
        for run, tombstones, number in self._core.wanted(until_ms):
            key = run.ledger_id, tombstones, number
            if key not in self._tasks:
                self._tasks[key] = asyncio.get_running_loop().create_task(
                    self._load(key, run), name=f"block {number} of run {run.ledger_id}"
                )

    async def _load(self, key: tuple[int, bool, int], run: SortedRun) -> None:
        _, tombstones, number = key
        try:
            while self._core.runs.get(run.ledger_id) is run:
                try:
                    if tombstones:
                        run.tombstones.loaded(number, await self._reader.tombstones(run, number))
                    else:
                        run.messages.loaded(number, await self._reader.messages(run, number))
                except MagnetarError as error:
                    if self._core.runs.get(run.ledger_id) is not run:
                        return  # the run was replaced and deleted meanwhile
                    _log.warning("cannot read block %d of run %d: %s", number, run.ledger_id, error)
                    self._failures[key] = f"run {run.ledger_id} cannot be read: {error}"
                    await self._clock.sleep(RETRY_S)
                else:
                    break
        finally:
            self._tasks.pop(key, None)
            self._failures.pop(key, None)
        self._on_loaded()

    def stop(self) -> None:
        for task in list(self._tasks.values()):
            task.cancel()
