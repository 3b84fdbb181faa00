"""Caches the stored users for authentication. The tenant "" means the cluster."""

from collections.abc import Callable
from functools import partial
from typing import Final

from magnetar.errors import (
    InvalidArgument,
    InvalidFrame,
    NotFound,
)
from magnetar.topic import check_name
from metadata import paths
from metadata.store import MetadataStore, child_names
from metadata.users import (
    AccessKeyRecord,
    UserRecord,
    UserRepository,
    are_separate,
)
from tenants.record_cache import RecordCache
from tenants.roles import is_user_name
from tenants.users import user_name

MAX_CACHED: Final = 250_000
"""The maximum number of cached users, of access keys, and of lists of their names."""


class UserCache:
    """Caches users and the index of their access keys, and follows changes through watches.

    An unknown name takes no entry and no watch: it is missing from the cached names of its bucket.
    The methods raise the metadata store's error if a record cannot be read.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._users = UserRepository(store)
        self._records: RecordCache[tuple[UserRecord | None]] = RecordCache(MAX_CACHED)
        self._callbacks: list[Callable[[], None]] = []
        self._records.on_change(self._changed)
        self._records.on_dropped = self._changed
        self._key_owners: RecordCache[str] = RecordCache(MAX_CACHED)
        self._buckets: RecordCache[frozenset[str]] = RecordCache(MAX_CACHED)
        self._tenants: RecordCache[frozenset[str]] = RecordCache(1)
        self.version = 0
        """Increases when the answer to an earlier lookup of a user may have changed."""
        for names in (self._buckets, self._tenants):
            names.on_change(self._next_version)
            names.on_dropped = self._next_version

    async def get(self, tenant: str, name: str) -> UserRecord | None:
        async def read() -> tuple[UserRecord | None]:
            try:
                return ((await self._users.get(tenant, name))[0],)
            except NotFound:
                return (None,)

        key = f"{tenant}/{name}"
        if key not in self._records and not await self._exists(tenant, paths.user(tenant, name)):
            return None
        (record,) = await self._records.get(key, read, partial(self._users.watch, tenant, name))
        return record

    async def is_name_taken(self, tenant: str, name: str) -> bool:
        """Return whether the plain name of a tenant's user means only the cluster's user."""
        try:
            if not is_user_name(name) or (of_cluster := await self.get("", name)) is None:
                return False
            own = await self.get(tenant, name)
        except InvalidFrame:  # the user still has the rights of its own role
            return True
        return of_cluster.is_separate if own is None else are_separate(own, of_cluster)

    async def access_key(self, tenant: str, name: str) -> tuple[UserRecord, AccessKeyRecord] | None:
        """Return an access key of a tenant or of the cluster, with its user."""

        async def read() -> str:
            return (await self._users.key_owner(tenant, name))[0]

        if not await self._exists(tenant, path := paths.access_key(tenant, name)):
            return None
        owner = await self._key_owners.get(path, read, partial(self._store.watch, path))
        user = await self.get(tenant, owner) if owner else None
        return (user, key) if user and (key := user.access_key(name)) else None

    async def count(self, tenant: str) -> int:
        """Return the number of a tenant's users. Only the buckets that have changed are read."""
        folder = paths.users_of(tenant)
        return sum([len(await self._names(f"{folder}/{x}")) for x in await self._names(folder)])

    def note_created(self, tenant: str, name: str) -> None:
        """Make a user that this broker has created visible at once."""
        self._tenants.invalidate("")
        for folder in (paths.users_of(tenant), paths.user(tenant, name).rpartition("/")[0]):
            self._buckets.invalidate(folder)

    async def _exists(self, tenant: str, path: str) -> bool:
        bucket, _, name = path.rpartition("/")
        return (not tenant or tenant in await self.tenants()) and name in await self._names(bucket)

    async def _names(self, folder: str) -> frozenset[str]:
        async def read() -> frozenset[str]:
            return frozenset(await child_names(self._store, folder))

        return await self._buckets.get(folder, read, partial(self._store.watch, folder))

    async def tenants(self) -> frozenset[str]:
        """Return the tenants in which a user was ever created."""
        return await self._tenants.get("", self._users.tenants, self._users.watch_tenants)

    async def find(self, login_name: str, tenant: str) -> list[UserRecord]:
        """Return the users that a login name can mean on a connection to `tenant`, best first.

        TENANT/NAME is a tenant's user. NAME is the cluster's user, and then that of `tenant`.
        """
        named, slash, name = login_name.rpartition("/")
        try:
            name = user_name(name)
            check_name(named if slash else tenant, "tenant")
        except InvalidArgument:
            return []
        homes = [named] if slash else ["", tenant]
        users = [await self.get(home, name) for home in homes]
        return [user for user in users if user is not None]

    def on_change(self, callback: Callable[[], None]) -> None:
        """Register a callback for when a cached user changes, or may have changed."""
        self._callbacks.append(callback)

    def stop(self) -> None:
        """Cancel all watches."""
        self._callbacks.clear()
        for cache in (self._records, self._key_owners, self._buckets, self._tenants):
            cache.stop()

    def _next_version(self) -> None:
        self.version += 1

    def _changed(self) -> None:
        self._next_version()
        for callback in self._callbacks:
            callback()
