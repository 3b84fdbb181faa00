"""Copies the original's objects for an adoption (O10).

The original may still run and delete them, and their ledger ids may be in use here. So each copy
is in this cluster's folder, and has a new id.
"""

from collections.abc import Sequence
from contextlib import suppress

from broker.topic.log.stored_entry import summary_of
from ledger.offload.layout import ObjectBuilder
from ledger.offload.search import FoundObject
from ledger.offload.store import OffloadStore, Upload
from magnetar.errors import MagnetarError
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import Clock
from metadata.ledgers import LedgerRepository
from metadata.store import MetadataStore
from metadata.topics import LedgerInfo
from metadata.unclaimed_ledgers import UnclaimedLedgers


async def copy_ledgers(
    sources: Sequence[FoundObject],
    topic: str,
    store: OffloadStore,
    metadata: MetadataStore,
    clock: Clock,
) -> list[LedgerInfo]:
    """Copy and verify the objects. The copies are unclaimed ledgers, which the sweep keeps."""
    claims = UnclaimedLedgers(metadata)
    ledger_ids: list[LedgerId] = []
    infos = []
    try:
        for source in sources:
            ledger_id = await LedgerRepository(metadata).allocate()
            await claims.report(ledger_id)
            ledger_ids.append(ledger_id)
            async with store.uploads:
                await claims.begin_adoption(ledger_id, clock.wall_ms())
                copy = await _copy(source, ledger_id, topic, store)
            infos.append(copy.info(clock.wall_ms()))
    except MagnetarError:
        with suppress(MagnetarError):
            for ledger_id in ledger_ids:
                await claims.end_adoption(ledger_id)  # no topic lists it, so the sweep deletes it
        raise
    for ledger_id in ledger_ids:
        await claims.undo_drop(ledger_id)
    return infos


async def _copy(
    source: FoundObject, ledger_id: LedgerId, topic: str, store: OffloadStore
) -> FoundObject:
    name = await store.new_name()
    target = await store.object(ledger_id, name)
    builder = ObjectBuilder(ledger_id, topic, EntryId(0), store.limits.block_bytes, summary_of)
    index = await target.upload(
        builder, source.entries(), store.throttle.spend, source.contents.entry_bytes
    )
    return FoundObject(Upload(ledger_id, name, target.key, index.object_bytes), target, index)
