"""Changes and caches the users that are stored in the cluster. The tenant "" means the cluster."""

import asyncio
import re
import unicodedata
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import takewhile
from random import Random, SystemRandom
from typing import Final

from magnetar.abridge import quoted
from magnetar.admin.values import AccessKey, ExportedUser, UserInfo
from magnetar.errors import (
    AlreadyExists,
    BadVersion,
    InvalidArgument,
    InvalidFrame,
    NotFound,
    NotSupported,
    ResourceExists,
    ResourceNotFound,
)
from magnetar.topic import check_name
from metadata import paths
from metadata.store import MetadataStore, child_names
from metadata.tenants import TenantRepository
from metadata.users import (
    AccessKeyRecord,
    Password,
    UserRecord,
    UserRepository,
    Verifier,
    are_separate,
)
from tenants.administration import change_in_order, tenant_not_found
from tenants.exported_hashes import exported_hash, passwords_of
from tenants.labels import check_tags
from tenants.passwords import check_password, check_verifier, derive_password
from tenants.record_cache import RecordCache
from tenants.roles import MAX_NAME_BYTES, TENANT_PREFIX, check_roles, is_name, is_user_name
from tenants.secret_cipher import SecretCipher
from tenants.spellings import user_exists
from tenants.tenant_limits import NO_LIMITS, TenantLimits, limits_of
from tenants.user_rights import UserRights

MAX_GROUPS: Final = 16
"""With `MAX_NAME_BYTES`, this bounds the header in which brokers forward a caller's roles."""
MAX_CACHED: Final = 250_000
"""The maximum number of cached users, of access keys, and of lists of their names."""
MAX_UNSEEN_USERS: Final = 16
"""How many users of other brokers a cached count may lack. Nearer to a limit, users are listed."""
MAX_ACCESS_KEYS: Final = 2
MIN_SECRET_CHARACTERS: Final = 6
MAX_SECRET_CHARACTERS: Final = 1_024
_ACCESS_KEY: Final = re.compile(r"[A-Za-z0-9_.@+=-]{1,128}")


def user_name(name: str) -> str:
    """Return a user's name in Unicode NFC. Raises InvalidArgument if it is invalid."""
    name = unicodedata.normalize("NFC", name)
    if not is_user_name(name):
        raise InvalidArgument(
            f"invalid user name {quoted(name)}; use 1 to {MAX_NAME_BYTES} bytes of printable"
            " characters other than / and :"
        )
    check_roles([name])
    return name


def is_access_key(text: str) -> bool:
    """Return whether a text can be an access key. One with exactly two dots is a token."""
    return bool(_ACCESS_KEY.fullmatch(text)) and text.count(".") != 2


def _check_access_key(key: AccessKey) -> None:
    if not is_access_key(key.access_key):  # it is not quoted, because it may be the secret
        raise InvalidArgument(
            "invalid access key; use 1 to 128 letters, digits and _.@+=-, but not exactly two dots"
        )
    secret = key.secret_key
    if not (MIN_SECRET_CHARACTERS <= len(secret) <= MAX_SECRET_CHARACTERS and secret.isprintable()):
        raise InvalidArgument(
            f"invalid secret key; use {MIN_SECRET_CHARACTERS} to {MAX_SECRET_CHARACTERS:,}"
            " printable characters"
        )


def checked_groups(groups: Iterable[str]) -> tuple[str, ...]:
    unique = tuple(sorted({*groups}))
    if len(unique) > MAX_GROUPS:
        raise InvalidArgument(f"the user has {len(unique):,} groups; use at most {MAX_GROUPS}")
    for group in unique:
        if not is_name(group) or group.startswith(TENANT_PREFIX):
            raise InvalidArgument(
                f"invalid group {quoted(group)}; use 1 to {MAX_NAME_BYTES} bytes of printable"
                f" characters that do not start with `{TENANT_PREFIX}`"
            )
    check_roles(unique)
    return unique


def check_user(name: str, password: str, groups: Iterable[str], imported_hash: str) -> None:
    """Raise InvalidArgument if `UserAdministration.create` would refuse one of these values."""
    user_name(name)
    checked_groups(groups)
    if imported_hash:
        passwords_of(imported_hash)
    else:
        check_password(password)


def user_info(record: UserRecord) -> UserInfo:
    """Return what an administrator may see of a user."""
    mechanisms = tuple(one.mechanism for first in record.passwords[:1] for one in first.verifiers)
    keys = tuple(one.name for one in record.access_keys)
    return UserInfo(
        record.tenant, record.name, record.groups, mechanisms, len(record.passwords) > 1, keys
    )


