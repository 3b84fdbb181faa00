"""Routes for Pulsar namespace policies that Magnetar does not implement.

Tools read these policies and write them back, so the routes accept each policy's default value.
Writing any other value fails with status 501.
"""

from __future__ import annotations

from typing import Final

from aiohttp import web

from broker.protocols.http.rest.models import Count
from broker.protocols.http.rest.route import Call, RouteTable

ROUTES: Final = RouteTable()
EXPIRATION: Final = "/admin/v2/namespaces/{tenant}/{namespace}/subscriptionExpirationTime"


async def _check_namespace(call: Call) -> None:
    await call.administration.tenants.get_namespace(call.path["tenant"], call.path["namespace"])


@ROUTES.add("GET", EXPIRATION, "policies.get", response=Count | None)
async def _get_expiration(call: Call) -> None:
    """Get subscriptionExpirationTime: always not set."""
    await _check_namespace(call)


@ROUTES.add("POST", EXPIRATION, "policies.set", body=Count)
async def _set_expiration(call: Call) -> None:
    """Confirm that subscriptionExpirationTime is 0."""
    await _check_namespace(call)
    if call.body != 0:
        raise web.HTTPNotImplemented(
            text=f"Magnetar does not support subscriptionExpirationTime = {call.body}, only 0"
        )


@ROUTES.add("DELETE", EXPIRATION, "policies.set")
async def _remove_expiration(call: Call) -> None:
    """Confirm that subscriptionExpirationTime is not set."""
    await _check_namespace(call)
