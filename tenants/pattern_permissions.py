"""Validates, stores and matches RabbitMQ's permissions: three patterns per role and namespace."""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final

import re2

from magnetar.abridge import quoted
from magnetar.admin.acl_values import PatternPermission
from magnetar.errors import InvalidArgument, NotFound
from metadata.records import encode_record
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRepository, pattern_fields
from metadata.users import UserRepository
from tenants.acls import split_namespace
from tenants.administration import change_in_order, namespace_not_found
from tenants.roles import check_roles, size_of
from tenants.spellings import Holder, check_holders, plain_name, with_copies, without_copies

KINDS: Final = ("configure", "write", "read")
CONFIGURE, WRITE, READ = KINDS
MAX_PERMISSIONS: Final = 2_000
MAX_TOTAL_BYTES: Final = 192 << 10
"""The limits per namespace, whose one metadata record holds all its permissions."""
MAX_PATTERN_BYTES: Final = 4_096
MAX_COMPILED_BYTES: Final = 256 << 10
MAX_COMPILED: Final = 1_024
_EXCLUSION: Final = re.compile(r"\^\(\?!((?:\\.|[^\\()]|\((?:\\.|[^\\()])*\))*)\)([^|]*)")
"""`^(?!EXCLUDED)REST`, which is common in RabbitMQ. RE2 has no look-ahead, so it gets two parts."""

ByRole = Mapping[str, PatternPermission]


def matches(pattern: str, name: str) -> bool:
    """Return whether a pattern matches anywhere in a name. An empty or invalid one does not."""
    try:
        return bool(pattern) and name_matcher(pattern)(name)
    except re2.error:
        return False


@lru_cache(maxsize=MAX_COMPILED)
def name_matcher(pattern: str) -> Callable[[str], bool]:
    """Return a function that tells whether a name contains a match. Raises `re2.error`."""
    if found := _EXCLUSION.fullmatch(pattern):
        excluded, rest = _compiled(found[1]), _compiled(found[2])
        return lambda name: not excluded.match(name) and bool(rest.match(name))
    compiled = _compiled(pattern)
    return lambda name: bool(compiled.search(name))


def _compiled(pattern: str) -> Any:
    options = re2.Options()
    options.max_mem, options.log_errors = MAX_COMPILED_BYTES, False
    return re2.compile(pattern, options)


def check_permission(permission: PatternPermission) -> None:
    """Raise InvalidArgument for an invalid role or pattern."""
    if not permission.role.strip():
        raise InvalidArgument("the role must not be empty")
    check_roles([permission.role])
    for kind in KINDS:
        pattern = getattr(permission, kind)
        if (size := size_of(pattern, f"{kind} pattern")) > MAX_PATTERN_BYTES:
            raise InvalidArgument(
                f"the {kind} pattern has {size:,} bytes; use at most {MAX_PATTERN_BYTES:,}"
            )
        try:
            name_matcher(pattern)
        except re2.error:
            raise InvalidArgument(
                f"invalid {kind} pattern {quoted(pattern)}; use RE2's syntax, which has no"
                " backreferences, and no look-around except a leading ^(?!...)"
            ) from None


def merged(
    stored: Iterable[PatternPermission], added: Iterable[PatternPermission]
) -> tuple[PatternPermission, ...]:
    """Return the permissions after `added` replace those of their roles. Raises InvalidArgument."""
    result = tuple(sorted({one.role: one for one in (*stored, *added)}.values()))
    size = len(encode_record({"": [*map(pattern_fields, result)]}))
    if len(result) > MAX_PERMISSIONS or size > MAX_TOTAL_BYTES:
        raise InvalidArgument(
            f"the namespace would have {len(result):,} pattern permissions of {size:,} bytes; the"
            f" limits are {MAX_PERMISSIONS:,} and {MAX_TOTAL_BYTES:,}; let users share a group"
        )
    return result


class PatternAdministration:
    """Manages the pattern permissions of a namespace, which is given as tenant/namespace.

    All methods raise InvalidArgument or ResourceNotFound.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._namespaces = NamespaceRepository(store)
        self._users = UserRepository(store)

    async def set(self, namespace: str, *permissions: PatternPermission) -> ByRole:
        """Replace these roles' permissions under any name in one write. Return all earlier ones."""
        for one in permissions:
            check_permission(one)
        tenant, _ = split_namespace(namespace)
        await check_holders(self._users, tenant, (one.role for one in permissions))
        names: dict[str, set[str]] = {}
        for held in await self.stored(namespace):
            names.setdefault(plain_name(tenant, held.role), set()).add(held.role)
        replacing: dict[str, PatternPermission] = {}
        for permission in permissions:
            if others := names.get(plain_name(tenant, permission.role), set()) - {permission.role}:
                holder = await Holder.find(self._users, tenant, permission.role)
                replacing |= dict.fromkeys(filter(holder.is_named, others), permission)

        def is_kept(held: PatternPermission) -> bool:
            new = replacing.get(held.role)  # a token keeps what the user does not lose
            return new is None or held == replace(new, role=plain_name(tenant, new.role))

        added = (*with_copies(tenant, permissions), *permissions)
        return await self._change(namespace, lambda stored: merged(filter(is_kept, stored), added))

    async def list(self, namespace: str) -> tuple[PatternPermission, ...]:
        """Return the permissions as they were given, sorted by role."""
        return tuple(without_copies(split_namespace(namespace)[0], await self.stored(namespace)))

    async def of_role(self, namespace: str, role: str) -> tuple[PatternPermission, ...]:
        """Return a role's permissions, under all names that `delete` would remove."""
        holder = await Holder.find(self._users, split_namespace(namespace)[0], role)
        found = [held for held in await self.stored(namespace) if holder.is_named(held.role)]
        return tuple(without_copies(holder.tenant, found))

    async def stored(self, namespace: str) -> tuple[PatternPermission, ...]:
        """Return the permissions as brokers match them, with the roles of login names."""
        tenant, name = split_namespace(namespace)
        try:
            record, _ = await self._namespaces.get(tenant, name)
        except NotFound:
            raise namespace_not_found(tenant, name) from None
        return tuple(sorted(record.pattern_permissions))

    async def delete(self, namespace: str, role: str) -> PatternPermission | None:
        """Delete a role's permission, and return it if there was one."""
        holder = await Holder.find(self._users, split_namespace(namespace)[0], role)

        def others(stored: tuple[PatternPermission, ...]) -> tuple[PatternPermission, ...]:
            holder.check_removal(held.role for held in stored)
            return tuple(held for held in stored if not holder.is_named(held.role))

        before = await self._change(namespace, others)
        return next((held for held in before.values() if holder.is_named(held.role)), None)

    async def _change(
        self,
        namespace: str,
        change: Callable[[tuple[PatternPermission, ...]], tuple[PatternPermission, ...]],
    ) -> ByRole:
        tenant, name = split_namespace(namespace)

        async def attempt() -> ByRole:
            try:
                record, version = await self._namespaces.get(tenant, name)
                if (after := change(before := record.pattern_permissions)) != before:
                    changed = replace(record, pattern_permissions=after)
                    await self._namespaces.update(changed, version)
            except NotFound:
                raise namespace_not_found(tenant, name) from None
            return {one.role: one for one in before}

        return await change_in_order(self._store, attempt, f"namespace {namespace}")
