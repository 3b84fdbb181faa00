"""Chooses the tenant of a page that only superusers may see for the whole cluster."""

from typing import NamedTuple

from broker.access.rules import Resource
from broker.api.requests import NotPermitted
from broker.protocols.http.console.page import PageCall
from broker.service.administration import operations as ops


class TenantChoice(NamedTuple):
    """The tenant that a page shows, and those that the caller may choose. "" is the cluster."""

    tenant: str
    choices: list[str]


async def choose_tenant(call: PageCall, operation: ops.Declared, likely: str = "") -> TenantChoice:
    """Authorize `operation` for the page's tenant, or else for the widest that the caller has.

    `likely` is preferred among several tenants. Raises NotPermitted.
    """
    names = sorted(await call.administration.tenants.list_tenants())
    if await call.may(operation, Resource()):
        choices = ["", *names]
    else:
        choices = [name for name in names if await call.may(operation, Resource(name))]
    tenant = call.resource.tenant
    if not (tenant or choices):
        raise NotPermitted(
            f"role {call.principal.role!r} administers no tenant, and this page is for"
            " administrators; ask one, or a superuser"
        )
    if not tenant:
        tenant = likely if choices[0] and likely in choices else choices[0]
    await call.permit(operation, Resource(tenant))
    return TenantChoice(tenant, choices)
