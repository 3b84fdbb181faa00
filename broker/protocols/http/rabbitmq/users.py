"""Routes for the stored users of tenants. The tag `administrator` is a grant on the tenant."""

from contextlib import suppress
from typing import Final

from broker.access.rules import Resource
from broker.api.requests import Principal
from broker.protocols.http.rabbitmq.listing import listed
from broker.protocols.http.rabbitmq.route import (
    Json,
    ManagementCall,
    ManagementRoute,
    Path,
    Reply,
    stored,
)
from broker.service.administration import operations as ops
from broker.service.administration.definitions.values import (
    MANAGEMENT,
    MONITORING,
    shown_tags,
)
from magnetar.admin.acl_values import PatternPermission
from magnetar.admin.definitions import ADMINISTRATOR, RABBITMQ_HASH
from magnetar.errors import InvalidArgument, ResourceNotFound
from magnetar.topic import DEFAULT_TENANT, check_name
from metadata.users import UserRecord
from tenants.roles import tenant_role
from tenants.users import user_name


def _home(principal: Principal) -> str:
    return principal.tenant or DEFAULT_TENANT


def user_of(path: Path, principal: Principal) -> tuple[str, str]:
    """Return the tenant and the name of the path's user.

    It is TENANT/NAME, or else a user of the caller's tenant, or of the tenant `public`.
    """
    tenant, _, name = path["user"].rpartition("/")
    check_name(tenant := tenant or _home(principal), "tenant")
    return tenant, user_name(name)


def on_user(path: Path, principal: Principal) -> Resource:
    """Return the tenant of the path's user."""
    return Resource(user_of(path, principal)[0])


async def _roles(call: ManagementCall, tenant: str, name: str) -> tuple[str, ...]:
    """The plain name is first, since a removal from the role is refused while only that has it."""
    role = tenant_role(tenant, name)
    return (role,) if await call.broker.access.is_name_taken(tenant, name) else (name, role)


async def _administrators(call: ManagementCall, tenant: str) -> set[str]:
    return {*await call.api.tenants.administrators(tenant)}


async def _described(call: ManagementCall, user: UserRecord, administrators: set[str]) -> Json:
    tenant, name = user.tenant, user.name
    roles = await _roles(call, tenant, name)
    return {
        "name": name if tenant == _home(call.principal) else f"{tenant}/{name}",
        "tags": shown_tags(user, is_administrator=not administrators.isdisjoint(roles)),
        "limits": {},
    }


async def _whoami(call: ManagementCall) -> Json:
    home = Resource(_home(call.principal))
    administers = await call.may(ops.Users.create, home)
    return {"name": call.principal.name, "tags": [ADMINISTRATOR if administers else MANAGEMENT]}


async def _list(call: ManagementCall) -> object:
    found = []
    for tenant in await call.tenants():
        if await call.may(ops.Users.list, Resource(tenant)):
            with suppress(ResourceNotFound):  # it was deleted meanwhile
                administrators = await _administrators(call, tenant)
                for name in await call.api.users.list(tenant):
                    with suppress(ResourceNotFound):
                        user = await call.api.users.get(tenant, name)
                        found.append(await _described(call, user, administrators))
    return listed(call, found)


async def _get(call: ManagementCall) -> Json:
    user = await call.api.users.get(*user_of(call.path, call.principal))
    return await _described(call, user, await _administrators(call, user.tenant))


async def _set_monitoring(
    call: ManagementCall, tenant: str, name: str, namespaces: tuple[str, ...], *, wanted: bool
) -> None:
    """Add or remove the empty patterns with which a user reads a namespace's queues."""
    roles = await _roles(call, tenant, name)
    patterns, empty = call.api.pattern_permissions, PatternPermission(roles[0])
    for namespace in namespaces:
        with suppress(ResourceNotFound):  # it was deleted meanwhile
            held = [one for one in await patterns.stored(namespace) if one.role in roles]
            if wanted and not held:
                await patterns.set(namespace, empty)
            elif not wanted and held == [empty]:
                await patterns.delete(namespace, empty.role)


async def _set_administrator(call: ManagementCall, tenant: str, name: str, *, wanted: bool) -> None:
    administrators = await _administrators(call, tenant)
    held = [role for role in await _roles(call, tenant, name) if role in administrators]
    if wanted and not held:
        await call.api.permissions.grant(tenant_role(tenant, name), ["admin"], tenant=tenant)
    for role in () if wanted else held:
        await call.api.permissions.revoke(role, tenant=tenant)


async def _put(call: ManagementCall) -> Reply:
    call.require("tags")
    users, (tenant, name) = call.api.users, user_of(call.path, call.principal)
    tags = call.tags()
    password, hashed = (call.body.get(one) or "" for one in ("password", "password_hash"))
    if not isinstance(password, str) or not isinstance(hashed, str):  # the error must not quote it
        raise InvalidArgument("invalid password or password_hash; send a string")
    await ops.require(ops.Permissions.grant, Resource(tenant))
    found, monitored = None, tuple[str, ...]()
    with suppress(ResourceNotFound):
        found = await users.get(tenant, name)
    if MONITORING in tags or (found and MONITORING in (found.tags or ())):
        monitored = (*await call.api.tenants.list_namespaces(tenant),)
    for namespace in monitored:
        await ops.require(ops.PatternPermissions.set, Resource.named(namespace=namespace))
    if not password and not hashed:
        await users.set_no_password(tenant, name)
    elif found is None or hashed:
        groups, hashed = found.groups if found else (), hashed and RABBITMQ_HASH + hashed
        await users.create(tenant, name, password, groups, hashed, overwrite=True)
    else:
        await users.set_password(tenant, name, password)
    await _set_administrator(call, tenant, name, wanted=ADMINISTRATOR in tags)
    await _set_monitoring(call, tenant, name, monitored, wanted=MONITORING in tags)
    await users.set_tags(tenant, name, tags)
    return stored(is_new=found is None)


async def _delete(call: ManagementCall) -> None:
    tenant, name = user_of(call.path, call.principal)
    await call.api.users.delete(tenant, name)


ROUTES: Final = (
    ManagementRoute("GET", "whoami", ops.ANY_ROLE, _whoami),
    ManagementRoute("GET", "users", ops.ANY_ROLE, _list),
    ManagementRoute("GET", "users/{user}", ops.Users.get, _get, on_user),
    ManagementRoute("PUT", "users/{user}", ops.Users.create, _put, on_user, audits_body=False),
    ManagementRoute("DELETE", "users/{user}", ops.Users.delete, _delete, on_user),
)
