"""Revoked tokens, and the clients that were refused."""

from __future__ import annotations

from magnetar.admin.codec import read
from magnetar.admin.transport import Transport, invoke
from magnetar.admin.values import Refusal, RevokedToken
from magnetar.wire import admin_pb2 as pb


class Access:
    """`client.admin.access`, for superusers."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def revoke_token(self, token_id: str, expires_ms: int = 0) -> None:
        """Refuse the token with this `magnetar.identity.token_id`, and end its streams within 2 s.
        The cluster may forget it after `expires_ms`, the token's own end; 0 is never."""
        request = pb.RevokeTokenRequest(token_id=token_id, expires_ms=expires_ms)
        await invoke(self._transport, "RevokeToken", request, pb.DoneReply)

    async def restore_token(self, token_id: str) -> None:
        """Undo `revoke_token`."""
        request = pb.RestoreTokenRequest(token_id=token_id)
        await invoke(self._transport, "RestoreToken", request, pb.DoneReply)

    async def revoked_tokens(self) -> tuple[RevokedToken, ...]:
        reply = await invoke(
            self._transport,
            "ListRevokedTokens",
            pb.ListRevokedTokensRequest(),
            pb.RevokedTokensReply,
        )
        return tuple(read(RevokedToken, one) for one in reply.tokens)

    async def refusals(self) -> tuple[Refusal, ...]:
        """What the running brokers refused, or with `--access-control log` would have refused:
        the latest 1,000 cases, newest first."""
        reply = await invoke(
            self._transport, "ListRefusals", pb.ListRefusalsRequest(), pb.RefusalsReply
        )
        return tuple(read(Refusal, one) for one in reply.refusals)
