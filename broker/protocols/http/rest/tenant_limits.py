"""Routes for the limits of a whole tenant. Pulsar has no equivalent."""

from dataclasses import asdict
from typing import Final

from pydantic import ConfigDict, StrictInt

from broker.protocols.http.rest.models import Model
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from magnetar.admin.values import TenantUsage

ROUTES: Final = RouteTable()
TENANT: Final = "/admin/v2/tenants/{tenant}"


class TenantLimits(Model):
    """The limits of a whole tenant. The value 0 means no limit. A change keeps absent ones."""

    model_config = ConfigDict(extra="forbid")

    publish_rate_messages: StrictInt | None = None
    publish_rate_bytes: StrictInt | None = None
    dispatch_rate_messages: StrictInt | None = None
    dispatch_rate_bytes: StrictInt | None = None
    max_storage_bytes: StrictInt | None = None
    max_topics: StrictInt | None = None
    max_connections: StrictInt | None = None
    max_users: StrictInt | None = None


@ROUTES.add("GET", f"{TENANT}/limits", ops.AdministeredLimits.get)
async def _get(call: Call) -> TenantLimits:
    """Get a tenant's limits."""
    return TenantLimits(**asdict(await call.administration.tenant_limits.get(call.path["tenant"])))


@ROUTES.add("POST", f"{TENANT}/limits", ops.AdministeredLimits.set, body=TenantLimits)
async def _set(call: Call) -> None:
    """Change a tenant's limits."""
    changes = {name: value for name, value in call.body if value is not None}
    await call.administration.tenant_limits.set(call.path["tenant"], changes)


@ROUTES.add("GET", f"{TENANT}/usage", ops.AdministeredLimits.usage)
async def _usage(call: Call) -> TenantUsage:
    """Get how much of its limits a tenant uses."""
    return await call.administration.tenant_limits.usage(call.path["tenant"])
