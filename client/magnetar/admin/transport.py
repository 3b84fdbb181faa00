"""The interface that carries an administration call to a broker: one request, one reply."""

from __future__ import annotations

from typing import Protocol, TypeVar

from google.protobuf.message import DecodeError, Message

from magnetar.errors import InvalidFrame
from magnetar.wire import broker_pb2
from magnetar.wire.errors import to_exception

SERVICE = "magnetar.v1.Admin"
READS = frozenset(
    {
        "ListPermissions",
        "ListAcls",
        "ListPatternPermissions",
        "ListTenants",
        "GetTenant",
        "GetTenantLimits",
        "GetTenantUsage",
        "GetUser",
        "ListUsers",
        "ListNamespaces",
        "GetNamespace",
        "GetPolicies",
        "GetReachedEpoch",
        "ListOverdue",
        "ListTransactions",
        "EffectivePolicies",
        "ListTopics",
        "GetTopic",
        "TopicStats",
        "ListSubscriptions",
        "SubscriptionStats",
        "ListGroups",
        "GetGroup",
        "PreviewGroupReset",
        "ListCoordinatedGroups",
        "ListGroupLags",
        "ListTopicGroups",
        "LocateGroup",
        "PeekMessages",
        "GetMessage",
        "FirstMessageIds",
        "LastMessageIds",
        "SearchMessages",
        "SearchPartition",
        "TraceMessage",
        "Diagnose",
        "ListTopicUsage",
        "ListSymptoms",
        "GetBrokerHistory",
        "ListBrokers",
        "ListBookies",
        "ListUnclaimed",
        "GetBackupStatus",
        "ListBackups",
        "GetRestoreStatus",
        "WhySpace",
        "ListScheduled",
        "CountScheduled",
        "ListRevokedTokens",
        "ListRefusals",
        "ListRoles",
        "GetRoleAccess",
        "ExplainAccess",
        "ListConnections",
        "ListDevices",
        "GetDevice",
        "ListRetained",
        "GetRetained",
        "GetBrokerLoad",
        "ListClusters",
        "GetSchema",
        "GetSchemaById",
        "ListSchemas",
        "ListSubjects",
        "DiffSchemas",
        "CheckSchema",
        "ListExchanges",
        "GetExchange",
        "ListBindings",
        "RouteMessage",
        "ListQueues",
        "ListQueueSummaries",
        "ListQueueFigures",
        "ListUnroutable",
        "GetQueue",
        "ListQueuePolicies",
        "GetQueueDefaults",
    }
)
"""The calls that change nothing."""
REPEATABLE = READS | {
    "CancelScheduled",
    "MoveScheduled",
    "OffloadTopic",
    "CreateAcls",
    "SetPatternPermission",
    "SetTenantLimits",
    "GrantPermission",
    "RevokePermission",
    "RevokeToken",
    "RestoreToken",
    "SetUserPassword",
    "EndPasswordRotation",
    "SetUserGroups",
    "ExportUsers",
    "ReencryptAccessKeys",
    "RenameCluster",
    "UpdateCluster",
    "Failover",
    "ShareSettings",
    "DrainBroker",
    "SubscribePattern",
    "Unsubscribe",
    "ResetGroup",
    "UploadSchema",
    "RegisterSchemaId",
    "ImportDefinitions",
    "ExportDefinitions",
    "CreateExchange",
    "CreateBinding",
    "CreateQueue",
    "SetQueuePolicy",
    "SetQueueDefaults",
}
"""The idempotent calls, which are retried if their reply is lost."""

Reply = TypeVar("Reply", bound=Message)


class Transport(Protocol):
    """Sends administration calls to a broker."""

    async def call(self, method: str, request: Message) -> bytes:
        """Send a request and return the serialized reply.

        Raises NotOwner if the call certainly was not executed, and ConnectionFailed or
        OperationTimeout if its outcome is unknown.
        """


async def invoke(transport: Transport, method: str, request: Message, kind: type[Reply]) -> Reply:
    """Send an administration request, and parse the reply as the protobuf type `kind`.

    If the reply reports an error, raise the matching exception.
    """
    frame = await transport.call(method, request)
    try:
        reply = kind.FromString(frame)
    except DecodeError as error:
        raise InvalidFrame(f"invalid response to {method}: {error}") from error
    reported = getattr(reply, "error", None)
    if isinstance(reported, broker_pb2.Error) and reply.HasField("error"):
        raise to_exception(reported)
    return reply
