"""Checks which of the original's objects a restored cluster would delete (O10)."""

from ledger.backup.manifest import Manifest
from ledger.offload.original import survey_original
from ledger.offload.store import OffloadStore
from metadata.original import OriginalRepository
from metadata.store import MetadataStore
from tests.sim.loop import SimulationError


async def check_takeover(store: OffloadStore, metadata: MetadataStore, manifest: Manifest) -> None:
    """`store` has the original's objects, and `metadata` is that of the restored cluster."""
    found = await survey_original(store, metadata)
    if found.deletable:
        raise SimulationError(f"O10 {found.deletable[0].key} is deleted without a takeover")
    await OriginalRepository(metadata).take_over([*found.objects], await store.generation())
    restored = {ledger.ledger_id for ledger in manifest.ledgers}
    for upload in (await survey_original(store, metadata)).deletable:
        if upload.is_finished and upload.ledger_id not in restored:
            raise SimulationError(f"O10 {upload.key} is deleted, although the backup lacks it")
