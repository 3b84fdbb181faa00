"""The limits that are higher for a queue than for other topics, unless their policies are set."""

from typing import Any, Final

from tenants.policies import MESSAGE_SIZE, TopicPolicies

MAX_BODY_BYTES: Final = 16 << 20
MAX_BATCH_BYTES: Final = MAX_BODY_BYTES + (1 << 20)
"""This leaves room for a message's properties, and for the headers of a dead letter."""
MAX_UNACKNOWLEDGED: Final = 500_000
"""Celery's workers hold each task that has a countdown without acknowledging it."""

_UNACKNOWLEDGED: Final = (
    "max_unacked_messages_per_consumer",
    "max_unacked_messages_per_subscription",
)


def max_body_bytes(policies: TopicPolicies) -> int:
    """Return the size of the largest body that may be published to an exchange."""
    return MAX_BODY_BYTES if policies.is_default(MESSAGE_SIZE) else policies.max_message_size_bytes


def max_batch_bytes(policies: TopicPolicies) -> int:
    """Return the size of the largest batch that a queue accepts from a link."""
    return MAX_BATCH_BYTES if policies.is_default(MESSAGE_SIZE) else policies.max_message_size_bytes


def unacknowledged_limits(policies: TopicPolicies) -> dict[str, Any]:
    """Return the limits on unacknowledged messages that replace the defaults, by policy."""
    return {name: MAX_UNACKNOWLEDGED for name in _UNACKNOWLEDGED if policies.is_default(name)}
