"""Gives a topic the default retention of a protocol whose clients use it.

The default is a policy of the topic, so it holds for all partitions, and is backed up and
replicated like any other. It has no effect while a retention is set at some level.
"""

from contextlib import suppress
from dataclasses import replace

from magnetar.errors import MetadataError, NotFound
from magnetar.topic import TopicName
from metadata.store import MetadataStore
from metadata.tenants import PoliciesRecord, PolicyRepository
from tenants.administration import change_in_order
from tenants.resolver import PolicyResolver


class DefaultRetention:
    """Turns on the policies of `DEFAULT_RETENTION_MINUTES`. It checks no permissions."""

    def __init__(self, store: MetadataStore, resolver: PolicyResolver) -> None:
        self._store = store
        self._policies = PolicyRepository(store)
        self._resolver = resolver

    async def turn_on(self, policy: str, topic: TopicName) -> None:
        """Set a policy for an existing topic, unless some level has it. Raises MetadataError."""
        if not (topic.persistent and (await self._resolver.resolve(topic)).is_default(policy)):
            return
        name = topic.base.full

        async def attempt() -> None:
            record, version = PoliciesRecord(), None
            with suppress(NotFound):
                record, version = await self._policies.get_topic(name)
            if policy not in record.policies:
                changed = replace(record, policies={**record.policies, policy: True})
                await self._policies.put_topic(name, changed, version)

        await change_in_order(self._store, attempt, f"the policies of {name}")

    async def turn_on_after(self, policy: str, topic: TopicName) -> None:
        """Like `turn_on`, after a call that has taken effect and so must not fail.

        If the metadata is unavailable, the next call tries again.
        """
        with suppress(MetadataError):
            await self.turn_on(policy, topic)
