"""Deletes a topic's policies, grants and schemas, which are stored outside the topic's record."""

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress

from magnetar.errors import NotFound
from magnetar.topic import TopicName
from metadata.schemas import SchemaRepository
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRepository, PolicyRepository
from tenants.administration import change_in_order, retry_on_conflict
from tenants.shared_settings import without_grants_of


async def delete_topic_settings(
    store: MetadataStore,
    topic: TopicName,
    still_deleting: Callable[[], Awaitable[bool]],
    *,
    kept_policies: Collection[str] = (),
    keeps_grants: bool = False,
) -> None:
    """Delete the policies, grants and schemas of a topic that is being deleted.

    Call this function before deleting the topic's record. If the broker crashes between the two
    steps, the topic's record remains, so the whole deletion is repeated later. `still_deleting` is
    called before each write, so that a slow broker does not delete the settings of a new topic with
    the same name. If the topic has one of `kept_policies`, all its policies stay. Raises
    BadVersion.
    """
    policies, namespaces = PolicyRepository(store), NamespaceRepository(store)

    async def delete_policies() -> None:
        record, version = await policies.get_topic(topic.full)
        if not any(name in kept_policies for name in record.policies) and await still_deleting():
            await policies.delete_topic(topic.full, version)

    async def delete_grants() -> None:
        record, version = await namespaces.get(topic.tenant, topic.namespace)
        changed = without_grants_of(record, topic.full)
        if changed.grants != record.grants and await still_deleting():
            await namespaces.update(changed, version)

    await SchemaRepository(store).delete(topic, still_deleting)
    with suppress(NotFound):
        await retry_on_conflict(delete_policies, f"the policies of {topic.full}")
    if keeps_grants:
        return
    with suppress(NotFound):
        record, _ = await namespaces.get(topic.tenant, topic.namespace)
        if without_grants_of(record, topic.full).grants != record.grants:  # or skip the lock
            await change_in_order(
                store, delete_grants, f"namespace {topic.tenant}/{topic.namespace}"
            )
