"""Deletes the objects that no topic needs (O3).

A broker deletes a ledger's objects soon after it has removed the ledger from its topic. It keeps
that list only in memory, so a store that is down blocks neither retention nor a topic's deletion.
A periodic sweep finds what a crash, a failed upload or a former owner has left. It also notices
missing objects (O9).
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import batched, islice
from typing import Final

from ledger.offload.failures import Failure
from ledger.offload.generations import FIRST, Generations
from ledger.offload.missing import MissingObjects
from ledger.offload.original import survey_original
from ledger.offload.store import OffloadStore, Upload
from ledger.offload.survey import Survey, survey
from ledger.offload.transfer import within
from magnetar.concurrency.together import all_done, for_each
from magnetar.errors import MagnetarError, ResourceInUse
from magnetar.ids import LedgerId
from magnetar.links.backoff import Backoff
from magnetar.runtime.clock import Clock
from metadata.backups import is_backup_running
from metadata.ledgers import LedgerRepository
from metadata.offloads import ObjectStoreRepository
from metadata.store import MetadataStore, SessionState
from metadata.topics import NO_LEDGER_ID
from metadata.unclaimed_ledgers import UnclaimedLedgers

MAX_PENDING: Final = 100_000
"""The number of deletions that a broker remembers. The sweep finds the objects of others."""
AT_ONCE: Final = 16
RETRY_MIN_S: Final = 0.5
FIRST_SWEEP_SHARE: Final = 0.1
"""The first sweep comes early, or brokers that restart often would not sweep at all."""
ADOPTION_TIMEOUT_MS: Final = 600_000
"""The time after which the ledgers of an interrupted adoption are unclaimed again."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Leftovers:
    """The number of objects that an erasure has deleted, and what it had to leave."""

    deleted_objects: int = 0
    inherited: Sequence[Upload] = ()
    """The unneeded objects from before a restore, which stay until a takeover (O6)."""
    unclaimed: Sequence[LedgerId] = ()
    generations: Sequence[str] = ()
    """The generations of other copies of this cluster that have objects in the store."""


