"""One row for each method of the gRPC service `Admin`, in the order of `admin.proto`.

The SDK reads whether it may retry a call, and brokers read the other columns.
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


class Audit(Enum):
    """Whether a call gets an entry of its own in the audit log.

    Reads and publishes get none. Nor do the steps that brokers send each other for a lookup, a
    commit, or a call that is already audited. Shared settings are logged when they are merged.
    """

    YES = auto()
    NO = auto()


class Lists(Enum):
    """How long the lists in a request may be."""

    SHORT = auto()
    """The broker limits the number of their items."""
    LONG = auto()
    """They grow with the cluster, so only the size of the request is limited."""


class Method(NamedTuple):
    """How a method is authorized, retried, audited and limited."""

    operation: str
    """The operation to authorize, which `broker.access.operations` declares."""
    effect: Effect
    audit: Audit
    lists: Lists

    @property
    def is_repeatable(self) -> bool:
        """Whether a call is retried if its reply is lost."""
        return self.effect is not Effect.CHANGE


METHODS: Final[Mapping[str, Method]] = {
    "ListClusters": Method("cluster.get", Effect.READ, Audit.NO, Lists.SHORT),
    "RenameCluster": Method("clusters.change", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "CreateCluster": Method("clusters.change", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "UpdateCluster": Method("clusters.change", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "DeleteCluster": Method("clusters.change", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "Failover": Method("clusters.failover", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "ShareSettings": Method("clusters.share_settings", Effect.IDEMPOTENT, Audit.NO, Lists.LONG),
    "ExchangeSettings": Method(
        "clusters.exchange_settings", Effect.IDEMPOTENT, Audit.NO, Lists.LONG
    ),
    "GetFailoverStats": Method("topics.replicate", Effect.READ, Audit.NO, Lists.SHORT),
    "CreateTenant": Method("tenants.create", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListTenants": Method("tenants.list", Effect.READ, Audit.NO, Lists.SHORT),
    "GetTenant": Method("tenants.get", Effect.READ, Audit.NO, Lists.SHORT),
    "DeleteTenant": Method("tenants.delete", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "GetTenantLimits": Method("tenants.get", Effect.READ, Audit.NO, Lists.SHORT),
    "SetTenantLimits": Method("tenants.update", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "GetTenantUsage": Method("tenants.get", Effect.READ, Audit.NO, Lists.SHORT),
    "CreateNamespace": Method("namespaces.create", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListNamespaces": Method("namespaces.list", Effect.READ, Audit.NO, Lists.SHORT),
    "GetNamespace": Method("namespaces.get", Effect.READ, Audit.NO, Lists.SHORT),
    "SetNamespaceProperties": Method(
        "namespaces.update", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT
    ),
    "DeleteNamespace": Method("namespaces.delete", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "GrantPermission": Method("permissions.set", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "RevokePermission": Method("permissions.set", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "ListPermissions": Method("permissions.list", Effect.READ, Audit.NO, Lists.SHORT),
    "RevokeToken": Method("access.revoke", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "RestoreToken": Method("access.revoke", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "ListRevokedTokens": Method("access.list", Effect.READ, Audit.NO, Lists.SHORT),
    "ListRefusals": Method("access.refusals", Effect.READ, Audit.NO, Lists.SHORT),
    "ListRoles": Method("permissions.list", Effect.READ, Audit.NO, Lists.SHORT),
    "GetRoleAccess": Method("permissions.list", Effect.READ, Audit.NO, Lists.SHORT),
    "ExplainAccess": Method("permissions.list", Effect.READ, Audit.NO, Lists.SHORT),
    "ListConnections": Method("connections.list", Effect.READ, Audit.NO, Lists.SHORT),
    "CloseConnections": Method("connections.close", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListDevices": Method("devices.list", Effect.READ, Audit.NO, Lists.SHORT),
    "GetDevice": Method("devices.get", Effect.READ, Audit.NO, Lists.SHORT),
    "DisconnectDevice": Method("devices.close", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "EndDeviceSession": Method("devices.close", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListRetained": Method("retained.read", Effect.READ, Audit.NO, Lists.SHORT),
    "GetRetained": Method("retained.read", Effect.READ, Audit.NO, Lists.SHORT),
    "DeleteRetained": Method("retained.delete", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "CreateAcls": Method("acls.set", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "ListAcls": Method("acls.list", Effect.READ, Audit.NO, Lists.SHORT),
    "DeleteAcls": Method("acls.set", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "SetPatternPermission": Method("permissions.set", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "ListPatternPermissions": Method("permissions.list", Effect.READ, Audit.NO, Lists.SHORT),
    "DeletePatternPermission": Method("permissions.set", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "CreateUser": Method("users.set", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "GetUser": Method("users.list", Effect.READ, Audit.NO, Lists.SHORT),
    "ListUsers": Method("users.list", Effect.READ, Audit.NO, Lists.SHORT),
    "SetUserPassword": Method("users.set", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "EndPasswordRotation": Method("users.set", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "SetUserGroups": Method("users.set", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "ExportUsers": Method("users.export", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "DeleteUser": Method("users.set", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "CreateAccessKey": Method("users.set", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "DeleteAccessKey": Method("users.set", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ReencryptAccessKeys": Method("users.reencrypt", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "SetPolicies": Method("policies.set", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "GetPolicies": Method("policies.get", Effect.READ, Audit.NO, Lists.SHORT),
    "EffectivePolicies": Method("policies.get", Effect.READ, Audit.NO, Lists.SHORT),
    "CreateTopic": Method("topics.create", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "GrowTopic": Method("topics.grow", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ResizeTopic": Method("topics.resize", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ShareLayout": Method("topics.share_layout", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListTopics": Method("topics.list", Effect.READ, Audit.NO, Lists.SHORT),
    "GetTopic": Method("topics.get", Effect.READ, Audit.NO, Lists.SHORT),
    "TopicStats": Method("topics.stats", Effect.READ, Audit.NO, Lists.SHORT),
    "CompactTopic": Method("topics.compact", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "OffloadTopic": Method("topics.offload", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "TerminateTopic": Method("topics.terminate", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "TruncateTopic": Method("topics.truncate", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ForgetProducers": Method("topics.forget_producers", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "UnloadTopic": Method("topics.unload", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "SetTopicProperties": Method("policies.set", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "DeleteTopic": Method("topics.delete", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "GetTopicPlacement": Method("topics.stats", Effect.READ, Audit.NO, Lists.SHORT),
    "WhySpace": Method("topics.stats", Effect.READ, Audit.NO, Lists.SHORT),
    "CreateSubscription": Method("subscriptions.create", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListSubscriptions": Method("subscriptions.list", Effect.READ, Audit.NO, Lists.SHORT),
    "ListBacklogs": Method("cluster.diagnose", Effect.READ, Audit.NO, Lists.SHORT),
    "SubscriptionStats": Method("subscriptions.stats", Effect.READ, Audit.NO, Lists.SHORT),
    "DeleteSubscription": Method("subscriptions.delete", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "SubscribePattern": Method("subscriptions.create", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "Unsubscribe": Method("subscriptions.delete", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "SeekSubscription": Method("subscriptions.seek", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "SeekSubscriptionAfter": Method("subscriptions.seek", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "SkipMessages": Method("subscriptions.skip", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "GetSubscriptionProperties": Method("subscriptions.stats", Effect.READ, Audit.NO, Lists.SHORT),
    "ReplaceSubscriptionProperties": Method(
        "subscriptions.create", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT
    ),
    "ReplicateSubscription": Method(
        "subscriptions.replicate", Effect.CHANGE, Audit.YES, Lists.SHORT
    ),
    "ClearBacklog": Method("subscriptions.clear_backlog", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ExpireMessages": Method("subscriptions.expire", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "PreviewDiscard": Method("subscriptions.stats", Effect.READ, Audit.NO, Lists.SHORT),
    "AnalyzeBacklog": Method("subscriptions.peek", Effect.READ, Audit.NO, Lists.SHORT),
    "PeekMessages": Method("subscriptions.peek", Effect.READ, Audit.NO, Lists.SHORT),
    "PrepareOperation": Method("topics.operate", Effect.CHANGE, Audit.NO, Lists.LONG),
    "ApplyOperation": Method("topics.operate", Effect.CHANGE, Audit.NO, Lists.LONG),
    "GetReachedEpoch": Method("topics.operate", Effect.READ, Audit.NO, Lists.LONG),
    "GetMessage": Method("messages.get", Effect.READ, Audit.NO, Lists.SHORT),
    "LastMessageIds": Method("messages.last_ids", Effect.READ, Audit.NO, Lists.SHORT),
    "MessageIdAt": Method("messages.first_ids", Effect.READ, Audit.NO, Lists.SHORT),
    "FirstMessageIds": Method("messages.first_ids", Effect.READ, Audit.NO, Lists.SHORT),
    "SearchMessages": Method("messages.search", Effect.READ, Audit.NO, Lists.SHORT),
    "SearchPartition": Method("messages.search", Effect.READ, Audit.NO, Lists.SHORT),
    "TraceMessage": Method("messages.trace", Effect.READ, Audit.NO, Lists.SHORT),
    "GetSchema": Method("schemas.get", Effect.READ, Audit.NO, Lists.SHORT),
    "ListSchemas": Method("schemas.get", Effect.READ, Audit.NO, Lists.SHORT),
    "UploadSchema": Method("schemas.upload", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "CheckSchema": Method("schemas.check", Effect.READ, Audit.NO, Lists.SHORT),
    "DeleteSchema": Method("schemas.delete", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListSubjects": Method("schemas.find", Effect.READ, Audit.NO, Lists.SHORT),
    "DiffSchemas": Method("schemas.find", Effect.READ, Audit.NO, Lists.SHORT),
    "GetSchemaById": Method("schemas.get", Effect.READ, Audit.NO, Lists.SHORT),
    "RegisterSchemaId": Method("schemas.register", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "ListExchanges": Method("exchanges.list", Effect.READ, Audit.NO, Lists.SHORT),
    "GetExchange": Method("exchanges.get", Effect.READ, Audit.NO, Lists.SHORT),
    "CreateExchange": Method("exchanges.declare", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "DeleteExchange": Method("exchanges.delete", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListBindings": Method("exchanges.list", Effect.READ, Audit.NO, Lists.SHORT),
    "CreateBinding": Method("exchanges.bind", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "DeleteBinding": Method("exchanges.bind", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "RouteMessage": Method("exchanges.list", Effect.READ, Audit.NO, Lists.SHORT),
    "ImportDefinitions": Method("definitions.import", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "ExportDefinitions": Method("definitions.export", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "ExportResources": Method("tenants.get", Effect.READ, Audit.NO, Lists.SHORT),
    "PlanResources": Method("tenants.get", Effect.READ, Audit.NO, Lists.SHORT),
    "PublishToExchange": Method("topics.produce", Effect.CHANGE, Audit.NO, Lists.LONG),
    "ListQueues": Method("exchanges.list", Effect.READ, Audit.NO, Lists.SHORT),
    "ListQueueSummaries": Method("queues.list", Effect.READ, Audit.NO, Lists.SHORT),
    "ListQueueFigures": Method("topics.operate", Effect.READ, Audit.NO, Lists.SHORT),
    "GetTopicHistory": Method("topics.operate", Effect.READ, Audit.NO, Lists.LONG),
    "ListUnroutable": Method("queues.list", Effect.READ, Audit.NO, Lists.SHORT),
    "GetQueue": Method("queues.get", Effect.READ, Audit.NO, Lists.SHORT),
    "CreateQueue": Method("queues.declare", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "PurgeQueue": Method("queues.purge", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "DeleteQueue": Method("queues.delete", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListQueuePolicies": Method("exchanges.list", Effect.READ, Audit.NO, Lists.SHORT),
    "SetQueuePolicy": Method("policies.set", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "DeleteQueuePolicy": Method("policies.set", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "GetQueueDefaults": Method("exchanges.list", Effect.READ, Audit.NO, Lists.SHORT),
    "SetQueueDefaults": Method("policies.set", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "Diagnose": Method("cluster.diagnose", Effect.READ, Audit.NO, Lists.SHORT),
    "ListTopicUsage": Method("cluster.diagnose", Effect.READ, Audit.NO, Lists.SHORT),
    "ListSymptoms": Method("cluster.diagnose", Effect.READ, Audit.NO, Lists.SHORT),
    "GetBrokerHistory": Method("cluster.state", Effect.READ, Audit.NO, Lists.SHORT),
    "ListScheduled": Method("schedule.list", Effect.READ, Audit.NO, Lists.SHORT),
    "CountScheduled": Method("schedule.count", Effect.READ, Audit.NO, Lists.SHORT),
    "CancelScheduled": Method("schedule.cancel", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "MoveScheduled": Method("schedule.move", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "DecideScheduled": Method("topics.operate", Effect.CHANGE, Audit.NO, Lists.LONG),
    "ListOverdue": Method("topics.operate", Effect.READ, Audit.NO, Lists.SHORT),
    "ListBrokers": Method("cluster.get", Effect.READ, Audit.NO, Lists.SHORT),
    "GetBrokerLoad": Method("cluster.state", Effect.READ, Audit.NO, Lists.SHORT),
    "DrainBroker": Method("brokers.drain", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "ExpectTopic": Method("brokers.move_topic", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "HandOffTopic": Method("brokers.move_topic", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "TakeOverTopic": Method("brokers.move_topic", Effect.CHANGE, Audit.NO, Lists.LONG),
    "TakeOverTopics": Method("brokers.move_topic", Effect.CHANGE, Audit.NO, Lists.LONG),
    "ListGroups": Method("groups.list", Effect.READ, Audit.NO, Lists.SHORT),
    "GetGroup": Method("groups.get", Effect.READ, Audit.NO, Lists.SHORT),
    "PreviewGroupReset": Method("groups.reset", Effect.READ, Audit.NO, Lists.SHORT),
    "ResetGroup": Method("groups.reset", Effect.IDEMPOTENT, Audit.YES, Lists.SHORT),
    "DeleteGroup": Method("groups.delete", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListCoordinatedGroups": Method("groups.list", Effect.READ, Audit.NO, Lists.SHORT),
    "ListGroupLags": Method("groups.list", Effect.READ, Audit.NO, Lists.SHORT),
    "ListTopicGroups": Method("groups.list", Effect.READ, Audit.NO, Lists.SHORT),
    "LocateGroup": Method("topics.operate", Effect.READ, Audit.NO, Lists.SHORT),
    "MirrorOffsets": Method("topics.operate", Effect.CHANGE, Audit.NO, Lists.LONG),
    "PositionShareGroup": Method("topics.operate", Effect.CHANGE, Audit.NO, Lists.LONG),
    "StepTransaction": Method("topics.operate", Effect.CHANGE, Audit.NO, Lists.LONG),
    "ListTransactions": Method("transactions.list", Effect.READ, Audit.NO, Lists.SHORT),
    "AbortTransaction": Method("transactions.abort", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListEvents": Method("cluster.state", Effect.READ, Audit.NO, Lists.SHORT),
    "ListBookies": Method("cluster.get", Effect.READ, Audit.NO, Lists.SHORT),
    "ListUnclaimed": Method("ledgers.list", Effect.READ, Audit.NO, Lists.SHORT),
    "AdoptLedgers": Method("ledgers.adopt", Effect.CHANGE, Audit.YES, Lists.LONG),
    "DropLedgers": Method("ledgers.drop", Effect.CHANGE, Audit.YES, Lists.LONG),
    "TakeOverObjects": Method("ledgers.take_over", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "StartBackup": Method("backups.start", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "GetBackupStatus": Method("backups.list", Effect.READ, Audit.NO, Lists.SHORT),
    "CancelBackup": Method("backups.cancel", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "ListBackups": Method("backups.list", Effect.READ, Audit.NO, Lists.SHORT),
    "RestoreTopic": Method("backups.restore", Effect.CHANGE, Audit.YES, Lists.SHORT),
    "GetRestoreStatus": Method("backups.list", Effect.READ, Audit.NO, Lists.SHORT),
    "StepBackup": Method("topics.operate", Effect.CHANGE, Audit.NO, Lists.LONG),
}
