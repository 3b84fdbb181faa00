"""Looks at the object store after a restore, without waiting for a reader (O7).

Bookies cannot repair a ledger that they have deleted, and stop trying only once its owner has
recorded its object. Each broker does that for its own topics. `doctor` shows the rest.
"""

import logging
from collections.abc import Awaitable, Callable
from typing import Final

from broker.topic.log.holes import LOST
from broker.topic.topic import Topic
from ledger.driver import LedgerStore
from ledger.managed_log import ManagedLog
from ledger.offload.cleaner import FIRST_SWEEP_SHARE
from ledger.offload.generations import FIRST
from ledger.offload.original import OriginalObjects, survey_original
from ledger.offload.store import OffloadStore
from ledger.offload.survey import Survey, survey
from magnetar.errors import EntryUnknown, MagnetarError
from magnetar.links.backoff import Backoff
from metadata.topics import LedgerInfo

RETRY_MIN_S: Final = 2.0

_log = logging.getLogger(__name__)


class RestoredObjects:
    """Surveys the store of a restored cluster, for as long as something is left to decide."""

    def __init__(
        self,
        store: OffloadStore,
        ledgers: LedgerStore,
        open_if_owner: Callable[[str], Awaitable[Topic | None]],
    ) -> None:
        self._store = store
        self._ledgers = ledgers
        self._open_if_owner = open_if_owner
        self._due_s = 0.0
        self.latest: Survey | None = None
        """The last survey, or None if the cluster was not restored."""
        self.original = OriginalObjects()

    async def run(self) -> None:
        """Check periodically, until cancelled."""
        pause_s = self._store.limits.sweep_interval_s * FIRST_SWEEP_SHARE
        backoff = Backoff(None, RETRY_MIN_S, pause_s)
        while True:
            try:
                is_done = await self.check()
            except MagnetarError as error:
                _log.warning("the search for offloaded ledgers was postponed: %s", error)
                is_done = False
            if is_done:
                backoff.reset()
            await self._ledgers.clock.sleep(pause_s if is_done else backoff.next_s())

    async def check(self) -> bool:
        """Survey the store if that is due. Return False while a ledger awaits its owner."""
        generation, now_s = await self._store.generation(), self._ledgers.clock.monotonic_s()
        is_known = self.latest is not None and self.latest.generations.own == generation
        if generation == FIRST or (is_known and now_s < self._due_s):
            return True
        self._due_s = now_s
        self.latest = found = await survey(self._store, self._ledgers.metadata)
        found.unneeded.clear()  # only the sweep needs this long list
        if not all([await self._settle(*one) for one in found.maybe_moved]):
            return False
        self.original = await survey_original(self._store, self._ledgers.metadata)
        self.original.deletable.clear()
        is_open = (
            found.unclaimed
            or self.original.objects
            or any(map(found.generations.is_undecided, found.objects))
        )
        self._due_s += self._store.limits.sweep_interval_s if is_open else float("inf")
        return True

    async def _settle(self, name: str, info: LedgerInfo) -> bool:
        """Return whether the topic's record is now right about the ledger."""
        try:
            is_lost = info.entries > 0 and not await self._is_on_bookies(info)
            if info.entries > 0 and not is_lost:
                return True
        except EntryUnknown:
            is_lost = False
        except MagnetarError:
            return False
        try:
            if (topic := await self._open_if_owner(name)) is None:
                return False
            log = topic.log.managed
            assert isinstance(log, ManagedLog)
            if is_lost or (info.entries > 0 and info.offload is None):  # loading did an open one
                await log.moved.find(info.ledger_id, is_lost=is_lost)
        except MagnetarError as error:
            _log.warning("%s: ledger %d was not checked: %s", name, info.ledger_id, error)
            return False
        return True

    async def _is_on_bookies(self, info: LedgerInfo) -> bool:
        """A bookie deletes its whole share at once, so one entry of each fragment tells."""
        try:
            ledger = await self._ledgers.open(info.ledger_id)
            for fragment in ledger.metadata.fragments:
                if fragment.first_entry < info.entries:
                    await ledger.read(fragment.first_entry, 1, 1)
        except LOST:
            return False
        return True
