"""Decides whether a queue over an existing topic can affect the messages of other clients."""

from broker.features.queues.routing.policies import Policies
from broker.features.queues.routing.values import SUBSCRIPTION, Queue
from broker.topic.retention.holds import FIRST_SUBSCRIPTION
from magnetar.admin.topic_values import TopicStats


def changes_what_is_kept(wanted: Queue, policies: Policies, topic: TopicStats) -> bool:
    """Return whether the queue could delete messages, or keep those that would be deleted."""
    # An administrator has chosen the policies for new queues, but not for a topic's messages.
    queue = wanted.with_default_type(policies.defaults)
    rules = queue.under(policies).rules if topic.messages else queue.declared
    limits = (rules.message_ttl, rules.expires, queue.declared.delivery_limit)
    if queue.auto_delete or rules.limits_length or any(limit is not None for limit in limits):
        return True
    if any(hold.kind == FIRST_SUBSCRIPTION.code for hold in topic.holds):
        return False
    names = {subscription.name for subscription in topic.subscriptions}
    return SUBSCRIPTION not in names and bool(names or topic.messages)
