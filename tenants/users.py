"""Changes and caches the users that are stored in the cluster. The tenant "" means the cluster."""

from __future__ import annotations

import asyncio
import unicodedata
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from itertools import takewhile
from random import Random, SystemRandom
from typing import Final

from magnetar.abridge import quoted
from magnetar.admin.values import UserInfo
from magnetar.errors import (
    AlreadyExists,
    BadVersion,
    InvalidArgument,
    NotFound,
    NotSupported,
    ResourceExists,
    ResourceNotFound,
)
from magnetar.topic import check_name
from metadata.levels import STORED_USERS
from metadata.store import MetadataStore
from metadata.tenants import TenantRepository
from metadata.users import Password, UserRecord, UserRepository, Verifier
from tenants.administration import change_in_order, tenant_not_found
from tenants.imported_hashes import matcher_of
from tenants.passwords import check_password, check_verifier, derive_password
from tenants.record_cache import RecordCache
from tenants.roles import TENANT_PREFIX, check_roles

MAX_NAME_BYTES: Final = 256
MAX_GROUPS: Final = 16
"""With `MAX_NAME_BYTES`, this bounds the header in which brokers forward a caller's roles."""
MAX_CACHED: Final = 250_000
"""The maximum number of cached names. A login with a plain name looks up two."""


def user_name(name: str) -> str:
    """Return a user's name in Unicode NFC. Raises InvalidArgument if it is invalid."""
    name = unicodedata.normalize("NFC", name)
    if not _is_name(name) or "/" in name or ":" in name:
        raise InvalidArgument(
            f"invalid user name {quoted(name)}; use 1 to {MAX_NAME_BYTES} bytes of printable"
            " characters other than / and :"
        )
    check_roles([name])
    return name


def _is_name(text: str) -> bool:
    return text.isprintable() and text == text.strip() and 0 < len(text.encode()) <= MAX_NAME_BYTES


def _checked_groups(groups: Iterable[str]) -> tuple[str, ...]:
    unique = tuple(sorted({*groups}))
    if len(unique) > MAX_GROUPS:
        raise InvalidArgument(f"the user has {len(unique):,} groups; use at most {MAX_GROUPS}")
    for group in unique:
        if not _is_name(group) or group.startswith(TENANT_PREFIX):
            raise InvalidArgument(
                f"invalid group {quoted(group)}; use 1 to {MAX_NAME_BYTES} bytes of printable"
                f" characters that do not start with `{TENANT_PREFIX}`"
            )
    check_roles(unique)
    return unique


def user_info(record: UserRecord) -> UserInfo:
    """Return what an administrator may see of a user."""
    mechanisms = tuple(one.mechanism for first in record.passwords[:1] for one in first.verifiers)
    return UserInfo(
        record.tenant, record.name, record.groups, mechanisms, len(record.passwords) > 1
    )


