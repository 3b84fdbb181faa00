"""Lists stored users and the roles that permissions name, and collects the permissions of one."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import batched, chain
from operator import attrgetter
from typing import Final

from broker.access.control import AccessControl
from broker.access.stored_identity import roles_of
from broker.api.requests import Principal
from broker.service.administration.operation import reads
from broker.service.administration.paging import Columns
from magnetar.admin.pages import PageRequest
from magnetar.admin.role_values import HeldPermission, RoleAccess, RoleList, RoleSummary
from magnetar.admin.values import Permission
from magnetar.errors import InvalidArgument, InvalidFrame, NotFound
from magnetar.topic import check_name
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRecord, NamespaceRepository, TenantRepository
from metadata.users import UserRecord, UserRepository
from tenants.acl_index import ANY
from tenants.administration import tenant_not_found
from tenants.permissions import ADMIN
from tenants.roles import check_roles, split_role, tenant_role
from tenants.spellings import USER, plain_name, role_spelling, without_copies
from tenants.users import user_name

READS_AT_ONCE: Final = 32
COLUMNS: Final = Columns[RoleSummary](
    attrgetter("role"), {name: attrgetter(name) for name in ("role", "stored", "permissions")}
)


class Roles:
    """Reads the metadata only. A `tenant` is what was authorized, and "" is the whole cluster."""

    def __init__(self, access: AccessControl, store: MetadataStore) -> None:
        self._access = access
        self._tenants = TenantRepository(store)
        self._namespaces = NamespaceRepository(store)
        self._users = UserRepository(store)

    @reads("permissions.list")
    async def list(self, tenant: str, page: PageRequest) -> RoleList:
        COLUMNS.check(page)
        held = await self.permissions(tenant)
        homes = [tenant] if tenant else ["", *sorted(await self._users.tenants())]
        stored = {
            tenant_role(home, name) if home else name
            for home, names in zip(homes, await _each(self._users.list, homes), strict=True)
            for name in names
        }
        counts = Counter(dict.fromkeys(stored if tenant else stored | self._access.superusers, 0))
        holders = {(one.place, one.holder) for one in held}
        for one in held:
            home = one.place.partition("/")[0]
            role = role_spelling(home, one.holder)
            if role != one.holder and (role in stored or (one.place, role) in holders):
                counts[role] += _is_denial(one)  # a right is counted by its copy
                continue
            named = {own := tenant_role(home, one.holder), one.holder} & stored
            is_users_right = own in named and not _is_denial(one)
            if is_users_right and await self._access.is_name_taken(home, one.holder):
                named.remove(own)
            counts.update(named or {one.holder} - {ANY})
        rows = [RoleSummary(role, role in stored, permissions=n) for role, n in counts.items()]
        found, info = COLUMNS.page_of(rows, page)

        async def completed(row: RoleSummary) -> RoleSummary:
            record = await self._stored(*split_role(row.role)) if row.stored else None
            return self._summary(tenant, _principal(row.role, record), record, row.permissions)

        return RoleList(tuple(await _each(completed, found)), info)

    @reads("permissions.list")
    async def get(self, tenant: str, user: str) -> RoleAccess:
        """Return a role's permissions. A tenant is not told the groups of the cluster's users."""
        principal, record = await self.principal_of(tenant, user)
        held = holders_of(principal, await self.permissions(tenant or principal.tenant))
        shown = record if record is not None and tenant in ("", record.tenant) else None
        summary = self._summary(tenant, principal, shown, sum(one.direct for one in held))
        return RoleAccess(summary, held)

    def _summary(
        self, tenant: str, principal: Principal, record: UserRecord | None, permissions: int
    ) -> RoleSummary:
        is_superuser = not tenant and bool(principal.names_in("") & self._access.superusers)
        groups = () if record is None else record.groups
        return RoleSummary(principal.role, record is not None, is_superuser, groups, permissions)

    @reads("permissions.list")
    async def principal_of(self, tenant: str, user: str) -> tuple[Principal, UserRecord | None]:
        """Return who a role or a login name is, and its record if it is a stored user.

        As at a login, a plain name is the cluster's user, or else the tenant's.
        """
        if not user:
            raise InvalidArgument("the user is empty; give a role or the name of a user")
        check_roles([user])
        home, name = split_role(user)
        if not home and "/" in user:
            home = user.partition("/")[0]
            name = plain_name(home, user)
        record = None
        if not home:
            record = await self._stored("", name) or await self._stored(tenant, name)
        elif tenant in ("", home):
            record = await self._stored(home, name)
        principal = _principal(user, record)
        if principal.tenant and await self._access.is_name_taken(principal.tenant, principal.name):
            principal = replace(principal, is_name_taken=True)
        return principal, record

    async def _stored(self, tenant: str, name: str) -> UserRecord | None:
        with suppress(InvalidArgument, InvalidFrame, NotFound):
            if tenant:
                check_name(tenant, "tenant")
            return (await self._users.get(tenant, user_name(name)))[0]
        return None

    @reads("permissions.list")
    async def permissions(self, tenant: str, namespace: str = "") -> Sequence[HeldPermission]:
        """Return the permissions in a tenant or in all. `namespace` leaves out the others'."""
        if not tenant:
            return [*chain(*await _each(self._of_tenant, await self._tenants.list()))]
        check_name(tenant, "tenant")
        try:
            await self._tenants.get(tenant)
        except NotFound:
            raise tenant_not_found(tenant) from None
        return await self._of_tenant(tenant, namespace.split("/")[1:2])

    async def _of_tenant(self, tenant: str, only: Sequence[str] = ()) -> Sequence[HeldPermission]:
        async def of_namespace(name: str) -> Sequence[HeldPermission]:
            try:
                return [*_held_in((await self._namespaces.get(tenant, name))[0])]
            except NotFound:
                return ()

        try:
            record, _ = await self._tenants.get(tenant)
            names = only or await self._namespaces.list(tenant)
        except NotFound:  # deleted meanwhile
            return ()
        own = (HeldPermission(tenant, x, grant=Permission(x, (ADMIN,))) for x in record.admin_roles)
        return [*chain(own, *await _each(of_namespace, names))]


