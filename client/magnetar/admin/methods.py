"""One row for each method of the gRPC service `Admin`, in the order of `admin.proto`.

The SDK reads whether it may retry a call, and brokers how long its lists may be.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple


class Effect(Enum):
    """What a call does to the cluster."""

    READ = auto()
    """It changes nothing."""
    IDEMPOTENT = auto()
    """A second call has the same effect as the first."""
    CHANGE = auto()
    """A second call may fail, or change more."""


class Lists(Enum):
    """How long the lists in a request may be."""

    SHORT = auto()
    """The broker limits the number of their items."""
    LONG = auto()
    """They grow with the cluster, so only the size of the request is limited."""


class Method(NamedTuple):
    """How a method is retried and limited."""

    effect: Effect
    lists: Lists

    @property
    def is_repeatable(self) -> bool:
        """Whether a call is retried if its reply is lost."""
        return self.effect is not Effect.CHANGE


METHODS: Final[Mapping[str, Method]] = {
    "ListClusters": Method(Effect.READ, Lists.SHORT),
    "RenameCluster": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "CreateCluster": Method(Effect.CHANGE, Lists.SHORT),
    "UpdateCluster": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "DeleteCluster": Method(Effect.CHANGE, Lists.SHORT),
    "Failover": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "ShareSettings": Method(Effect.IDEMPOTENT, Lists.LONG),
    "ExchangeSettings": Method(Effect.IDEMPOTENT, Lists.LONG),
    "GetFailoverStats": Method(Effect.READ, Lists.SHORT),
    "CreateTenant": Method(Effect.CHANGE, Lists.SHORT),
    "ListTenants": Method(Effect.READ, Lists.SHORT),
    "GetTenant": Method(Effect.READ, Lists.SHORT),
    "SetTenantAllowedClusters": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "DeleteTenant": Method(Effect.CHANGE, Lists.SHORT),
    "GetTenantLimits": Method(Effect.READ, Lists.SHORT),
    "SetTenantLimits": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "GetTenantUsage": Method(Effect.READ, Lists.SHORT),
    "CreateNamespace": Method(Effect.CHANGE, Lists.SHORT),
    "ListNamespaces": Method(Effect.READ, Lists.SHORT),
    "GetNamespace": Method(Effect.READ, Lists.SHORT),
    "SetNamespaceProperties": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "DeleteNamespace": Method(Effect.CHANGE, Lists.SHORT),
    "GrantPermission": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "RevokePermission": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "ListPermissions": Method(Effect.READ, Lists.SHORT),
    "RevokeToken": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "RestoreToken": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "ListRevokedTokens": Method(Effect.READ, Lists.SHORT),
    "ListRefusals": Method(Effect.READ, Lists.SHORT),
    "ListRoles": Method(Effect.READ, Lists.SHORT),
    "GetRoleAccess": Method(Effect.READ, Lists.SHORT),
    "ExplainAccess": Method(Effect.READ, Lists.SHORT),
    "ListConnections": Method(Effect.READ, Lists.SHORT),
    "CloseConnections": Method(Effect.CHANGE, Lists.SHORT),
    "ListDevices": Method(Effect.READ, Lists.SHORT),
    "GetDevice": Method(Effect.READ, Lists.SHORT),
    "DisconnectDevice": Method(Effect.CHANGE, Lists.SHORT),
    "EndDeviceSession": Method(Effect.CHANGE, Lists.SHORT),
    "ListRetained": Method(Effect.READ, Lists.SHORT),
    "GetRetained": Method(Effect.READ, Lists.SHORT),
    "DeleteRetained": Method(Effect.CHANGE, Lists.SHORT),
    "CreateAcls": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "ListAcls": Method(Effect.READ, Lists.SHORT),
    "DeleteAcls": Method(Effect.CHANGE, Lists.SHORT),
    "SetPatternPermission": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "ListPatternPermissions": Method(Effect.READ, Lists.SHORT),
    "DeletePatternPermission": Method(Effect.CHANGE, Lists.SHORT),
    "CreateUser": Method(Effect.CHANGE, Lists.SHORT),
    "GetUser": Method(Effect.READ, Lists.SHORT),
    "ListUsers": Method(Effect.READ, Lists.SHORT),
    "SetUserPassword": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "EndPasswordRotation": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "SetUserGroups": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "ExportUsers": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "DeleteUser": Method(Effect.CHANGE, Lists.SHORT),
    "CreateAccessKey": Method(Effect.CHANGE, Lists.SHORT),
    "DeleteAccessKey": Method(Effect.CHANGE, Lists.SHORT),
    "ReencryptAccessKeys": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "SetPolicies": Method(Effect.CHANGE, Lists.SHORT),
    "GetPolicies": Method(Effect.READ, Lists.SHORT),
    "EffectivePolicies": Method(Effect.READ, Lists.SHORT),
    "CreateTopic": Method(Effect.CHANGE, Lists.SHORT),
    "GrowTopic": Method(Effect.CHANGE, Lists.SHORT),
    "ResizeTopic": Method(Effect.CHANGE, Lists.SHORT),
    "ShareLayout": Method(Effect.CHANGE, Lists.SHORT),
    "ListTopics": Method(Effect.READ, Lists.SHORT),
    "GetTopic": Method(Effect.READ, Lists.SHORT),
    "TopicStats": Method(Effect.READ, Lists.SHORT),
    "CompactTopic": Method(Effect.CHANGE, Lists.SHORT),
    "OffloadTopic": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "TerminateTopic": Method(Effect.CHANGE, Lists.SHORT),
    "TruncateTopic": Method(Effect.CHANGE, Lists.SHORT),
    "ForgetProducers": Method(Effect.CHANGE, Lists.SHORT),
    "UnloadTopic": Method(Effect.CHANGE, Lists.SHORT),
    "SetTopicProperties": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "DeleteTopic": Method(Effect.CHANGE, Lists.SHORT),
    "GetTopicPlacement": Method(Effect.READ, Lists.SHORT),
    "WhySpace": Method(Effect.READ, Lists.SHORT),
    "CreateSubscription": Method(Effect.CHANGE, Lists.SHORT),
    "ListSubscriptions": Method(Effect.READ, Lists.SHORT),
    "ListBacklogs": Method(Effect.READ, Lists.SHORT),
    "SubscriptionStats": Method(Effect.READ, Lists.SHORT),
    "DeleteSubscription": Method(Effect.CHANGE, Lists.SHORT),
    "SubscribePattern": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "Unsubscribe": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "SeekSubscription": Method(Effect.CHANGE, Lists.SHORT),
    "SeekSubscriptionAfter": Method(Effect.CHANGE, Lists.SHORT),
    "SkipMessages": Method(Effect.CHANGE, Lists.SHORT),
    "GetSubscriptionProperties": Method(Effect.READ, Lists.SHORT),
    "ReplaceSubscriptionProperties": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "ReplicateSubscription": Method(Effect.CHANGE, Lists.SHORT),
    "ClearBacklog": Method(Effect.CHANGE, Lists.SHORT),
    "ExpireMessages": Method(Effect.CHANGE, Lists.SHORT),
    "PreviewDiscard": Method(Effect.READ, Lists.SHORT),
    "AnalyzeBacklog": Method(Effect.READ, Lists.SHORT),
    "PeekMessages": Method(Effect.READ, Lists.SHORT),
    "PrepareOperation": Method(Effect.CHANGE, Lists.LONG),
    "ApplyOperation": Method(Effect.CHANGE, Lists.LONG),
    "GetReachedEpoch": Method(Effect.READ, Lists.LONG),
    "GetMessage": Method(Effect.READ, Lists.SHORT),
    "LastMessageIds": Method(Effect.READ, Lists.SHORT),
    "MessageIdAt": Method(Effect.READ, Lists.SHORT),
    "FirstMessageIds": Method(Effect.READ, Lists.SHORT),
    "SearchMessages": Method(Effect.READ, Lists.SHORT),
    "SearchPartition": Method(Effect.READ, Lists.SHORT),
    "TraceMessage": Method(Effect.READ, Lists.SHORT),
    "GetSchema": Method(Effect.READ, Lists.SHORT),
    "ListSchemas": Method(Effect.READ, Lists.SHORT),
    "UploadSchema": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "CheckSchema": Method(Effect.READ, Lists.SHORT),
    "DeleteSchema": Method(Effect.CHANGE, Lists.SHORT),
    "ListSubjects": Method(Effect.READ, Lists.SHORT),
    "DiffSchemas": Method(Effect.READ, Lists.SHORT),
    "GetSchemaById": Method(Effect.READ, Lists.SHORT),
    "RegisterSchemaId": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "ListExchanges": Method(Effect.READ, Lists.SHORT),
    "GetExchange": Method(Effect.READ, Lists.SHORT),
    "CreateExchange": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "DeleteExchange": Method(Effect.CHANGE, Lists.SHORT),
    "ListBindings": Method(Effect.READ, Lists.SHORT),
    "CreateBinding": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "DeleteBinding": Method(Effect.CHANGE, Lists.SHORT),
    "RouteMessage": Method(Effect.READ, Lists.SHORT),
    "ImportDefinitions": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "ExportDefinitions": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "ExportResources": Method(Effect.READ, Lists.SHORT),
    "PlanResources": Method(Effect.READ, Lists.SHORT),
    "PublishToExchange": Method(Effect.CHANGE, Lists.LONG),
    "ListQueues": Method(Effect.READ, Lists.SHORT),
    "ListQueueSummaries": Method(Effect.READ, Lists.SHORT),
    "ListQueueFigures": Method(Effect.READ, Lists.SHORT),
    "GetTopicHistory": Method(Effect.READ, Lists.LONG),
    "ListUnroutable": Method(Effect.READ, Lists.SHORT),
    "GetQueue": Method(Effect.READ, Lists.SHORT),
    "CreateQueue": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "PurgeQueue": Method(Effect.CHANGE, Lists.SHORT),
    "DeleteQueue": Method(Effect.CHANGE, Lists.SHORT),
    "ListQueuePolicies": Method(Effect.READ, Lists.SHORT),
    "SetQueuePolicy": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "DeleteQueuePolicy": Method(Effect.CHANGE, Lists.SHORT),
    "GetQueueDefaults": Method(Effect.READ, Lists.SHORT),
    "SetQueueDefaults": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "Diagnose": Method(Effect.READ, Lists.SHORT),
    "ListTopicUsage": Method(Effect.READ, Lists.SHORT),
    "ListSymptoms": Method(Effect.READ, Lists.SHORT),
    "GetBrokerHistory": Method(Effect.READ, Lists.SHORT),
    "ListScheduled": Method(Effect.READ, Lists.SHORT),
    "CountScheduled": Method(Effect.READ, Lists.SHORT),
    "CancelScheduled": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "MoveScheduled": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "DecideScheduled": Method(Effect.CHANGE, Lists.LONG),
    "ListOverdue": Method(Effect.READ, Lists.SHORT),
    "ListBrokers": Method(Effect.READ, Lists.SHORT),
    "GetBrokerLoad": Method(Effect.READ, Lists.SHORT),
    "DrainBroker": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "ExpectTopic": Method(Effect.CHANGE, Lists.SHORT),
    "HandOffTopic": Method(Effect.CHANGE, Lists.SHORT),
    "TakeOverTopics": Method(Effect.CHANGE, Lists.LONG),
    "ListGroups": Method(Effect.READ, Lists.SHORT),
    "GetGroup": Method(Effect.READ, Lists.SHORT),
    "PreviewGroupReset": Method(Effect.READ, Lists.SHORT),
    "ResetGroup": Method(Effect.IDEMPOTENT, Lists.SHORT),
    "DeleteGroup": Method(Effect.CHANGE, Lists.SHORT),
    "ListCoordinatedGroups": Method(Effect.READ, Lists.SHORT),
    "ListGroupLags": Method(Effect.READ, Lists.SHORT),
    "ListTopicGroups": Method(Effect.READ, Lists.SHORT),
    "LocateGroup": Method(Effect.READ, Lists.SHORT),
    "MirrorOffsets": Method(Effect.CHANGE, Lists.LONG),
    "PositionShareGroup": Method(Effect.CHANGE, Lists.LONG),
    "StepTransaction": Method(Effect.CHANGE, Lists.LONG),
    "ListTransactions": Method(Effect.READ, Lists.SHORT),
    "AbortTransaction": Method(Effect.CHANGE, Lists.SHORT),
    "ListEvents": Method(Effect.READ, Lists.SHORT),
    "ListBookies": Method(Effect.READ, Lists.SHORT),
    "ListUnclaimed": Method(Effect.READ, Lists.SHORT),
    "AdoptLedgers": Method(Effect.CHANGE, Lists.LONG),
    "DropLedgers": Method(Effect.CHANGE, Lists.LONG),
    "TakeOverObjects": Method(Effect.CHANGE, Lists.SHORT),
    "StartBackup": Method(Effect.CHANGE, Lists.SHORT),
    "GetBackupStatus": Method(Effect.READ, Lists.SHORT),
    "CancelBackup": Method(Effect.CHANGE, Lists.SHORT),
    "ListBackups": Method(Effect.READ, Lists.SHORT),
    "RestoreTopic": Method(Effect.CHANGE, Lists.SHORT),
    "GetRestoreStatus": Method(Effect.READ, Lists.SHORT),
    "StepBackup": Method(Effect.CHANGE, Lists.LONG),
}
