"""Checks the policy `global_order`, which requires a topic to have a single log."""

from magnetar.errors import InvalidArgument
from magnetar.topic import TopicName
from tenants.policies import TopicPolicies


def check_partitions_keep_order(topic: TopicName, policies: TopicPolicies, partitions: int) -> None:
    """Raise InvalidArgument if a topic with `global_order` would have several partitions."""
    if policies.global_order and partitions > 1:
        raise InvalidArgument(
            f"{topic.full} cannot have {partitions} partitions, because the policy global_order"
            " requires a single log; remove the policy if order within a partition is enough"
        )