def holders_of(
    principal: Principal, permissions: Iterable[HeldPermission]
) -> tuple[HeldPermission, ...]:
    """Return the permissions that apply to a caller."""
    found = []
    for one in permissions:
        tenant = one.place.partition("/")[0]
        names = principal.names_in(tenant)
        holder = one.holder
        if names and _is_denial(one):
            names.add(principal.name)
        if holder not in names and _is_denial(one):
            holder = role_spelling(tenant, holder)
        if holder in names or (names and one.acl is not None and holder == ANY):
            found.append(replace(one, direct=holder in (principal.role, principal.name)))
    return tuple(found)


def _is_denial(held: HeldPermission) -> bool:
    return held.acl is not None and held.acl.permission == "deny"


def _principal(role: str, record: UserRecord | None) -> Principal:
    role, *groups = (role,) if record is None else roles_of(record)
    return Principal("", role, groups=tuple(groups))


def _held_in(record: NamespaceRecord) -> Iterator[HeldPermission]:
    place = f"{record.tenant}/{record.name}"
    for one in record.grants:
        grant = Permission(one.role, one.actions, one.topic, one.subscription_prefix)
        yield HeldPermission(place, one.role, grant=grant)
    denials = without_copies(
        record.tenant, (acl for acl in record.acls if acl.permission == "deny")
    )
    for acl in sorted([*denials, *(acl for acl in record.acls if acl.permission != "deny")]):
        yield HeldPermission(place, acl.principal.removeprefix(USER), acl=acl)
    for patterns in record.pattern_permissions:
        yield HeldPermission(place, patterns.role, patterns=patterns)


async def _each[Item, Result](
    read: Callable[[Item], Awaitable[Result]], items: Sequence[Item]
) -> list[Result]:
    found: list[Result] = []
    for some in batched(items, READS_AT_ONCE, strict=False):
        found += await asyncio.gather(*map(read, some))
    return found
