"""The calls about revoked tokens and refused clients: message in, message out."""

from __future__ import annotations

from broker.administration.access import AccessAdministration
from broker.rpc.administration.calls import Calls
from magnetar.admin.codec import fill
from magnetar.wire import admin_pb2 as pb


class AccessCalls:
    """Any broker does them."""

    def __init__(self, access: AccessAdministration) -> None:
        self._access = access

    def calls(self) -> Calls:
        """By method name."""
        return {
            "RevokeToken": (pb.RevokeTokenRequest, pb.DoneReply, self._revoke),
            "RestoreToken": (pb.RestoreTokenRequest, pb.DoneReply, self._restore),
            "ListRevokedTokens": (pb.ListRevokedTokensRequest, pb.RevokedTokensReply, self._list),
            "ListRefusals": (pb.ListRefusalsRequest, pb.RefusalsReply, self._refusals),
        }

    async def _revoke(self, request: pb.RevokeTokenRequest, _: pb.DoneReply) -> None:
        await self._access.revoke_token(request.token_id, request.expires_ms)

    async def _restore(self, request: pb.RestoreTokenRequest, _: pb.DoneReply) -> None:
        await self._access.restore_token(request.token_id)

    async def _list(self, _: pb.ListRevokedTokensRequest, reply: pb.RevokedTokensReply) -> None:
        for one in await self._access.revoked_tokens():
            fill(reply.tokens.add(), one)

    async def _refusals(self, request: pb.ListRefusalsRequest, reply: pb.RefusalsReply) -> None:
        for one in await self._access.refusals(only_here=request.forwarded):
            fill(reply.refusals.add(), one)
