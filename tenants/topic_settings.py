"""Deletes what is stored under a topic's name outside its own record: policies and grants."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from magnetar.errors import NotFound
from magnetar.topic import TopicName
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRepository, PolicyRepository
from tenants.administration import change_in_order, retry_on_conflict
from tenants.shared_settings import without_grants_of


async def delete_topic_settings(
    store: MetadataStore, topic: TopicName, still_deleting: Callable[[], Awaitable[bool]]
) -> None:
    """Call this before the topic's record is deleted, so that it is repeated after a crash.

    `still_deleting` is asked between each read and its write. That keeps a broker that is late from
    deleting the settings of the next topic of this name. Raises BadVersion.
    """
    policies, namespaces = PolicyRepository(store), NamespaceRepository(store)

    async def delete_policies() -> None:
        _, version = await policies.get_topic(topic.full)
        if await still_deleting():
            await policies.delete_topic(topic.full, version)

    async def delete_grants() -> None:
        record, version = await namespaces.get(topic.tenant, topic.namespace)
        changed = without_grants_of(record, topic.full)
        if changed.grants != record.grants and await still_deleting():
            await namespaces.update(changed, version)

    with suppress(NotFound):
        await retry_on_conflict(delete_policies, f"the policies of {topic.full}")
    with suppress(NotFound):
        record, _ = await namespaces.get(topic.tenant, topic.namespace)
        if any(one.topic == topic.full for one in record.grants):  # else it need not wait
            await change_in_order(
                store, delete_grants, f"namespace {topic.tenant}/{topic.namespace}"
            )
