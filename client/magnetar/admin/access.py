"""Revoked tokens and refused clients."""

from __future__ import annotations

from magnetar.admin.codec import read
from magnetar.admin.transport import Transport, invoke
from magnetar.admin.values import Refusal, RevokedToken
from magnetar.wire import admin_pb2 as pb


class Access:
    """Revokes tokens and lists refused clients, as `client.admin.access`.

    These calls require a superuser.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def revoke_token(self, token_id: str, expires_ms: int = 0) -> None:
        """Revoke a token.

        Brokers refuse the token from now on, and disconnect the clients that use it within 2 s.

        Args:
            token_id: The token's id, from `magnetar.identity.token_id`, `magnetar token show` or
                the audit log.
            expires_ms: The token's own expiry, in milliseconds since the epoch. The cluster may
                forget the revocation after that time. 0 keeps it forever.

        Raises:
            InvalidArgument: The id is malformed, the token expired over an hour ago, or 10,000
                tokens are already revoked.
        """
        request = pb.RevokeTokenRequest(token_id=token_id, expires_ms=expires_ms)
        await invoke(self._transport, "RevokeToken", request, pb.DoneReply)

    async def restore_token(self, token_id: str) -> None:
        """Undo `revoke_token`.

        This does nothing if the token is not revoked.

        Args:
            token_id: The token's id.

        Raises:
            InvalidArgument: The id is malformed.
        """
        request = pb.RestoreTokenRequest(token_id=token_id)
        await invoke(self._transport, "RestoreToken", request, pb.DoneReply)

    async def revoked_tokens(self) -> tuple[RevokedToken, ...]:
        """List the revoked tokens.

        Returns:
            The id and expiry of each revoked token.
        """
        reply = await invoke(
            self._transport,
            "ListRevokedTokens",
            pb.ListRevokedTokensRequest(),
            pb.RevokedTokensReply,
        )
        return tuple(read(RevokedToken, one) for one in reply.tokens)

    async def refusals(self) -> tuple[Refusal, ...]:
        """List the requests that the running brokers refused.

        Brokers that run with `--access-control log` refuse nothing, and list the requests that they
        would have refused.

        Returns:
            The latest 1,000 refusals, newest first.
        """
        reply = await invoke(
            self._transport, "ListRefusals", pb.ListRefusalsRequest(), pb.RefusalsReply
        )
        return tuple(read(Refusal, one) for one in reply.refusals)