class UserAdministration:
    """Creates, reads, changes and deletes users. The caller must authorize each call.

    `level` returns the format version that all brokers can read. The methods raise InvalidArgument
    for invalid values, and ResourceNotFound for a missing tenant or user.
    """

    def __init__(
        self, store: MetadataStore, level: Callable[[], int], random: Random | None = None
    ) -> None:
        self._random = random or SystemRandom()
        self._thread = ThreadPoolExecutor(1, "new-passwords")
        self._store = store
        self._level = level
        self._users = UserRepository(store)
        self._tenants = TenantRepository(store)

    async def create(
        self,
        tenant: str,
        name: str,
        password: str,
        groups: Iterable[str] = (),
        imported_hash: str = "",
    ) -> UserRecord:
        """Create a user with either a password or the hash of another system.

        Raises ResourceExists, or NotSupported during an upgrade.
        """
        record = UserRecord(tenant, user_name(name), _checked_groups(groups))
        if not imported_hash:
            check_password(password)
            hashed = await self._derive(password)
        elif password:
            raise InvalidArgument("both a password and a password hash were given; give only one")
        else:
            matcher_of(imported_hash)
            hashed = Password(imported_hash=imported_hash)
        return await self._create(replace(record, passwords=(hashed,)))

    async def get(self, tenant: str, name: str) -> UserRecord:
        return (await self._existing(tenant, user_name(name)))[0]

    async def list(self, tenant: str) -> list[str]:
        """Return the sorted names of a tenant's users."""
        await self._check_tenant(tenant)
        return await self._users.list(tenant)

    async def delete(self, tenant: str, name: str) -> None:
        await self._check_tenant(tenant)
        try:
            await self._users.delete(tenant, user_name(name))
        except NotFound:
            raise _user_not_found(tenant, name) from None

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

    async def end_rotation(self, tenant: str, name: str) -> UserRecord:
        """Remove the previous password, if there is one."""

        async def change(record: UserRecord) -> UserRecord:
            return replace(record, passwords=record.passwords[:1])

        return await self._change(tenant, name, change)

    async def set_groups(self, tenant: str, name: str, groups: Iterable[str]) -> UserRecord:
        checked = _checked_groups(groups)

        async def change(record: UserRecord) -> UserRecord:
            return replace(record, groups=checked)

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

        A user without any password keeps its groups, and cannot log in.
        """

        async def change(record: UserRecord) -> UserRecord:
            if not record.verifiers(mechanism):
                raise ResourceNotFound(f"user {quoted(name)} has no password for {mechanism}")
            left = (replace(one, verifiers=_others(one, mechanism)) for one in record.passwords)
            # The previous password must not become the current one.
            return replace(record, passwords=tuple(takewhile(lambda one: one != Password(), left)))

        return await self._change(tenant, name, change)

    async def _derive(self, password: str, like: Password | None = None) -> Password:
        work = self._thread.submit(derive_password, password, self._random, like)
        return await asyncio.wrap_future(work)

    async def _create(self, record: UserRecord) -> UserRecord:
        if self._level() < STORED_USERS:
            raise NotSupported(
                "cannot create a user during an upgrade, because older brokers would refuse its"
                " logins; try again ten minutes after all brokers were upgraded"
            )
        await self._check_tenant(record.tenant)
        try:
            await self._users.put(record, None)
        except AlreadyExists:
            raise ResourceExists(
                f"user {quoted(record.name)} already exists in {_place(record.tenant)}"
            ) from None
        try:
            await self._check_tenant(record.tenant)
        except ResourceNotFound:  # it was deleted meanwhile
            with suppress(NotFound):
                await self._users.delete(record.tenant, record.name)
            raise
        return record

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

    async def _check_tenant(self, tenant: str) -> None:
        if tenant:
            check_name(tenant, "tenant")
            try:
                await self._tenants.get(tenant)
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
    """Caches users and their absence, and keeps them current through metadata watches.

    The methods raise the metadata store's error if a record cannot be read.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._users = UserRepository(store)
        self._records: RecordCache[tuple[UserRecord | None]] = RecordCache(MAX_CACHED)
        self._callbacks: list[Callable[[], None]] = []
        self._records.on_change(self._changed)
        self._records.on_dropped = self._changed
        self._tenants: RecordCache[frozenset[str]] = RecordCache(1)

    async def get(self, tenant: str, name: str) -> UserRecord | None:
        async def read() -> tuple[UserRecord | None]:
            try:
                return ((await self._users.get(tenant, name))[0],)
            except NotFound:
                return (None,)

        (record,) = await self._records.get(
            f"{tenant}/{name}", read, lambda callback: self._users.watch(tenant, name, callback)
        )
        return record

    async def tenants(self) -> frozenset[str]:
        """Return the tenants in which a user was ever created."""
        return await self._tenants.get("", self._users.tenants, self._users.watch_tenants)

    async def find(self, login_name: str, tenant: str) -> UserRecord | None:
        """Return the user that a login name means on a connection to `tenant`.

        TENANT/NAME is a tenant's user. NAME is the cluster's user, or else that of `tenant`.
        """
        named, slash, name = login_name.rpartition("/")
        try:
            name = user_name(name)
            check_name(named if slash else tenant, "tenant")
        except InvalidArgument:
            return None
        if slash:
            return await self.get(named, name)
        return await self.get("", name) or await self.get(tenant, name)

    def on_change(self, callback: Callable[[], None]) -> None:
        """Register a callback for when a cached user changes, or may have changed."""
        self._callbacks.append(callback)

    def stop(self) -> None:
        """Cancel all watches."""
        self._callbacks.clear()
        self._records.stop()
        self._tenants.stop()

    def _changed(self) -> None:
        for callback in self._callbacks:
            callback()
