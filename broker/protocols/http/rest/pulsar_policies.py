"""Converts policy names and units between Pulsar's format and Magnetar's format.

In Pulsar's format, an inherited policy appears as None. The values are not validated here, but in
`tenants.administration`.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Any, Final, Literal

from broker.protocols.http.rest.models import (
    AutoSubscriptionCreation,
    AutoTopicCreation,
    Count,
    DelayedDelivery,
    DispatchRate,
    InactiveTopicPolicies,
    Int64,
    Limit,
    ListOf,
    Model,
    NamespacePolicies,
    OffloadPolicies,
    Persistence,
    PublishRate,
    Retention,
    SchemaStrategy,
    SubscribeRate,
)
from broker.protocols.http.rest.quotas import PolicyValues, check_eviction, quota_changes, quotas_of
from magnetar.cluster_names import cluster_names
from magnetar.errors import InvalidArgument
from tenants.policies import MIB, MINUTE_MS, PolicyValue, SchemaCompatibility

Changes = dict[str, object]


@dataclass(frozen=True, slots=True)
class PulsarPolicy:
    """One Pulsar policy and its conversion to and from Magnetar's policies.

    `path` is the last URL segment of the policy's route for namespaces. `topic_path` is the same
    for topics. Either field is None if its route does not exist. `settings` names the corresponding
    Magnetar policies.
    """

    path: str | None
    topic_path: str | None
    body: Any
    settings: tuple[str, ...]
    read: Callable[[PolicyValues], object]
    write: Callable[[Any], Changes]
    bad_value: HTTPStatus = HTTPStatus.PRECONDITION_FAILED
    unset: object = None
    """The value that the policy's GET route returns while the policy is not set."""
    method: Literal["POST", "PUT"] = "POST"
    null_removes: bool = False
    """Whether a request without a body removes the policy."""

    def of(self, found: PolicyValues) -> object:
        """Return the policy in Pulsar's format, or None if it is not set."""
        return self.read(found) if any(name in found for name in self.settings) else None


def _scaled(limit: int, unit: int) -> int:
    """Multiply a limit by `unit`, leaving 0 and -1 unchanged."""
    return limit * unit if limit > 0 else limit


