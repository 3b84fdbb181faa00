"""The node that exists while a backup runs, and keeps ledgers and objects from being deleted."""

from __future__ import annotations

from magnetar.errors import NotFound
from metadata import paths
from metadata.store import MetadataStore


async def is_backup_running(store: MetadataStore) -> bool:
    """Return whether a backup may still read what a topic no longer lists.

    Call it after the write that removed the ledger from its topic, and in the same session. A
    backup that starts later does not need the ledger.
    """
    try:
        await store.get(paths.RUNNING_BACKUP)
    except NotFound:
        return False
    return True