class ObjectCleaner:
    """Deletes objects in the background."""

    def __init__(self, store: OffloadStore, metadata: MetadataStore, clock: Clock) -> None:
        self._store = store
        self._metadata = metadata
        self._clock = clock
        self._pending: dict[tuple[LedgerId, str], None] = {}
        """Each item is a ledger, and how the names of its unneeded objects begin."""
        self._has_work = asyncio.Event()
        self.failure: Failure | None = None
        """Why the pending deletions fail."""
        self.missing = MissingObjects(clock, store.limits.missing_object_s)
        self._unclaimed = UnclaimedLedgers(metadata)
        self._connection = 0
        self._compared_in = -1
        """The connection to the metadata in which the store was last searched for newer objects."""
        self._raising = asyncio.Lock()
        metadata.on_session(self._session_changed)

    def _session_changed(self, _: SessionState) -> None:
        self._connection += 1

    async def new_name(self, ledger_id: LedgerId) -> str:
        """Return the name for an upload of this ledger, once the sweep may delete that upload (O8).

        Objects with ids from `known_below` on show a restore that no server has noticed. They are
        reported as unclaimed before that limit rises. Every restore interrupts the connection.
        """
        name = await self._store.new_name()
        repository = ObjectStoreRepository(self._metadata)
        async with self._raising:
            record, connection = await repository.read(), self._connection
            known_below = record.known_below if record else 0
            if ledger_id < known_below:
                return name
            end = max(await LedgerRepository(self._metadata).next_id(), ledger_id + 1)
            if self._compared_in != connection:
                own = await self._store.generation()

                def is_newer(upload: Upload) -> bool:
                    return upload.generation == own and upload.ledger_id >= known_below

                await self._report(await survey(self._store, self._metadata, is_newer))
                self._compared_in = connection
            await repository.note_known(end)
        return name

    async def _report(self, found: Survey) -> None:
        for ledger_id, uploads in found.unclaimed.items():
            if any(one.generation == found.generations.own for one in uploads):
                await self._unclaimed.report(ledger_id)

    @property
    def pending(self) -> int:
        """The number of removed ledgers and failed uploads whose objects may still exist."""
        return len(self._pending)

    def removed(self, ledger_ids: Iterable[LedgerId]) -> None:
        """Have these ledgers' objects deleted. Their removal from the topic must be confirmed."""
        self._add((one, "") for one in ledger_ids)

    def failed(self, ledger_id: LedgerId, name: str) -> None:
        """Have an upload deleted that no topic's record names, or can name later."""
        self._add([(ledger_id, name)])

    def _add(self, items: Iterable[tuple[LedgerId, str]]) -> None:
        self._pending.update(dict.fromkeys(islice(items, MAX_PENDING - len(self._pending))))
        if self._pending:
            self._has_work.set()

    async def run(self) -> None:
        """Delete the objects of removed ledgers, until cancelled."""
        backoff = Backoff(None, RETRY_MIN_S, self._store.limits.retry_max_s)
        while True:
            await self._has_work.wait()
            try:
                is_done = await self.delete_pending()
                self.failure = None
            except MagnetarError as error:
                self._store.counters.delete_errors += 1
                self.failure = Failure.of(error)
                _log.warning("deleting offloaded ledgers was postponed: %s", error)
                is_done = False
            if is_done:
                self._has_work.clear()
                backoff.reset()
            else:
                await self._clock.sleep(backoff.next_s())

    async def delete_pending(self) -> bool:
        """Delete the objects of removed ledgers now. Return False if a backup prevents it."""
        while some := [*islice(self._pending, AT_ONCE)]:
            await self._store.check_marker()
            uploads = [
                upload
                for ledger_id, start in some
                async for upload in self._store.list(ledger_id)
                if upload.name.startswith(start)
            ]
            await self._give_up([one for one in uploads if (one.ledger_id, "") in some])
            if not await self._delete(uploads):
                return False
            for item in some:
                self._pending.pop(item, None)
        return True

    async def _give_up(self, uploads: Sequence[Upload]) -> None:
        """Keep the removed ledgers' objects that must stay (O6) from looking unclaimed."""
        if uploads:
            generations = await Generations.read(self._metadata)
            for upload in uploads:
                is_kept = upload.generation not in generations.owned
                if is_kept and generations.may_be_unclaimed(upload):
                    await self._unclaimed.give_up(upload.ledger_id)

    async def run_sweeps(self, is_chosen: Callable[[], bool]) -> None:
        """Sweep periodically while this broker is the one that does it, until cancelled."""
        interval_s = self._store.limits.sweep_interval_s
        await self._clock.sleep(interval_s * FIRST_SWEEP_SHARE)
        while True:
            is_done = True
            try:
                is_done = not is_chosen() or await self.sweep()
            except MagnetarError as error:
                self._store.counters.delete_errors += 1
                _log.warning("the search for unneeded objects was postponed: %s", error)
            if not is_chosen():
                self.missing.update(())
            is_done = is_done and self.missing.is_empty
            await self._clock.sleep(interval_s if is_done else interval_s * FIRST_SWEEP_SHARE)

    async def sweep(self) -> bool:
        """Delete every object that no topic needs. Return False if a backup prevents it."""
        if not await self._store.check_marker():
            return True
        found = await survey(self._store, self._metadata)
        self.missing.update(found.missing)
        await self._report(found)
        for ledger_id in found.adopting:
            await self._unclaimed.reopen(ledger_id, self._clock.wall_ms() - ADOPTION_TIMEOUT_MS)
        is_done = await self._delete(found.unneeded)
        if found.generations.own != FIRST:
            original = await survey_original(self._store, self._metadata)
            await for_each(self._delete_one, original.deletable, AT_ONCE)
        return is_done

    async def erase(self) -> Leftovers:
        """Delete every unneeded object that this cluster may delete, and return the others (R28).

        Raises ResourceInUse if a backup prevents it.
        """
        has_marker = await self._store.check_marker()
        found = await survey(self._store, self._metadata)
        generations = found.generations
        unneeded = [one for one in found.unneeded if one.ledger_id != NO_LEDGER_ID]
        owned = generations.owned if has_marker else frozenset()
        if not await self._delete(own := [one for one in unneeded if one.generation in owned]):
            raise ResourceInUse(
                f"cannot delete {len(own):,} offloaded objects while a backup is running; wait for"
                " its end, or run `magnetar backup cancel`"
            )
        original = await survey_original(self._store, self._metadata)
        await for_each(self._delete_one, original.deletable, AT_ONCE)
        others = [one for one in unneeded if one.generation not in owned]
        return Leftovers(
            deleted_objects=len(own) + len(original.deletable),
            inherited=[one for one in others if one.generation in generations.ancestors],
            unclaimed=sorted({*found.unclaimed, *original.unclaimed}),
            generations=sorted(
                {one.generation for one in others} - generations.ancestors
                | original.objects.keys() - {*original.taken}
            ),
        )

    async def _delete(self, uploads: Sequence[Upload]) -> bool:
        if not uploads:
            return True
        if await is_backup_running(self._metadata):
            return False
        owned = (await Generations.read(self._metadata)).owned
        own = [one for one in uploads if one.generation in owned]
        for some in batched(own, AT_ONCE, strict=False):
            await all_done(map(self._delete_one, some))
        return True

    async def _delete_one(self, upload: Upload) -> None:
        async with within(self._store.limits.timeout_s, self._store.objects):
            await self._store.objects.delete(upload.key)
        self._store.counters.deleted_objects += 1
