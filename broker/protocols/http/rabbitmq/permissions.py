"""Routes for permissions, which are the pattern permissions of namespaces."""

from contextlib import suppress
from typing import Final

from broker.access.rules import Resource
from broker.protocols.http.rabbitmq.listing import listed
from broker.protocols.http.rabbitmq.route import (
    Json,
    ManagementCall,
    ManagementRoute,
    Reply,
    stored,
)
from broker.service.administration import operations as ops
from broker.service.administration.definitions.exporter import permission_fields
from magnetar.abridge import quoted
from magnetar.admin.acl_values import PatternPermission
from magnetar.errors import InvalidArgument, ResourceNotFound
from tenants.pattern_permissions import KINDS

ONE: Final = "permissions/{vhost}/{user}"


async def _role(call: ManagementCall, namespace: str) -> str:
    """Return the path's user, which may be given as TENANT/NAME, as a role in the namespace."""
    tenant = namespace.partition("/")[0]
    given = call.path["user"]
    name = given.removeprefix(f"{tenant}/")
    if "/" in name or len(await call.broker.access.find_users(name, tenant)) > 1:
        is_taken = "/" not in name and await call.broker.access.is_name_taken(tenant, name)
        return f"{tenant}/{name}" if is_taken else given  # the cluster's user has the plain name
    return name


async def _held(call: ManagementCall, namespace: str) -> tuple[PatternPermission, ...]:
    patterns = call.api.pattern_permissions
    if "user" not in call.path:
        return await patterns.list(namespace)
    return await patterns.of_role(namespace, await _role(call, namespace))


async def _found(call: ManagementCall) -> list[Json]:
    """Return the permissions with the path's virtual host and user, if it has them."""
    if not (namespaces := await call.namespaces(ops.PatternPermissions.list)):
        await call.permit(ops.PatternPermissions.list, Resource(call.principal.tenant))
    found = []
    for namespace in namespaces:
        with suppress(ResourceNotFound):  # it was deleted meanwhile
            found += [permission_fields(namespace, one) for one in await _held(call, namespace)]
    return found


async def _list(call: ManagementCall) -> object:
    return listed(call, await _found(call))


async def _get(call: ManagementCall) -> Json:
    if not (found := await _found(call)):
        raise _not_found(call)
    return found[0]


async def _put(call: ManagementCall) -> Reply:
    """The user need not be stored, because a token or a certificate can have its name."""
    call.require(*KINDS)
    role = await _role(call, call.namespace)
    permission = PatternPermission(role, *(call.field(one, "") for one in KINDS))
    try:
        before = await _held(call, call.namespace)
        await call.api.pattern_permissions.set(call.namespace, permission)
    except ResourceNotFound as error:
        raise InvalidArgument(f"vhost_or_user_not_found: {error}") from None
    return stored(is_new=not before)


async def _delete(call: ManagementCall) -> None:
    if not await call.api.pattern_permissions.delete(
        call.namespace, await _role(call, call.namespace)
    ):
        raise _not_found(call)


def _not_found(call: ManagementCall) -> ResourceNotFound:
    return ResourceNotFound(f"{quoted(call.path['user'])} has no permission in {call.namespace}")


ROUTES: Final = (
    ManagementRoute("GET", "permissions", ops.ANY_ROLE, _list),
    ManagementRoute("GET", "users/{user}/permissions", ops.ANY_ROLE, _list),
    ManagementRoute("GET", "vhosts/{vhost}/permissions", ops.PatternPermissions.list, _list),
    ManagementRoute("GET", ONE, ops.PatternPermissions.list, _get),
    ManagementRoute("PUT", ONE, ops.PatternPermissions.set, _put),
    ManagementRoute("DELETE", ONE, ops.PatternPermissions.delete, _delete),
)