def _units(amount: PolicyValue, unit: int) -> int:
    """Divide a limit by `unit`, rounding up so that a small limit does not become 0."""
    assert isinstance(amount, int)
    return -(-amount // unit) if amount > 0 else amount


def _retention(found: PolicyValues) -> Retention:
    """Convert the retention policies to Pulsar's format.

    If only a size limit is set, the retention time is reported as unlimited.
    """
    by_size = int(found.get("retention_bytes", -1)) > 0
    minutes = int(found.get("retention_minutes", -1 if by_size else 0))
    size = _units(found.get("retention_bytes", -1), MIB)
    if _is_void(minutes, size):
        minutes = size = 0
    return Retention.model_validate(
        {"retention_time_in_minutes": minutes, "retention_size_in_mb": size}
    )


def _is_void(minutes: int, size: int) -> bool:
    """Return whether one retention limit is 0 and the other is not, which would retain nothing.

    The default retention (0 minutes and a size of -1) is exempt, and gives False.
    """
    return (minutes == 0 and size > 0) or (size == 0 and minutes != 0)


def _retention_changes(wanted: Retention) -> Changes:
    minutes, size = wanted.retention_time_in_minutes, wanted.retention_size_in_mb
    if _is_void(minutes, size):
        raise InvalidArgument(
            f"invalid retention: limits of {minutes} minutes and {size} MB would keep nothing; give"
            " -1 for no limit, or set both limits to 0 to turn retention off"
        )
    return {"retention_minutes": minutes, "retention_bytes": _scaled(size, MIB)}


def _persistence(found: PolicyValues) -> Persistence:
    """Convert the quorum policies to Pulsar's format. An inherited value is shown as 0."""
    return Persistence.model_validate(
        {
            "bookkeeper_ensemble": found.get("ensemble_size", 0),
            "bookkeeper_write_quorum": found.get("write_quorum", 0),
            "bookkeeper_ack_quorum": found.get("ack_quorum", 0),
        }
    )


def _auto_creation(found: PolicyValues) -> AutoTopicCreation:
    partitions = found.get("auto_create_partitions", 0)
    return AutoTopicCreation.model_validate(
        {
            "allow_auto_topic_creation": found.get("auto_create_topics", True),
            "topic_type": "partitioned" if partitions else "non-partitioned",
            "default_num_partitions": partitions or None,
        }
    )


def _auto_creation_changes(wanted: AutoTopicCreation) -> Changes:
    partitioned = wanted.topic_type == "partitioned"
    if wanted.allow_auto_topic_creation and partitioned != bool(wanted.default_num_partitions):
        raise InvalidArgument(
            "topicType and defaultNumPartitions do not match; either set topicType to"
            " `partitioned` and defaultNumPartitions to at least 1, or omit both"
        )
    return {
        "auto_create_topics": wanted.allow_auto_topic_creation,
        "auto_create_partitions": (wanted.default_num_partitions or 0) if partitioned else 0,
    }


def _plain(
    path: str | None, topic_path: str, setting: str, body: Any, unit: int = 1
) -> PulsarPolicy:
    """Define a policy that consists of one number or boolean."""
    return PulsarPolicy(
        path=path,
        topic_path=topic_path,
        body=body,
        settings=(setting,),
        read=lambda found: found[setting] if body is bool else _units(found[setting], unit),
        write=lambda value: {setting: value if body is bool else _scaled(value, unit)},
    )


def _bound(path: str, topic_path: str | None, setting: str) -> PulsarPolicy:
    """Define a policy that sets a maximum. In Pulsar's format, 0 means no limit."""
    return PulsarPolicy(
        path=path,
        topic_path=topic_path,
        body=Count,
        settings=(setting,),
        read=lambda found: max(int(found[setting]), 0),
        write=lambda value: {setting: value},
    )


def _rate(path: str, body: type[Model], **settings: str) -> PulsarPolicy:
    """Define a rate policy. `settings` maps each field of the body to a Magnetar policy."""

    def write(wanted: Model) -> Changes:
        if not any("throttling" in field for field in wanted.model_fields_set):
            raise InvalidArgument(
                f"invalid {path}: the body sets none of the throttling rate fields;"
                " set at least one, using -1 for no limit"
            )
        return {name: getattr(wanted, field) for field, name in settings.items()}

    return PulsarPolicy(
        path=path,
        topic_path=path,
        body=body,
        settings=tuple(settings.values()),
        read=lambda found: body.model_validate(
            {field: found[name] for field, name in settings.items() if name in found}
        ),
        write=write,
    )


def _dispatch_rate(path: str, prefix: str) -> PulsarPolicy:
    return _rate(
        path,
        DispatchRate,
        dispatch_throttling_rate_in_msg=f"{prefix}_messages",
        dispatch_throttling_rate_in_byte=f"{prefix}_bytes",
        rate_period_in_second=f"{prefix}_period_s",
    )


def _offload_threshold(path: str, setting: str, unit: int = 1) -> PulsarPolicy:
    """Define a threshold, which -1 leaves to the cluster, and a lower value turns off."""
    return replace(
        _plain(path, "", setting, Int64, unit),
        topic_path=None,
        write=lambda value: {setting: None if value == -1 else _scaled(max(value, -1), unit)},
        unset=-1,
        method="PUT",
    )


_OFFLOAD_FIELDS: Final = {
    "managed_ledger_offload_threshold_in_bytes": ("offload_threshold_bytes", 1),
    "managed_ledger_offload_threshold_in_seconds": ("offload_threshold_ms", 1_000),
    "managed_ledger_offload_deletion_lag_in_millis": ("offload_deletion_lag_ms", 1),
}


def _offload_policies(found: PolicyValues) -> OffloadPolicies:
    return OffloadPolicies.model_validate(
        {
            x: _units(found[name], unit)
            for x, (name, unit) in _OFFLOAD_FIELDS.items()
            if name in found
        }
    )


def _offload_changes(wanted: OffloadPolicies) -> Changes:
    return {
        name: None if (value := getattr(wanted, field)) is None else _scaled(max(value, -1), unit)
        for field, (name, unit) in _OFFLOAD_FIELDS.items()
    }


def _inactive_topics(found: PolicyValues) -> InactiveTopicPolicies:
    mode = found.get("inactive_topic_mode", "no_subscriptions")
    duration_ms = found.get("inactive_topic_ms", MINUTE_MS)
    return InactiveTopicPolicies.model_validate(
        {
            "inactive_topic_delete_mode": f"delete_when_{mode}",
            "max_inactive_duration_seconds": _units(duration_ms, 1_000),
            "delete_while_inactive": found.get("delete_inactive_topics", False),
        }
    )


def _inactive_topic_changes(wanted: InactiveTopicPolicies) -> Changes:
    mode = wanted.inactive_topic_delete_mode
    duration_s = wanted.max_inactive_duration_seconds
    return {
        "delete_inactive_topics": wanted.delete_while_inactive,
        "inactive_topic_ms": None if duration_s is None else duration_s * 1_000,
        "inactive_topic_mode": None if mode is None else mode.removeprefix("delete_when_"),
    }


INACTIVE_TOPICS: Final = PulsarPolicy(
    path="inactiveTopicPolicies",
    topic_path="inactiveTopicPolicies",
    body=InactiveTopicPolicies,
    settings=("delete_inactive_topics", "inactive_topic_ms", "inactive_topic_mode"),
    read=_inactive_topics,
    write=_inactive_topic_changes,
)
SUBSCRIPTION_EXPIRY: Final = _plain(
    "subscriptionExpirationTime",
    "subscriptionExpirationTime",
    "subscription_expiry_ms",
    Count,
    MINUTE_MS,
)
OFFLOAD_POLICIES: Final = PulsarPolicy(
    path="offloadPolicies",
    topic_path="offloadPolicies",
    body=OffloadPolicies,
    settings=tuple(name for name, _ in _OFFLOAD_FIELDS.values()),
    read=_offload_policies,
    write=_offload_changes,
)
TTL: Final = _plain("messageTTL", "messageTTL", "message_ttl_ms", Count, 1_000)
BOUNDS: Final = (
    _bound("maxProducersPerTopic", "maxProducers", "max_producers_per_topic"),
    _bound("maxConsumersPerTopic", "maxConsumers", "max_consumers_per_topic"),
    _bound(
        "maxConsumersPerSubscription",
        "maxConsumersPerSubscription",
        "max_consumers_per_subscription",
    ),
    _bound("maxSubscriptionsPerTopic", "maxSubscriptionsPerTopic", "max_subscriptions_per_topic"),
    replace(_bound("maxTopicsPerNamespace", None, "max_topics_per_namespace"), unset=0),
    _plain(
        "maxUnackedMessagesPerConsumer",
        "maxUnackedMessagesOnConsumer",
        "max_unacked_messages_per_consumer",
        Limit,
    ),
    _plain(
        "maxUnackedMessagesPerSubscription",
        "maxUnackedMessagesOnSubscription",
        "max_unacked_messages_per_subscription",
        Limit,
    ),
)
RATES: Final = {
    "publish_rate": _rate(
        "publishRate",
        PublishRate,
        publish_throttling_rate_in_msg="publish_rate_messages",
        publish_throttling_rate_in_byte="publish_rate_bytes",
    ),
    "dispatch_rate": _dispatch_rate("dispatchRate", "dispatch_rate"),
    "subscription_dispatch_rate": _dispatch_rate(
        "subscriptionDispatchRate", "subscription_dispatch_rate"
    ),
    "subscribe_rate": _rate(
        "subscribeRate",
        SubscribeRate,
        subscribe_throttling_rate_per_consumer="subscribe_rate",
        rate_period_in_second="subscribe_rate_period_s",
    ),
}
RETENTION: Final = PulsarPolicy(
    path="retention",
    topic_path="retention",
    body=Retention,
    settings=("retention_minutes", "retention_bytes"),
    read=_retention,
    write=_retention_changes,
)
COMPACTION_THRESHOLD: Final = _bound(
    "compactionThreshold", "compactionThreshold", "compaction_threshold_bytes"
)
OF_NAMESPACE: Final = {
    "compaction_threshold": COMPACTION_THRESHOLD,
    "offload_threshold": _offload_threshold("offloadThreshold", "offload_threshold_bytes"),
    "offload_threshold_in_seconds": _offload_threshold(
        "offloadThresholdInSeconds", "offload_threshold_ms", 1_000
    ),
    "offload_deletion_lag_ms": replace(
        _plain("offloadDeletionLagMs", "", "offload_deletion_lag_ms", Int64),
        topic_path=None,
        write=lambda lag_ms: {"offload_deletion_lag_ms": max(lag_ms, -1)},
        method="PUT",
    ),
    "offload_policies": OFFLOAD_POLICIES,
    "retention_policies": RETENTION,
    "message_ttl_in_seconds": TTL,
    "subscription_expiration_time_minutes": SUBSCRIPTION_EXPIRY,
    "inactive_topic_policies": INACTIVE_TOPICS,
    "persistence": PulsarPolicy(
        path="persistence",
        topic_path="persistence",
        body=Persistence,
        settings=("ensemble_size", "write_quorum", "ack_quorum"),
        read=_persistence,
        write=lambda wanted: {
            "ensemble_size": wanted.bookkeeper_ensemble or None,
            "write_quorum": wanted.bookkeeper_write_quorum or None,
            "ack_quorum": wanted.bookkeeper_ack_quorum or None,
        },
        bad_value=HTTPStatus.BAD_REQUEST,
    ),
    "deduplication_enabled": _plain("deduplication", "deduplicationEnabled", "deduplication", bool),
    "auto_topic_creation": PulsarPolicy(
        path="autoTopicCreation",
        topic_path=None,
        body=AutoTopicCreation,
        settings=("auto_create_topics", "auto_create_partitions"),
        read=_auto_creation,
        write=_auto_creation_changes,
        bad_value=HTTPStatus.BAD_REQUEST,
    ),
    "auto_subscription_creation": PulsarPolicy(
        path="autoSubscriptionCreation",
        topic_path="autoSubscriptionCreation",
        body=AutoSubscriptionCreation,
        settings=("auto_create_subscriptions",),
        read=lambda found: AutoSubscriptionCreation(
            allow_auto_subscription_creation=bool(found["auto_create_subscriptions"])
        ),
        write=lambda wanted: {"auto_create_subscriptions": wanted.allow_auto_subscription_creation},
        null_removes=True,
    ),
    "delayed_delivery_policies": PulsarPolicy(
        path="delayedDelivery",
        topic_path="delayedDelivery",
        body=DelayedDelivery,
        settings=("delayed_delivery", "delayed_delivery_tick_ms", "max_delivery_delay_ms"),
        read=lambda found: DelayedDelivery(
            active=bool(found.get("delayed_delivery", True)),
            tick_time=int(found.get("delayed_delivery_tick_ms", 1_000)),
            max_delivery_delay_in_millis=max(int(found.get("max_delivery_delay_ms", 0)), 0),
        ),
        write=lambda wanted: {
            "delayed_delivery": wanted.active,
            "delayed_delivery_tick_ms": wanted.tick_time,
            "max_delivery_delay_ms": wanted.max_delivery_delay_in_millis,
        },
        null_removes=True,
    ),
    "encryption_required": replace(
        _plain("encryptionRequired", "", "encryption_required", bool), topic_path=None, unset=False
    ),
    "schema_compatibility_strategy": PulsarPolicy(
        path="schemaCompatibilityStrategy",
        topic_path="schemaCompatibilityStrategy",
        body=SchemaStrategy,
        settings=("schema_compatibility",),
        read=lambda found: str(found["schema_compatibility"]).upper(),
        write=lambda name: {"schema_compatibility": None if name == "UNDEFINED" else name},
        unset="UNDEFINED",
        method="PUT",
    ),
    "is_allow_auto_update_schema": replace(
        _plain("isAllowAutoUpdateSchema", "", "schema_auto_update", bool),
        topic_path=None,
        unset=True,
    ),
    "schema_validation_enforced": replace(
        _plain(
            "schemaValidationEnforced",
            "schemaValidationEnforced",
            "schema_validation_enforced",
            bool,
        ),
        unset=False,
    ),
    **{bound.settings[0]: bound for bound in BOUNDS},
    **RATES,
}
"""The namespace policies, keyed by their fields in `NamespacePolicies`."""
REPLICATION: Final = PulsarPolicy(
    path=None,
    topic_path="replication",
    body=ListOf[str],
    settings=("replication_clusters",),
    read=lambda found: [*cluster_names(found["replication_clusters"])],
    write=lambda names: {"replication_clusters": names},
    bad_value=HTTPStatus.FORBIDDEN,
)
"""The policy for a topic's replication clusters.

The routes for a namespace's replication clusters are in `broker.protocols.http.rest.tenants`.
"""
MAX_MESSAGE_SIZE: Final = replace(
    _plain(None, "maxMessageSize", "max_message_size_bytes", Count),
    write=lambda size: {"max_message_size_bytes": size or None},
)  # 0 is Pulsar's "not set"
_OLD_STRATEGIES: Final = {
    strategy.title().replace("_", "").replace("AlwaysIncompatible", "AutoUpdateDisabled"): strategy
    for strategy in SchemaCompatibility
}
_AUTO_UPDATE_STRATEGY: Final = PulsarPolicy(
    path="schemaAutoUpdateCompatibilityStrategy",
    topic_path=None,
    body=str,
    settings=("schema_compatibility",),
    read=lambda found: next(
        name for name, value in _OLD_STRATEGIES.items() if value == found["schema_compatibility"]
    ),
    write=lambda name: {"schema_compatibility": _OLD_STRATEGIES.get(name, name)},
    method="PUT",
)
"""The deprecated spelling of `schemaCompatibilityStrategy`."""
PULSAR_POLICIES: Final = (
    REPLICATION,
    *OF_NAMESPACE.values(),
    MAX_MESSAGE_SIZE,
    _AUTO_UPDATE_STRATEGY,
)


def namespace_policies(found: PolicyValues, cluster: str) -> NamespacePolicies:
    """Convert a namespace's policies to Pulsar's format, omitting Magnetar-only policies."""
    fields = {
        field: {cluster: value} if field in RATES else value
        for field, policy in OF_NAMESPACE.items()
        if (value := policy.of(found)) is not None
    }
    return NamespacePolicies.model_validate({**fields, "backlog_quota_map": quotas_of(found)})


def changes_of(
    wanted: NamespacePolicies, cluster: str, inherited: PolicyValues, *, has_store: bool
) -> Changes:
    """Convert the Pulsar policies of a new namespace to policy changes. Raises InvalidArgument."""
    changes: Changes = {}
    for field, policy in OF_NAMESPACE.items():
        value = getattr(wanted, field)
        if field in RATES:
            value = (value or {}).get(cluster)
        # Pulsar's clients send these defaults even if the user has set nothing.
        if field.startswith("offload_threshold") and value == 0 and not has_store:
            continue
        if field == "encryption_required" and not value:
            continue
        if value is not None and not ("schema" in field and value == policy.unset):
            changes |= {
                name: new
                for name, new in policy.write(value).items()
                if new is not None or not name.startswith("offload_")
            }
    quotas: dict[str, Any] = {}
    for kind, quota in (wanted.backlog_quota_map or {}).items():
        added = quota_changes(kind, quota, quotas)
        check_eviction(kind, added, [inherited], quotas)
        quotas |= added
    return changes | quotas
