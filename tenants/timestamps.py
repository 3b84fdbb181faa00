"""How far a timestamp that a producer has chosen can extend the retention of its message."""

from typing import Final

from tenants.kafka_cleanup import stored_configs, stored_number
from tenants.policies import TopicPolicies

DEFAULT_MAX_AHEAD_MS: Final = 3_600_000
"""Kafka's default. Without a limit, one wrong timestamp would stop a topic's retention."""


def max_ahead_ms(policies: TopicPolicies) -> int:
    """Return how far ahead of its append time a message's timestamp counts for retention."""
    configs = stored_configs(policies.kafka_configs)
    return stored_number(configs, "message.timestamp.after.max.ms", DEFAULT_MAX_AHEAD_MS)