class UserAdministration:
    """Creates, reads, changes and deletes users. The caller must authorize each call.

    `level` returns the format version that all brokers can read. The methods raise InvalidArgument
    for invalid values, and ResourceNotFound for a missing tenant or user.
    """

    def __init__(
        self,
        store: MetadataStore,
        random: Random | None = None,
        *,
        cipher: SecretCipher | None = None,
        cache: UserCache | None = None,
    ) -> None:
        self._cache = cache
        self._cipher = cipher or SecretCipher()
        self._random = random or SystemRandom()
        self._thread = ThreadPoolExecutor(1, "new-passwords")
        self._store = store
        self._users = UserRepository(store)
        self._tenants = TenantRepository(store)
        self._rights = UserRights(store)

    async def create(
        self,
        tenant: str,
        name: str,
        password: str,
        groups: Iterable[str] = (),
        imported_hash: str = "",
        *,
        overwrite: bool = False,
        tags: tuple[str, ...] | None = None,
    ) -> UserRecord:
        """Create a user with either a password or a hash, of an export or of another system.

        With `overwrite`, an existing user gets the password and the groups, and keeps its tags.
        Raises ResourceExists, or InvalidArgument at `max_users`.
        """
        name, checked = user_name(name), checked_groups(groups)
        check_tags(tags or ())
        if not imported_hash:
            check_password(password)
            passwords: tuple[Password, ...] = (await self._derive(password),)
        elif password:
            raise InvalidArgument("both a password and a password hash were given; give only one")
        else:
            passwords = passwords_of(imported_hash)

        async def change(record: UserRecord) -> UserRecord:
            return replace(record, groups=checked, passwords=passwords)

        if overwrite:
            with suppress(ResourceNotFound):
                return await self._change(tenant, name, change)
        return await self._create(UserRecord(tenant, name, checked, passwords, tags=tags))

    async def export(self, tenant: str, name: str) -> ExportedUser:
        """Return what `create` needs to make the same user, except for its access keys."""
        record = await self.get(tenant, name)
        return ExportedUser(record.name, record.groups, exported_hash(record.passwords))

    async def get(self, tenant: str, name: str) -> UserRecord:
        return (await self._existing(tenant, user_name(name)))[0]

    async def list(self, tenant: str) -> list[str]:
        """Return the sorted names of a tenant's users."""
        await self._check_tenant(tenant)
        return await self._users.list(tenant)

    async def delete(self, tenant: str, name: str) -> None:
        """Delete a user and its rights. The user goes last, so that no right outlives it."""
        await self._check_tenant(tenant)
        keys: tuple[AccessKeyRecord, ...] = ()
        try:
            with suppress(InvalidFrame):  # a damaged user can still be deleted
                keys = (await self._users.get(tenant, user_name(name)))[0].access_keys
            await self._rights.remove(tenant, user_name(name))
            await self._users.delete(tenant, user_name(name))
        except NotFound:
            raise _user_not_found(tenant, name) from None
        for one in keys:
            await self._unindex(tenant, one.name)

    async def set_password(
        self, tenant: str, name: str, password: str, *, keep_previous: bool = False
    ) -> UserRecord:
        """Set the current password. With `keep_previous`, the one that it replaces stays valid.

        Repeating the call changes nothing, so a retry does not end a rotation.
        """
        check_password(password)

        async def change(record: UserRecord) -> UserRecord:
            current = record.passwords[:1]
            # SCRAM sends one salt before it sees the proof, so both passwords need the same.
            new = await self._derive(password, *current)
            if (new,) == current:
                return record if keep_previous else replace(record, passwords=current)
            if keep_previous:
                return replace(record, passwords=(new, *current))
            return replace(record, passwords=(await self._derive(password),))

        return await self._change(tenant, name, change)

    async def set_no_password(self, tenant: str, name: str) -> UserRecord:
        """Remove a user's passwords, or create the user without one if it is missing."""

        async def change(record: UserRecord) -> UserRecord:
            return replace(record, passwords=())

        with suppress(ResourceNotFound):
            return await self._change(tenant, name, change)
        return await self._create(UserRecord(tenant, user_name(name), (), ()))

    async def end_rotation(self, tenant: str, name: str) -> UserRecord:
        """Remove the previous password, if there is one."""

        async def change(record: UserRecord) -> UserRecord:
            return replace(record, passwords=record.passwords[:1])

        return await self._change(tenant, name, change)

    async def set_groups(self, tenant: str, name: str, groups: Iterable[str]) -> UserRecord:
        checked = checked_groups(groups)

        async def change(record: UserRecord) -> UserRecord:
            return replace(record, groups=checked)

        return await self._change(tenant, name, change)

    async def set_tags(self, tenant: str, name: str, tags: tuple[str, ...]) -> UserRecord:
        """Store the tags that RabbitMQ's management API shows."""
        check_tags(tags)

        async def change(record: UserRecord) -> UserRecord:
            return replace(record, tags=tags)

        return await self._change(tenant, name, change)

    async def set_verifier(self, tenant: str, name: str, verifier: Verifier) -> UserRecord:
        """Set one mechanism's verifier, and create the user if it is missing.

        As in Kafka, the other mechanism keeps its current verifier. A previous password and an
        imported hash are removed.
        """
        check_verifier(verifier)
        with suppress(ResourceExists):
            return await self._create(
                UserRecord(tenant, user_name(name), (), (Password((verifier,)),))
            )

        async def change(record: UserRecord) -> UserRecord:
            kept = [v for one in record.passwords[:1] for v in _others(one, verifier.mechanism)]
            verifiers = sorted((verifier, *kept), key=lambda one: one.mechanism)
            return replace(record, passwords=(Password(tuple(verifiers)),))

        return await self._change(tenant, name, change)

    async def delete_verifier(self, tenant: str, name: str, mechanism: str) -> UserRecord:
        """Remove one mechanism's verifiers. Raises ResourceNotFound if there are none.

        A user without any password keeps its groups and rights, as it keeps its ACLs in Kafka.
        """

        async def change(record: UserRecord) -> UserRecord:
            if not record.verifiers(mechanism):
                raise ResourceNotFound(f"user {quoted(name)} has no password for {mechanism}")
            left = (replace(one, verifiers=_others(one, mechanism)) for one in record.passwords)
            # The previous password must not become the current one.
            return replace(record, passwords=tuple(takewhile(lambda one: one != Password(), left)))

        return await self._change(tenant, name, change)

    async def create_access_key(
        self, tenant: str, name: str, access_key: str = "", secret_key: str = ""
    ) -> AccessKey:
        """Give a user an access key. Without `access_key` and `secret_key`, both are random.

        Raises ResourceExists, or NotSupported without `--secrets-key`.
        """
        random, made = self._random, AccessKey(access_key, secret_key)
        if not access_key and not secret_key:
            made = AccessKey(f"AK{random.randbytes(10).hex().upper()}", random.randbytes(24).hex())
        _check_access_key(made)
        key = AccessKeyRecord(made.access_key, random.randbytes(8).hex())
        exists = ResourceExists(
            f"access key {quoted(key.name)} already exists in {_place(tenant)}; delete it first"
        )

        async def add(record: UserRecord) -> UserRecord:
            if record.access_key(key.name):
                raise exists
            if len(record.access_keys) >= MAX_ACCESS_KEYS:
                raise InvalidArgument(
                    f"user {quoted(name)} already has {MAX_ACCESS_KEYS} access keys; delete one"
                )
            encrypted = self._cipher.encrypt(record, key, made.secret_key.encode(), random)
            return replace(record, access_keys=(*record.access_keys, encrypted))

        async def index() -> bool:
            owner, version = await self._users.key_owner(tenant, key.name)
            if owner != user.name and await self._has_key(tenant, owner, key.name):
                return False
            await self._users.put_key_owner(tenant, key.name, user.name, version)
            return True

        # The record comes first, because a concurrent call may replace an entry that is void.
        user = await self._change(tenant, name, add)
        if not await change_in_order(self._store, index, f"access keys of {_place(tenant)}"):
            await self.delete_access_key(tenant, name, key.name)
            raise exists
        return made

    async def delete_access_key(self, tenant: str, name: str, access_key: str) -> UserRecord:
        """Remove one of a user's access keys. Raises ResourceNotFound if it has no such key."""

        async def change(record: UserRecord) -> UserRecord:
            if (key := record.access_key(access_key)) is None:
                raise ResourceNotFound(
                    f"user {quoted(name)} has no such access key; get the user to see its keys"
                )
            return replace(record, access_keys=tuple(x for x in record.access_keys if x != key))

        changed = await self._change(tenant, name, change)
        await self._unindex(tenant, access_key)
        return changed

    async def reencrypt_access_keys(self) -> int:
        """Encrypt the secrets of all tenants with the current key, and return how many changed.

        Raises NotSupported, after it has done the others, if a secret cannot be decrypted.
        """
        cipher, count = self._cipher, 0
        current_id = cipher.current_id()
        problems: dict[tuple[str, str, str], str] = {}

        def renewed(user: UserRecord, key: AccessKeyRecord) -> AccessKeyRecord:
            try:
                if key.encrypted_by != current_id:
                    return cipher.encrypt(user, key, cipher.decrypt(user, key), self._random)
            except NotSupported as error:
                whose = f"user {quoted(user.name)} of {_place(user.tenant)}"
                problems[user.tenant, user.name, key.name] = f"{whose}: {error}"
            return key

        async def change(user: UserRecord) -> UserRecord:
            return replace(user, access_keys=tuple(renewed(user, x) for x in user.access_keys))

        for tenant in ("", *sorted(await self._users.tenants())):
            for name in await self._users.key_owners(tenant):
                with suppress(ResourceNotFound):
                    keys = (await self.get(tenant, name)).access_keys
                    if outdated := sum(one.encrypted_by != current_id for one in keys):
                        await self._change(tenant, name, change)
                        count += outdated
        if problems:
            raise NotSupported(
                f"access keys that were left unchanged: {len(problems):,}, such as that of"
                f" {min(problems.values())}"
            )
        return count

    async def _has_key(self, tenant: str, name: str, access_key: str) -> bool:
        try:
            return bool(name and (await self._users.get(tenant, name))[0].access_key(access_key))
        except NotFound:
            return False

    async def _unindex(self, tenant: str, access_key: str) -> None:
        owner, version = await self._users.key_owner(tenant, access_key)
        if version is not None and not await self._has_key(tenant, owner, access_key):
            await self._users.delete_key_owner(tenant, access_key, version)

    async def _derive(self, password: str, like: Password | None = None) -> Password:
        work = self._thread.submit(derive_password, password, self._random, like)
        return await asyncio.wrap_future(work)

    async def _create(self, record: UserRecord) -> UserRecord:
        limit = (await self._check_tenant(record.tenant)).max_users
        record = replace(record, is_separate=True)
        if not record.tenant and not await user_exists(self._users, "", record.name):
            # Otherwise it would get the rights of the tenants' users that have its name.
            await self._rights.free_plain_name(record.name)

        async def put() -> None:
            if limit:
                await self._check_room(record, limit)
            try:
                await self._users.put(record, None)
            except AlreadyExists:
                raise ResourceExists(
                    f"user {quoted(record.name)} already exists in {_place(record.tenant)}"
                ) from None
            if self._cache:
                self._cache.note_created(record.tenant, record.name)

        await (change_in_order(self._store, put, f"users of {record.tenant}") if limit else put())
        try:
            await self._check_tenant(record.tenant)
        except ResourceNotFound:  # it was deleted meanwhile
            with suppress(NotFound):
                await self._users.delete(record.tenant, record.name)
            raise
        return record

    async def _check_room(self, new: UserRecord, limit: int) -> None:
        """Raise InvalidArgument if the tenant is at its limit, unless the user already exists."""
        if self._cache and await self._cache.count(new.tenant) + MAX_UNSEEN_USERS < limit:
            return
        names = await self._users.list(new.tenant)
        if len(names) >= limit and new.name not in names:
            raise InvalidArgument(
                f"tenant {new.tenant} has {len(names):,} users, and its max_users is {limit:,};"
                " delete a user, or ask the cluster's operator to raise the limit"
            )

    async def _change(
        self, tenant: str, name: str, change: Callable[[UserRecord], Awaitable[UserRecord]]
    ) -> UserRecord:
        name = user_name(name)

        async def attempt() -> UserRecord:
            record, version = await self._existing(tenant, name)
            if (changed := await change(record)) == record:
                return record
            # A user that was deleted and created again during the hashing may have this version.
            if await self._existing(tenant, name) != (record, version):
                raise BadVersion(f"user {quoted(name)} was changed concurrently")
            try:
                await self._users.put(changed, version)
            except NotFound:
                raise _user_not_found(tenant, name) from None
            return changed

        return await change_in_order(self._store, attempt, f"user {name} of {_place(tenant)}")

    async def _existing(self, tenant: str, name: str) -> tuple[UserRecord, int]:
        if tenant:
            check_name(tenant, "tenant")
        try:
            return await self._users.get(tenant, name)
        except NotFound:
            raise _user_not_found(tenant, name) from None

    async def _check_tenant(self, tenant: str) -> TenantLimits:
        """Return the tenant's limits. Raises ResourceNotFound if it does not exist."""
        if not tenant:
            return NO_LIMITS
        check_name(tenant, "tenant")
        try:
            return limits_of((await self._tenants.get(tenant))[0])
        except NotFound:
            raise tenant_not_found(tenant) from None


def _others(password: Password, mechanism: str) -> tuple[Verifier, ...]:
    return tuple(one for one in password.verifiers if one.mechanism != mechanism)


def _place(tenant: str) -> str:
    return f"tenant {tenant}" if tenant else "the cluster"


def _user_not_found(tenant: str, name: str) -> ResourceNotFound:
    return ResourceNotFound(
        f"user {quoted(name)} does not exist in {_place(tenant)}; create it, or correct the name"
    )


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
        found = [await self.get(home, name) for home in homes]
        return [user for user in found if user is not None]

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
