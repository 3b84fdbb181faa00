"""Checks and deletes the subscriptions of a share group, for the Kafka port and the admin API."""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace

from broker.access.context import acting_as
from broker.access.rules import Resource
from broker.api.requests import SYSTEM
from broker.features.groups.api import GroupError, Problem
from broker.features.groups.share_requests import ShareRequests
from broker.service.administration.subscriptions.local import has_consumers
from broker.service.administration.subscriptions.routed import Subscriptions
from magnetar.errors import SubscriptionNotFound, TopicNotFound
from magnetar.topic import TopicName


class ShareAdministration:
    """The steps of requests that are authorized. Topics are named within the `namespace`."""

    def __init__(self, shares: ShareRequests, subscriptions: Subscriptions) -> None:
        self._shares = shares
        self._subscriptions = subscriptions

    async def check_unused(self, namespace: Resource, group: str, topics: Collection[str]) -> None:
        """Raise ResourceInUse if a subscription of the group has consumers, of any protocol."""
        for topic in _full_names(namespace, topics):
            with acting_as(SYSTEM), suppress(SubscriptionNotFound, TopicNotFound):
                if consumers := (await self._subscriptions.stats(topic, group)).consumers:
                    raise has_consumers(topic, group, len(consumers))

    async def unsubscribe(self, namespace: Resource, group: str, topics: Collection[str]) -> None:
        """Delete a group's subscriptions of topics. Raises ResourceInUse if one has consumers."""
        await self.check_unused(namespace, group, topics)
        for topic in _full_names(namespace, topics):
            with acting_as(SYSTEM), suppress(SubscriptionNotFound, TopicNotFound):
                await self._subscriptions.delete(topic, group)
        await self._shares.change_topics(namespace, group, {}, topics)

    async def delete(self, namespace: Resource, group: str) -> None:
        """Delete a group without members, but not its configs. Raises GroupError if one joins."""
        record = await self._shares.record(namespace, group)
        await self.unsubscribe(namespace, group, record.topics)
        record = await self._shares.change(
            namespace, group, lambda one: replace(one, exists=bool(one.topics))
        )
        if record.exists:
            raise GroupError(Problem.NOT_EMPTY)


def _full_names(namespace: Resource, topics: Collection[str]) -> list[str]:
    return [TopicName(True, namespace.tenant, namespace.namespace, one).full for one in topics]
