"""Routes for Pulsar namespace policies that Magnetar does not implement.

Tools read these policies and write them back, so the routes accept each policy's default value.
Writing any other value fails with status 501.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final, Literal

from aiohttp import web

from broker.protocols.http.rest.models import Count
from broker.protocols.http.rest.route import Call, Route

NAMESPACE: Final = "/admin/v2/namespaces/{tenant}/{namespace}"


async def _check_namespace(call: Call) -> None:
    await call.administration.tenants.get_namespace(call.path["tenant"], call.path["namespace"])


def _routes(
    name: str, method: Literal["POST", "PUT"], body: Any, default: object
) -> Iterator[Route]:
    """Yield the routes of a Pulsar policy that Magnetar fixes at its default value.

    The policy appears unset: GET returns no content, and DELETE is accepted.
    """
    path, shown = f"{NAMESPACE}/{name}", json.dumps(default)

    async def confirm(call: Call) -> None:
        await _check_namespace(call)
        if call.body != default:
            raise web.HTTPNotImplemented(
                text=f"Magnetar does not support {name} = {json.dumps(call.body)}, only {shown}"
            )

    yield Route(
        "GET",
        path,
        "policies.get",
        f"Get {name}: always not set",
        _check_namespace,
        response=body | None,
    )
    yield Route(method, path, "policies.set", f"Confirm that {name} is {shown}", confirm, body=body)
    yield Route("DELETE", path, "policies.set", f"Confirm that {name} is not set", _check_namespace)


ROUTES: Final = tuple(_routes("subscriptionExpirationTime", "POST", Count, 0))
