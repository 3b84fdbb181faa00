"""Routes for revoked tokens and refused clients. Pulsar has no equivalent."""

from __future__ import annotations

from dataclasses import asdict
from typing import Final

from broker.protocols.http.rest.models import Count, Model
from broker.protocols.http.rest.route import Call, Route
from magnetar.errors import ResourceNotFound

ACCESS: Final = "/admin/v2/access"


class TokenExpiry(Model):
    """A token's expiry time in milliseconds since the epoch. 0 means never or unknown."""

    expires_ms: Count = 0


class RefusedClient(Model):
    """A client that was refused. Its role is empty if it had no valid credentials."""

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
    await call.administration.access.restore_token(token_id)  # also validates the id
    if token_id.strip().lower() not in revoked:
        raise ResourceNotFound(f"token {token_id} is not revoked; check its id")


async def _refused(call: Call) -> list[RefusedClient]:
    return [RefusedClient(**asdict(one)) for one in await call.administration.access.refusals()]


ROUTES: Final = (
    Route(
        "GET",
        f"{ACCESS}/revoked",
        "access.list",
        "List the revoked tokens by id",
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
        "DELETE",
        f"{ACCESS}/revoked/{{tokenId}}",
        "access.revoke",
        "Restore a revoked token",
        _restore,
    ),
    Route(
        "GET",
        f"{ACCESS}/refused",
        "access.list",
        "List the clients that were refused, or would be refused in enforce mode",
        _refused,
        response=list[RefusedClient],
    ),
)
