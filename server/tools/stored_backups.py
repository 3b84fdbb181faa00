"""Opens the store that a command names, and chooses a backup in it."""

from collections.abc import Mapping
from typing import Any

from ledger.backup.manifest import Summary
from ledger.backup.repository import BackupRepository, Listing
from ledger.offload.limits import OffloadLimits
from magnetar.errors import InvalidArgument, ResourceNotFound
from server.object_stores import ObjectStores


def repository_of(options: Mapping[str, Any]) -> BackupRepository:
    """Open the argument `store` as brokers open --backup-store. Raises InvalidArgument."""
    if not options["store"]:
        raise InvalidArgument("STORE is empty; give the folder or URL of the backups")
    objects = ObjectStores.of({**options, "backup_store": options["store"]}).backups
    assert objects is not None
    return BackupRepository(objects, OffloadLimits().timeout_s)


def chosen_backup(listing: Listing, backup_id: str, location: str) -> Summary:
    """Return the backup with this id, or the newest one if there is no doubt which that is."""
    lists = f"`magnetar backup list {location}` shows the backups"
    if backup_id:
        for one in listing.backups:
            if one.backup_id == backup_id:
                return one
        for problem in (one for one in listing.unreadable if f"/{backup_id}: " in one):
            raise InvalidArgument(f"cannot read {problem}")
        raise ResourceNotFound(f"{location} has no backup {backup_id}; {lists}")
    for problem in listing.unreadable:
        raise InvalidArgument(f"cannot read {problem}; it may be the newest, so name one; {lists}")
    newest = {one.series: one for one in sorted(listing.backups, key=lambda one: one.number)}
    if not newest:
        raise ResourceNotFound(
            f"{location} has no backup; give the folder or URL that the brokers had as"
            " --backup-store or --object-store"
        )
    if len(newest) > 1:
        found = ", ".join(f"{one.backup_id} of {series}" for series, one in sorted(newest.items()))
        raise InvalidArgument(
            f"{location} has the backups of several clusters, or from before and after a restore;"
            f" add a backup's id to the command. The newest are {found}"
        )
    return next(iter(newest.values()))
