"""The permission that each operation requires. Unlisted operations require a superuser."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from enum import Enum
from typing import Final, Self

from magnetar.topic import TopicName, check_name
from tenants.policies import EXPIRY_SUSPENDED, TopicPolicies


class Need(Enum):
    """A permission that an operation can require, listed from least to most privileged."""

    NOTHING = "nothing"
    ROLE = "a role"
    USE = "produce or consume"
    PRODUCE = "produce"
    CONSUME = "consume"
    TENANT = "an administrator of the tenant"
    CLUSTER = "a superuser"


PRODUCE: Final = "topics.produce"
CONSUME: Final = "topics.consume"
LOOKUP: Final = "topics.lookup"
WATCH: Final = "topics.watch"
SEARCH: Final = "messages.search"
STATS: Final = "topics.stats"
GET_SCHEMA: Final = "schemas.get"
FIND_SCHEMA: Final = "schemas.find"
REGISTER_SCHEMA: Final = "schemas.register"
UPLOAD_SCHEMA: Final = "schemas.upload"
LIST_TRANSACTIONS: Final = "transactions.list"
ABORT_TRANSACTION: Final = "transactions.abort"
REPLICATE: Final = "topics.replicate"
SET_RATES: Final = "policies.set_rates"
RATE_POLICIES: Final = frozenset(
    one.name for one in fields(TopicPolicies) if "rate" in one.name.split("_")
)
"""The names of the rate limit policies.

They protect tenants from each other, so only superusers may change them.
"""
SET_ISOLATION: Final = "policies.set_isolation"
ISOLATION_POLICIES: Final = frozenset({"primary_brokers", "secondary_brokers"})
SET_LIMITS: Final = "policies.set_limits"
LIMIT_POLICIES: Final = frozenset(
    one.name for one in fields(TopicPolicies) if one.name.startswith(("max_", "backlog_quota_"))
) | {EXPIRY_SUSPENDED}
"""The names of the policies that set a maximum or a backlog quota, or suspend the quota.

