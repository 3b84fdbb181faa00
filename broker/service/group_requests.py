"""Applies the policies of RocketMQ's consumer groups to the request of a member.

Each partition's owner does this, so that its members switch at the same moment.
"""

from dataclasses import replace
from typing import Final

from broker.api.requests import HoldFailedKeys, InitialPosition, OpenConsumer
from magnetar.dead_letter import DEAD_SUFFIX
from magnetar.topic import TopicName
from tenants.group_policies import START, Order, order_of, start_of
from tenants.policies import TopicPolicies

DEAD_LETTER_PREFIX: Final = "%DLQ%"


def with_group_start(request: OpenConsumer, policies: TopicPolicies) -> OpenConsumer:
    """Return the request with the group's start. An inherited one skips no dead letters."""
    if not policies.rocketmq_group_start:
        return request
    # A partition knows that it is part of a dead-letter topic only once it has a dead letter.
    local = TopicName.parse(request.topic).base.local
    is_dead = local.endswith(DEAD_SUFFIX) or local.startswith(DEAD_LETTER_PREFIX)
    if is_dead and START not in policies.set_for_topic:
        return request
    start = start_of(policies.rocketmq_group_start, request.subscription)
    initial = InitialPosition.LATEST if start.is_latest else InitialPosition.EARLIEST
    return replace(request, initial_position=initial, start_time_ms=start.time_ms)


def with_group_order(request: OpenConsumer, policies: TopicPolicies) -> OpenConsumer:
    """Return the request without FIFO delivery if the group has no order."""
    if order_of(policies.rocketmq_group_order, request.subscription) is Order.NONE:
        return replace(request, hold_failed_keys=HoldFailedKeys.PASS)
    return request
