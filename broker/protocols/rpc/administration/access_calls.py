"""The gRPC handlers for revoked tokens, refused clients and roles."""

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.access_values import AccessQuestion
from magnetar.admin.codec import fill, page_of, read
from magnetar.wire import admin_pb2 as pb


class AccessCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._access = administration.access
        self._roles = administration.roles

    @serves(ops.Access.revoke_token)
    async def RevokeToken(self, request: pb.RevokeTokenRequest, _: pb.DoneReply) -> None:
        await self._access.revoke_token(request.token_id, request.expires_ms)

    @serves(ops.Access.restore_token)
    async def RestoreToken(self, request: pb.RestoreTokenRequest, _: pb.DoneReply) -> None:
        await self._access.restore_token(request.token_id)

    @serves(ops.Access.revoked_tokens)
    async def ListRevokedTokens(
        self, _: pb.ListRevokedTokensRequest, reply: pb.RevokedTokensReply
    ) -> None:
        for one in await self._access.revoked_tokens():
            fill(reply.tokens.add(), one)

    @serves(ops.Access.refusals)
    async def ListRefusals(self, request: pb.ListRefusalsRequest, reply: pb.RefusalsReply) -> None:
        for one in await self._access.refusals(request.tenant, only_here=request.forwarded):
            fill(reply.refusals.add(), one)

    @serves(ops.Roles.list)
    async def ListRoles(self, request: pb.ListRolesRequest, reply: pb.RolesReply) -> None:
        fill(reply, await self._roles.list(request.tenant, page_of(request.page)))

    @serves(ops.Roles.get)
    async def GetRoleAccess(self, request: pb.RoleAccessRequest, reply: pb.RoleAccessReply) -> None:
        fill(reply, await self._roles.get(request.tenant, request.user))

    @serves(ops.Access.explain)
    async def ExplainAccess(
        self, request: pb.ExplainAccessRequest, reply: pb.AccessExplanationReply
    ) -> None:
        question = read(AccessQuestion, request.question)
        found = await self._access.explain(
            request.tenant, request.user, question, request.groups, request.host
        )
        fill(reply, found)