With --protect-limits, only superusers may change them.
"""
PROTECTED_POLICIES: Final = RATE_POLICIES | ISOLATION_POLICIES | LIMIT_POLICIES
DELETES_POLICIES: Final = frozenset({"topics.delete", "namespaces.delete"})
METRICS: Final = "cluster.metrics"
SHARE_SETTINGS: Final = "clusters.share_settings"
SHARE_LAYOUT: Final = "topics.share_layout"
PEER_OPERATIONS: Final = frozenset(
    {
        REPLICATE,
        SHARE_SETTINGS,
        LOOKUP,
        "topics.get",
        "topics.create",
        "topics.grow",
        SHARE_LAYOUT,
        "topics.list",
        STATS,
        "users.list",
    }
)
"""The operations that a peer cluster needs to replicate a tenant and to fail over."""

RULES: Final[Mapping[str, Need]] = {
    "cluster.health": Need.NOTHING,
    "cluster.get": Need.ROLE,
    "cluster.diagnose": Need.ROLE,
    METRICS: Need.ROLE,
    "cluster.state": Need.CLUSTER,
    "clusters.change": Need.CLUSTER,
    SHARE_SETTINGS: Need.CLUSTER,
    "clusters.failover": Need.CLUSTER,
    "brokers.drain": Need.CLUSTER,
    "brokers.move_topic": Need.CLUSTER,
    "access.list": Need.CLUSTER,
    "access.refusals": Need.TENANT,
    "access.revoke": Need.CLUSTER,
    "tenants.list": Need.CLUSTER,
    "tenants.get": Need.TENANT,
    "tenants.create": Need.CLUSTER,
    "tenants.update": Need.CLUSTER,
    "tenants.delete": Need.CLUSTER,
    "namespaces.list": Need.TENANT,
    "namespaces.get": Need.TENANT,
    "namespaces.create": Need.TENANT,
    "namespaces.delete": Need.TENANT,
    "namespaces.update": Need.TENANT,
    "permissions.list": Need.TENANT,
    "permissions.set": Need.TENANT,
    "acls.list": Need.TENANT,
    "acls.set": Need.TENANT,
    "connections.list": Need.TENANT,
    "connections.close": Need.TENANT,
    "devices.list": Need.ROLE,  # it has only the topics that allow devices.get
    "devices.get": Need.TENANT,
    "devices.close": Need.TENANT,
    "retained.read": Need.ROLE,  # both then need what an MQTT client would need
    "retained.delete": Need.ROLE,
    "users.list": Need.TENANT,
    "users.set": Need.TENANT,
    "users.reencrypt": Need.CLUSTER,
    "users.export": Need.CLUSTER,
    "policies.get": Need.TENANT,
    "policies.set": Need.TENANT,
    SET_RATES: Need.CLUSTER,
    SET_ISOLATION: Need.CLUSTER,
    SET_LIMITS: Need.CLUSTER,
    LOOKUP: Need.USE,
    WATCH: Need.USE,
    PRODUCE: Need.PRODUCE,
    CONSUME: Need.CONSUME,
    REPLICATE: Need.CLUSTER,
    "topics.list": Need.USE,
    "topics.get": Need.USE,
    STATS: Need.USE,
    "topics.create": Need.TENANT,
    "topics.grow": Need.TENANT,
    "topics.resize": Need.TENANT,
    SHARE_LAYOUT: Need.CLUSTER,
    "topics.delete": Need.TENANT,
    "topics.redrive": Need.CONSUME,
    "topics.compact": Need.TENANT,
    "topics.offload": Need.TENANT,
    "topics.terminate": Need.TENANT,
    "topics.truncate": Need.TENANT,
    "topics.operate": Need.CLUSTER,
    "topics.unload": Need.TENANT,
    "subscriptions.list": Need.CONSUME,
    "subscriptions.stats": Need.CONSUME,
    "subscriptions.create": Need.CONSUME,
    "subscriptions.delete": Need.CONSUME,
    "subscriptions.seek": Need.CONSUME,
    "subscriptions.skip": Need.CONSUME,
    "subscriptions.replicate": Need.CONSUME,
    "subscriptions.clear_backlog": Need.CONSUME,
    "subscriptions.expire": Need.CONSUME,
    "subscriptions.peek": Need.CONSUME,
    "groups.list": Need.ROLE,  # it shows the groups that the role may describe
    "groups.get": Need.CONSUME,
    "groups.reset": Need.CONSUME,
    "groups.delete": Need.CONSUME,
    "messages.get": Need.CONSUME,
    SEARCH: Need.CONSUME,
    "messages.trace": Need.CONSUME,
    "messages.first_ids": Need.USE,
    "messages.last_ids": Need.USE,
    GET_SCHEMA: Need.USE,
    "schemas.check": Need.USE,
    FIND_SCHEMA: Need.ROLE,  # the registry then checks each subject
    REGISTER_SCHEMA: Need.PRODUCE,
    "schemas.configure": Need.TENANT,
    UPLOAD_SCHEMA: Need.TENANT,
    "schemas.delete": Need.TENANT,
    LIST_TRANSACTIONS: Need.ROLE,  # each row then needs STATS on one of its topics
    ABORT_TRANSACTION: Need.TENANT,
    "schedule.list": Need.CONSUME,
    "schedule.count": Need.USE,
    "schedule.cancel": Need.PRODUCE,
    "schedule.move": Need.PRODUCE,
    "exchanges.list": Need.USE,
    "exchanges.get": Need.USE,
    "exchanges.declare": Need.USE,
    "exchanges.bind": Need.CONSUME,
    "exchanges.delete": Need.CONSUME,  # the permission to publish is needed too
    "queues.list": Need.ROLE,  # the list then authorizes each namespace
    "queues.get": Need.USE,
    "queues.declare": Need.USE,
    "queues.purge": Need.CONSUME,
    "queues.delete": Need.CONSUME,
    "definitions.import": Need.ROLE,  # both then authorize each item
    "definitions.export": Need.ROLE,
    "ledgers.list": Need.CLUSTER,
    "ledgers.adopt": Need.CLUSTER,
    "ledgers.drop": Need.CLUSTER,
    "ledgers.take_over": Need.CLUSTER,
    "backups.list": Need.CLUSTER,
    "backups.start": Need.CLUSTER,
    "backups.cancel": Need.CLUSTER,
    "backups.restore": Need.CLUSTER,
}


@dataclass(frozen=True, slots=True)
class Resource:
    """The target of an operation: the cluster, a tenant, a namespace, or something in that."""

    tenant: str = ""
    namespace: str = ""
    topic: str = ""
    """The full topic name. For a partition, this is the name of its partitioned topic."""
    subscription: str = ""
    is_fixed_subscription: bool = False
    """Whether the protocol, not the client, names the subscription. Then it is no group in ACLs."""
    group: str | None = None
    transactional_id: str | None = None
    acl_operation: str = ""
    """The ACL operation that this request requires, if it is not the one of `ACL_RULES`."""
    is_mqtt_filter: bool = field(default=False, kw_only=True)
    """Whether `topic` stands for an MQTT topic filter. Only then does a grant on one apply."""
    is_kafka_cluster: bool = field(default=False, kw_only=True)
    """Whether the ACLs on the cluster apply, instead of those on the namespace's topics."""
    routing_name: str = field(default="", kw_only=True)
    """The exchange or queue that the request names, as pattern permissions match it."""
    pattern_kind: str = field(default="", kw_only=True)
    """The pattern that must match that name, if it is not the one of `pattern_rules`."""

    @classmethod
    def of(cls, name: TopicName, subscription: str = "", *, is_fixed: bool = False) -> Self:
        base = name.base
        return cls(base.tenant, base.namespace, base.full, subscription, is_fixed)

    def with_group(self, group: str) -> Self:
        """Return a consumer group of this namespace. For grants, it is a subscription."""
        return type(self)(self.tenant, self.namespace, subscription=group, group=group)

    def with_transactional_id(self, name: str) -> Self:
        """Return a transactional id of this namespace. For grants, it is the whole namespace."""
        return type(self)(self.tenant, self.namespace, transactional_id=name)

    def as_kafka_cluster(self) -> Self:
        """Return this namespace as the cluster that ACLs name. For grants, it is the namespace."""
        return type(self)(self.tenant, self.namespace, is_kafka_cluster=True)

    def requiring(self, acl_operation: str) -> Self:
        """Return this resource for a request that requires another ACL operation than usual."""
        return replace(self, acl_operation=acl_operation) if acl_operation else self

    def matched_by(self, pattern_kind: str) -> Self:
        """Return this resource for a request that requires another pattern than usual."""
        return replace(self, pattern_kind=pattern_kind) if pattern_kind else self

    @classmethod
    def named(
        cls, *, tenant: str = "", namespace: str = "", topic: str = "", subscription: str = ""
    ) -> Self:
        """Build a resource from the most specific of the given names.

        `namespace` has the form tenant/namespace. Raises InvalidTopicName.
        """
        if topic:
            return cls.of(TopicName.parse(topic), subscription)
        if namespace:
            tenant, _, namespace = namespace.partition("/")
        return cls(tenant, namespace, "", subscription)

    @classmethod
    def parse(cls, name: str) -> Self:
        """Parse a tenant, a tenant/namespace or a full topic name. Raises InvalidTopicName."""
        return cls.named(topic=name) if "://" in name else cls.named(namespace=name)

    def __str__(self) -> str:
        if self.topic:
            return self.topic
        if self.namespace:
            return f"namespace {self.tenant}/{self.namespace}"
        return f"tenant {self.tenant}" if self.tenant else "the cluster"


def namespace_resource(name: str) -> Resource:
    """Parse the tenant/namespace that a client has logged in to. Raises InvalidTopicName."""
    tenant, _, local = name.partition("/")
    check_name(tenant, "tenant")
    check_name(local, "namespace")
    return Resource(tenant, local)
