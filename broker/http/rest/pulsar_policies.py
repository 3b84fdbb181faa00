"""Pulsar's names and units for our policies, and back.

Reading answers None while nothing of it is set at the level. Writing answers changes for
`tenants.administration`, which checks them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Any, Final

from broker.http.rest.models import (
    AutoTopicCreation,
    BacklogQuota,
    Count,
    DispatchRate,
    Limit,
    Model,
    NamespacePolicies,
    Persistence,
    PublishRate,
    QuotaPolicy,
    QuotaType,
    Retention,
    SubscribeRate,
)
from magnetar.cluster_names import cluster_names
from magnetar.errors import InvalidArgument
from tenants.policies import MIB, BacklogQuotaPolicy, PolicyValue

Found = Mapping[str, PolicyValue]
Changes = dict[str, object]

QUOTA_POLICIES: Final[dict[QuotaPolicy, str]] = {
    "producer_request_hold": BacklogQuotaPolicy.PRODUCER_HOLD,
    "producer_exception": BacklogQuotaPolicy.PRODUCER_REJECT,
    "consumer_backlog_eviction": BacklogQuotaPolicy.EVICT_OLDEST,
}


@dataclass(frozen=True, slots=True)
class PulsarPolicy:
    """`path` and `topic_path` end its paths below a namespace and a topic, where it has one;
    `settings` are ours that it stands for."""

    path: str | None
    topic_path: str | None
    body: Any
    settings: tuple[str, ...]
    read: Callable[[Found], object]
    write: Callable[[Any], Changes]
    bad_value: HTTPStatus = HTTPStatus.PRECONDITION_FAILED
    unset: object = None
    """What its own route answers while it is not set."""

    def of(self, found: Found) -> object:
        """None: not set."""
        return self.read(found) if any(name in found for name in self.settings) else None


def _scaled(limit: int, unit: int) -> int:
    """-1 stays: it is no amount."""
    return limit * unit if limit > 0 else limit


def _units(amount: PolicyValue, unit: int) -> int:
    """Rounded up, so that something does not become nothing."""
    assert isinstance(amount, int)
    return -(-amount // unit) if amount > 0 else amount


def _retention(found: Found) -> Retention:
    """A size alone keeps messages whatever their age."""
    by_size = int(found.get("retention_bytes", -1)) > 0
    return Retention.model_validate({
        "retention_time_in_minutes": found.get("retention_minutes", -1 if by_size else 0),
        "retention_size_in_mb": _units(found.get("retention_bytes", -1), MIB),
    })


def _persistence(found: Found) -> Persistence:
    """What of the three is not set is shown as 0: inherited."""
    return Persistence.model_validate({
        "bookkeeper_ensemble": found.get("ensemble_size", 0),
        "bookkeeper_write_quorum": found.get("write_quorum", 0),
        "bookkeeper_ack_quorum": found.get("ack_quorum", 0),
    })


def _auto_creation(found: Found) -> AutoTopicCreation:
    partitions = found.get("auto_create_partitions", 0)
    return AutoTopicCreation.model_validate({
        "allow_auto_topic_creation": found.get("auto_create_topics", True),
        "topic_type": "partitioned" if partitions else "non-partitioned",
        "default_num_partitions": partitions or None,
    })


def _auto_creation_changes(wanted: AutoTopicCreation) -> Changes:
    partitioned = wanted.topic_type == "partitioned"
    if wanted.allow_auto_topic_creation and partitioned != bool(wanted.default_num_partitions):
        raise InvalidArgument(
            "give topicType partitioned together with a defaultNumPartitions of 1 or more, or"
            " neither")
    return {
        "auto_create_topics": wanted.allow_auto_topic_creation,
        "auto_create_partitions": (wanted.default_num_partitions or 0) if partitioned else 0,
    }


def _plain(
    path: str | None, topic_path: str, setting: str, body: Any, unit: int = 1
) -> PulsarPolicy:
    """One number or switch."""
    return PulsarPolicy(
        path, topic_path, body, (setting,),
        lambda found: found[setting] if body is bool else _units(found[setting], unit),
        lambda value: {setting: value if body is bool else _scaled(value, unit)},
    )


def _bound(path: str, topic_path: str | None, setting: str) -> PulsarPolicy:
    """A maximum, for which Pulsar writes no limit only as 0."""
    return PulsarPolicy(
        path, topic_path, Count, (setting,), lambda found: max(int(found[setting]), 0),
        lambda value: {setting: value})


def _rate(path: str, body: type[Model], **settings: str) -> PulsarPolicy:
    """`settings` has our name for each field of the body."""
    return PulsarPolicy(
        path, path, body, tuple(settings.values()),
        lambda found: body.model_validate(
            {field: found[name] for field, name in settings.items() if name in found}),
        lambda wanted: {name: getattr(wanted, field) for field, name in settings.items()},
    )


def _dispatch_rate(path: str, prefix: str) -> PulsarPolicy:
    return _rate(
        path, DispatchRate, dispatch_throttling_rate_in_msg=f"{prefix}_messages",
        dispatch_throttling_rate_in_byte=f"{prefix}_bytes",
        rate_period_in_second=f"{prefix}_period_s")


TTL: Final = _plain("messageTTL", "messageTTL", "message_ttl_ms", Count, 1_000)
BOUNDS: Final = (
    _bound("maxProducersPerTopic", "maxProducers", "max_producers_per_topic"),
    _bound("maxConsumersPerTopic", "maxConsumers", "max_consumers_per_topic"),
    _bound(
        "maxConsumersPerSubscription", "maxConsumersPerSubscription",
        "max_consumers_per_subscription"),
    _bound("maxSubscriptionsPerTopic", "maxSubscriptionsPerTopic", "max_subscriptions_per_topic"),
    replace(_bound("maxTopicsPerNamespace", None, "max_topics_per_namespace"), unset=0),
    _plain(
        "maxUnackedMessagesPerConsumer", "maxUnackedMessagesOnConsumer",
        "max_unacked_messages_per_consumer", Limit),
    _plain(
        "maxUnackedMessagesPerSubscription", "maxUnackedMessagesOnSubscription",
        "max_unacked_messages_per_subscription", Limit),
)
RATES: Final = {
    "publish_rate": _rate(
        "publishRate", PublishRate, publish_throttling_rate_in_msg="publish_rate_messages",
        publish_throttling_rate_in_byte="publish_rate_bytes"),
    "dispatch_rate": _dispatch_rate("dispatchRate", "dispatch_rate"),
    "subscription_dispatch_rate": _dispatch_rate(
        "subscriptionDispatchRate", "subscription_dispatch_rate"),
    "subscribe_rate": _rate(
        "subscribeRate", SubscribeRate, subscribe_throttling_rate_per_consumer="subscribe_rate",
        rate_period_in_second="subscribe_rate_period_s"),
}
OF_NAMESPACE: Final = {
    "retention_policies": PulsarPolicy(
        "retention", "retention", Retention, ("retention_minutes", "retention_bytes"), _retention,
        lambda wanted: {
            "retention_minutes": wanted.retention_time_in_minutes,
            "retention_bytes": _scaled(wanted.retention_size_in_mb, MIB),
        }),
    "message_ttl_in_seconds": TTL,
    "persistence": PulsarPolicy(
        "persistence", "persistence", Persistence,
        ("ensemble_size", "write_quorum", "ack_quorum"), _persistence,
        lambda wanted: {
            "ensemble_size": wanted.bookkeeper_ensemble or None,
            "write_quorum": wanted.bookkeeper_write_quorum or None,
            "ack_quorum": wanted.bookkeeper_ack_quorum or None,
        }, HTTPStatus.BAD_REQUEST),
    "deduplication_enabled": _plain("deduplication", "deduplicationEnabled", "deduplication", bool),
    "auto_topic_creation": PulsarPolicy(
        "autoTopicCreation", None, AutoTopicCreation,
        ("auto_create_topics", "auto_create_partitions"), _auto_creation, _auto_creation_changes,
        HTTPStatus.BAD_REQUEST),
    **{bound.settings[0]: bound for bound in BOUNDS},
    **RATES,
}
"""By their fields in `NamespacePolicies`."""
REPLICATION: Final = PulsarPolicy(
    None, "replication", list[str], ("replication_clusters",),
    lambda found: [*cluster_names(found["replication_clusters"])],
    lambda names: {"replication_clusters": names}, HTTPStatus.FORBIDDEN)
"""A namespace has routes of its own for it, which know this cluster's name."""
PULSAR_POLICIES: Final = (
    REPLICATION,
    *OF_NAMESPACE.values(), _plain(None, "maxMessageSize", "max_message_size_bytes", Count))

