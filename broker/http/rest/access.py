"""Routes about revoked tokens and refused clients. Pulsar has none of these."""

from __future__ import annotations

from dataclasses import asdict
from typing import Final

from broker.http.rest.models import Count, Model
from broker.http.rest.route import Call, Route
from magnetar.errors import ResourceNotFound

ACCESS: Final = "/admin/v2/access"


class TokenExpiry(Model):
    """When the token expires, in milliseconds since the epoch; 0: never, or unknown."""

    expires_ms: Count = 0


class RefusedClient(Model):
    """Without valid credentials the role is empty."""

    role: str
    host: str
    operation: str
    resource: str
    reason: str
    count: int
    last_time_ms: int
    broker_id: str


async def _revoked(call: Call) -> dict[str, TokenExpiry]:
    found = await call.administration.access.revoked_tokens()
    return {one.token_id: TokenExpiry(expires_ms=one.expires_ms) for one in found}


async def _revoke(call: Call) -> None:
    await call.administration.access.revoke_token(call.path["tokenId"], call.query.expires_ms)


async def _restore(call: Call) -> None:
    token_id, revoked = call.path["tokenId"], await _revoked(call)
    await call.administration.access.restore_token(token_id)  # which checks the form of the id
    if token_id.strip().lower() not in revoked:
        raise ResourceNotFound(f"token {token_id} is not revoked; check its id")


async def _refused(call: Call) -> list[RefusedClient]:
    return [RefusedClient(**asdict(one)) for one in await call.administration.access.refusals()]


ROUTES: Final = (
    Route(
        "GET",
        f"{ACCESS}/revoked",
        "access.list",
        "Revoked tokens, by id",
        _revoked,
        response=dict[str, TokenExpiry],
    ),
    Route(
        "PUT",
        f"{ACCESS}/revoked/{{tokenId}}",
        "access.revoke",
        "Revoke a token",
        _revoke,
        query=TokenExpiry,
    ),
    Route(
        "DELETE", f"{ACCESS}/revoked/{{tokenId}}", "access.revoke", "Accept a token again", _restore
    ),
    Route(
        "GET",
        f"{ACCESS}/refused",
        "access.list",
        "Clients that were refused, or would have been",
        _refused,
        response=list[RefusedClient],
    ),
)
