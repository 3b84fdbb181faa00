"""Routes for stored users. A plain name is one of the caller's tenant, or else of the cluster."""

from __future__ import annotations

from typing import Final

from broker.protocols.http.rabbitmq.route import ANY_ROLE, Call, Json, Route


async def _whoami(call: Call) -> Json:
    return {"name": call.principal.name, "tags": []}


ROUTES: Final = (Route("GET", "whoami", ANY_ROLE, _whoami),)
