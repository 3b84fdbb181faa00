"""Compares the original's objects with what `magnetar restore` has restored (O10).

They are in the original's folder, and no topic of this cluster names them. A generation of the
original is named like its series of backups: its cluster's id, and then its last restore, if any.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from ledger.offload.generations import FIRST, is_generation
from ledger.offload.layout import ObjectDamaged
from ledger.offload.store import OffloadStore, Upload
from magnetar.concurrency.together import for_each
from magnetar.ids import LedgerId
from metadata.cluster import read_cluster
from metadata.original import WHOLE, OriginalRepository
from metadata.store import MetadataStore
from serverlib.runtime.object_store import ObjectNotFound

AT_ONCE: Final = 16


@dataclass(slots=True)
class OriginalObjects:
    """The original's objects in this cluster's store."""

    ancestors: frozenset[str] = frozenset()
    """The generations that the backup certainly comes from. Others may be running copies."""
    taken: tuple[str, ...] = ()
    unclaimed: dict[LedgerId, list[Upload]] = field(default_factory=dict)
    """The objects with entries that the restore lacks, and that await a decision."""
    deletable: list[Upload] = field(default_factory=list)
    """The other objects of the generations that were taken over."""
    objects: Counter[str] = field(default_factory=Counter)
    """The number of objects in each generation."""
    size_bytes: Counter[str] = field(default_factory=Counter)
    """Their size."""


async def survey_original(store: OffloadStore, metadata: MetadataStore) -> OriginalObjects:
    """Classify the original's objects. Raises ObjectStoreError, MetadataError or InvalidFrame."""
    repository = OriginalRepository(metadata)
    original = await repository.read()
    if original is None or original.cluster_id == (await read_cluster(metadata)).cluster_id:
        return OriginalObjects()
    folder = original.cluster_id
    found = OriginalObjects(
        ancestors=frozenset({folder, original.series}),
        taken=original.taken_over_by(await store.generation()),
    )

    def generation_of(upload: Upload) -> str:
        return folder if upload.generation == FIRST else f"{folder}-{upload.generation}"

    uploads: defaultdict[LedgerId, list[Upload]] = defaultdict(list)
    async for upload in store.list_of_cluster(folder):
        if is_generation(upload.generation):
            uploads[upload.ledger_id].append(upload)
            found.objects[generation_of(upload)] += 1
            found.size_bytes[generation_of(upload)] += upload.size_bytes
    if not uploads:
        return found
    restored = await repository.restored_entries(original)
    decided = await repository.decided()

    async def classify(ledger_id: LedgerId) -> None:
        finished = [upload for upload in uploads[ledger_id] if upload.is_finished]
        entries = restored.get(ledger_id, 0)
        if ledger_id not in decided and await _may_have_more(store, finished, entries):
            found.unclaimed[ledger_id] = finished
        else:
            found.deletable.extend(
                upload for upload in uploads[ledger_id] if generation_of(upload) in found.taken
            )

    await for_each(classify, uploads, AT_ONCE)
    return found


async def _may_have_more(store: OffloadStore, uploads: Sequence[Upload], entries: int) -> bool:
    if entries == WHOLE:
        return False
    if entries == 0:
        return bool(uploads)
    for upload in uploads:
        try:
            index = await store.object_of(upload).read_index(upload.size_bytes)
        except ObjectDamaged, ObjectNotFound:
            return True
        if index.end_entry > entries:
            return True
    return False