QUOTA_LIMITS: Final[dict[QuotaType, str]] = {
    "destination_storage": "backlog_quota_bytes", "message_age": "backlog_quota_age_ms",
}


def quotas_of(found: Found) -> dict[QuotaType, BacklogQuota]:
    """Those set, by type; one policy holds for both."""
    ours = found.get("backlog_quota_policy", BacklogQuotaPolicy.PRODUCER_HOLD)
    policy = next(name for name, value in QUOTA_POLICIES.items() if value == ours)
    quotas: dict[QuotaType, BacklogQuota] = {}
    if "backlog_quota_bytes" in found:
        size = _units(found["backlog_quota_bytes"], 1)
        quotas["destination_storage"] = BacklogQuota(
            limit_size=size, limit=size, limit_time=-1, policy=policy)
    if "backlog_quota_age_ms" in found:
        quotas["message_age"] = BacklogQuota(
            limit_size=-1, limit=-1, limit_time=_units(found["backlog_quota_age_ms"], 1_000),
            policy=policy)
    return quotas


def quota_changes(kind: QuotaType, wanted: BacklogQuota) -> Changes:
    """A quota of size has bytes, one of age has seconds; the other number means nothing."""
    if kind == "message_age":
        limit = _scaled(-1 if wanted.limit_time is None else wanted.limit_time, 1_000)
    else:
        sizes = [size for size in (wanted.limit_size, wanted.limit) if size is not None]
        limit = sizes[0] if sizes else -1
    return {QUOTA_LIMITS[kind]: limit, "backlog_quota_policy": QUOTA_POLICIES[wanted.policy]}


def quota_taken_back(kind: QuotaType, found: Found) -> Changes:
    """The policy goes with the last of the two."""
    others = [name for name in QUOTA_LIMITS.values() if name != QUOTA_LIMITS[kind]]
    changes: Changes = {QUOTA_LIMITS[kind]: None}
    return changes if others[0] in found else {**changes, "backlog_quota_policy": None}


def namespace_policies(found: Found, cluster: str) -> NamespacePolicies:
    """What of ours Pulsar has a name for."""
    fields = {
        field: {cluster: value} if field in RATES else value
        for field, policy in OF_NAMESPACE.items() if (value := policy.of(found)) is not None
    }
    return NamespacePolicies.model_validate({**fields, "backlog_quota_map": quotas_of(found)})


def changes_of(wanted: NamespacePolicies, cluster: str) -> Changes:
    """For a namespace that is made with policies."""
    changes: Changes = {}
    for field, policy in OF_NAMESPACE.items():
        value = getattr(wanted, field)
        if field in RATES:
            value = (value or {}).get(cluster)
        if value is not None:
            changes |= policy.write(value)
    for kind, quota in (wanted.backlog_quota_map or {}).items():
        changes |= quota_changes(kind, quota)
    return changes
