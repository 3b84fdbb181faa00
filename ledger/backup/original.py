"""Records where a restored cluster comes from, so that it finds the original's objects (O10)."""

from ledger.backup.manifest import Manifest, Summary
from ledger.backup.mirror import topics_in
from metadata.original import WHOLE, OriginalRepository
from metadata.store import MetadataStore


async def note_original(store: MetadataStore, summary: Summary, manifest: Manifest) -> None:
    """Record the backup, and what it has of each log. Lost and damaged ledgers are left out."""
    intact = {ledger.ledger_id: ledger.entries for ledger in manifest.ledgers if not ledger.lost}
    entries = {
        info.ledger_id: WHOLE if info.entries == intact[info.ledger_id] else intact[info.ledger_id]
        for topic in topics_in(manifest.nodes)
        for info in topic.ledgers
        if info.ledger_id in intact
    }
    await OriginalRepository(store).write(summary.series, summary.moment_ms, entries)
