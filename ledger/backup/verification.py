"""Checks that a backup can be restored, by reading all of it. It needs no cluster."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ledger.backup.copier import ledgers_of
from ledger.backup.manifest import BackedUpLedger, Manifest, Segment, Summary
from ledger.backup.mirror import topics_in
from ledger.backup.repository import BackupRepository
from ledger.offload.layout import ObjectDamaged
from magnetar.concurrency.together import for_each
from magnetar.errors import InvalidFrame, NotSupported, ResourceNotFound
from magnetar.ids import LedgerId
from metadata.levels import LEVEL
from serverlib.runtime.object_store import ObjectNotFound, ObjectStoreError, StoreThrottled

AT_ONCE: Final = 8


@dataclass(frozen=True, slots=True, order=True)
class Flaw:
    """Something that a restore would lack. `is_lost` says that the cluster had lost it."""

    problem: str
    topic: str = ""
    is_lost: bool = False


class Verification:
    """One check of a backup. `read_bytes` shows its progress.

    `damaged` has a problem of each ledger with a segment that is missing or has wrong bytes.
    """

    def __init__(self, repository: BackupRepository, summary: Summary) -> None:
        self._repository = repository
        self._summary = summary
        self._flaws: list[Flaw] = []
        self._wrong: list[tuple[LedgerId, Segment]] = []
        self.read_bytes = 0
        self.damaged: dict[LedgerId, str] = {}

    async def run(self) -> list[Flaw]:
        """Return the flaws. Raises ObjectStoreError, NotSupported or ResourceNotFound."""
        repository, summary = self._repository, self._summary
        if summary.level > LEVEL:
            raise NotSupported(f"backup {summary.backup_id} is from a newer release; upgrade first")
        try:
            manifest = await repository.read_manifest(summary)
            self._check_topics(manifest)
        except (InvalidFrame, ObjectDamaged, ObjectNotFound) as error:
            self._flaws.append(Flaw(str(error)))
        else:
            await self._check_segments(manifest)
        if self._flaws and summary not in (await repository.list(summary.series)).backups:
            raise ResourceNotFound(f"backup {summary.backup_id} was deleted during the check")
        return sorted(self._flaws)

    async def mark_damage(self) -> bool:
        """Tell later backups what `run` has found. Return False if the store refuses that."""
        try:
            for ledger_id, segment in self._wrong:
                await self._repository.mark_damaged(self._summary.series, ledger_id, segment)
        except ObjectStoreError:
            return False
        return True

    def _check_topics(self, manifest: Manifest) -> None:
        listed = {one.ledger_id: one for one in manifest.ledgers}
        for wanted in (one for topic in topics_in(manifest.nodes) for one in ledgers_of(topic)):
            name, found = f"ledger {wanted.ledger_id}", listed.get(wanted.ledger_id)
            if found is None:
                self._flaws.append(Flaw(f"the manifest lacks {name}", wanted.topic))
            elif found.lost:
                problem = f"the cluster had lost {name}: {found.lost}"
                self._flaws.append(Flaw(problem, wanted.topic, is_lost=True))
            elif wanted.info is not None and found.entries < wanted.info.entries:
                problem = f"{name} has {found.entries:,} of its {wanted.info.entries:,} entries"
                self._flaws.append(Flaw(problem, wanted.topic))

    async def _check_segments(self, manifest: Manifest) -> None:
        repository, series = self._repository, self._summary.series
        stored = await repository.segments(series)

        async def check(ledger: BackedUpLedger) -> None:
            for segment in ledger.segments:
                if segment not in stored.get(ledger.ledger_id, ()):
                    key = repository.segment(series, ledger.ledger_id, segment.name).key
                    self._note_damage(ledger, f"{key} is missing or has the wrong size")
                    continue
                try:
                    await self._read(ledger, segment)
                except (ObjectDamaged, ObjectNotFound) as error:
                    self._note_damage(ledger, str(error))
                    self._wrong.append((ledger.ledger_id, segment))
                except StoreThrottled:
                    raise
                except ObjectStoreError as error:
                    await repository.confirm_reads(self._summary)
                    # It is not in `damaged`: a restore must not skip what it may yet read.
                    self._flaws.append(Flaw(str(error), ledger.topic))
                    self._wrong.append((ledger.ledger_id, segment))

        await for_each(check, manifest.ledgers, AT_ONCE)

    def _note_damage(self, ledger: BackedUpLedger, problem: str) -> None:
        self._flaws.append(Flaw(problem, ledger.topic))
        self.damaged[ledger.ledger_id] = problem

    async def _read(self, ledger: BackedUpLedger, segment: Segment) -> None:
        """Read it again after an error, which may be one of the transfer."""
        where = self._summary.series, ledger.ledger_id, segment
        with suppress(ObjectStoreError):
            return await self._repository.verify_segment(*where, self._count)
        await self._repository.verify_segment(*where)

    async def _count(self, size_bytes: int) -> None:
        self.read_bytes += size_bytes
