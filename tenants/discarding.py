"""Says whether a change of a topic's effective policies can discard messages."""

from math import inf

from tenants.policies import (
    UNLIMITED,
    BacklogQuotaPolicy,
    InactiveTopicMode,
    ReplicationTopology,
    TopicPolicies,
)


def discard_reasons(before: TopicPolicies, after: TopicPolicies) -> list[str]:
    """Return the ways in which `after` keeps less than `before`."""
    old = _kept(before)
    new = _kept(after)
    return [reason for reason in old | new if new.get(reason, 0) < old.get(reason, 0)]


def drops_backlog(policies: TopicPolicies) -> bool:
    """Return whether subscriptions lose messages that they have not consumed."""
    has_quota = max(policies.backlog_quota_bytes, policies.backlog_quota_age_ms) > UNLIMITED
    return bool(policies.message_ttl_ms) or (has_quota and _evicts(policies))


def _evicts(policies: TopicPolicies) -> bool:
    return policies.backlog_quota_policy is BacklogQuotaPolicy.EVICT_OLDEST


def _bound(value: float, *, applies: bool = True) -> float:
    return value if applies and value != UNLIMITED else inf


def _kept(policies: TopicPolicies) -> dict[str, float]:
    """Return measures of what is kept, each under what its decrease means. A missing one is 0."""
    age_ms = policies.retention_ms
    size_bytes = _bound(policies.retention_bytes) if age_ms else 0
    is_limited = min(age_ms, size_bytes) < inf
    evicts = _evicts(policies)
    kept: dict[str, float] = {
        "the retention time is shorter": age_ms,
        "the retention size is smaller": size_bytes,
        "retention applies while there is no subscription": not (
            is_limited and policies.expires_unsubscribed
        ),
        "Kafka's groups no longer keep unread messages": not (
            is_limited and (policies.set_retention_ms or evicts)
        ),
        "retention deletes compacted values": not (is_limited and policies.expires_compacted),
        "the time to live is shorter": policies.message_ttl_ms or inf,
        "expired messages no longer become dead letters": policies.dead_letter_expired,
        "clearing a backlog drops delayed messages": not policies.clear_backlog_drops_delayed,
        "subscriptions expire sooner": policies.subscription_expiry_ms or inf,
        "inactive topics are deleted sooner": _bound(
            policies.inactive_topic_ms, applies=policies.delete_inactive_topics
        ),
        "inactive topics are deleted with their subscriptions": not (
            policies.delete_inactive_topics
            and policies.inactive_topic_mode is InactiveTopicMode.SUBSCRIPTIONS_CAUGHT_UP
        ),
        "expiry resumes": policies.expiry_suspended,
        "the backlog quota evicts by size": _bound(policies.backlog_quota_bytes, applies=evicts),
        "the backlog quota evicts by age": _bound(policies.backlog_quota_age_ms, applies=evicts),
        "compaction starts at a smaller size": policies.compaction_threshold_bytes or inf,
        "compaction starts at a smaller share": policies.compaction_dirty_percent or inf,
        "compaction starts at a lower age": policies.compaction_max_lag_ms or inf,
        "compaction includes newer messages": policies.compaction_min_lag_ms,
        "compaction no longer keeps uncompacted messages": policies.compacts,
        "tombstones are deleted sooner": policies.tombstone_retention_ms,
        "Pulsar's repeated sequence ids are dropped": not (
            policies.deduplication and policies.deduplication_is_set
        ),
    }
    for cluster in policies.clusters:
        kept[f"replication with {cluster} ends"] = 1
    if len(policies.clusters) > 2:
        is_ring = policies.replication_topology is ReplicationTopology.RING
        routes = f"ring {policies.replication_clusters}" if is_ring else "mesh"
        kept[f"the routes of the {routes} change"] = 1
    if policies.rocketmq_group_start:
        kept[f"RocketMQ's new groups start at {policies.rocketmq_group_start}"] = -1
    return kept
