"""What Kafka's replication factor and `min.insync.replicas` mean for a topic's quorums."""

from functools import lru_cache

from tenants.kafka_cleanup import stored_configs, stored_number
from tenants.policies import MAX_COPIES, TopicPolicies


def replication_factor(policies: TopicPolicies) -> int:
    """Return the factor to report. Without a stored one, it satisfies `min.insync.replicas`."""
    return policies.kafka_replication_factor or max(
        policies.write_quorum, _min_in_sync(policies.kafka_configs)
    )


def effective_ack_quorum(policies: TopicPolicies) -> int:
    """Return `ack_quorum`, raised to `min.insync.replicas` as far as there are that many copies."""
    asked = min(
        _min_in_sync(policies.kafka_configs), replication_factor(policies), policies.write_quorum
    )
    return max(policies.ack_quorum, asked)


@lru_cache(1_024)
def _min_in_sync(configs: str) -> int:
    return min(stored_number(stored_configs(configs), "min.insync.replicas", 1), MAX_COPIES)
