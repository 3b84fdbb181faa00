"""A deleted tenant leaves no folders, and their deletion lets no late write through."""

import asyncio
from dataclasses import replace

import pytest

from magnetar.errors import BadVersion
from metadata import paths
from metadata.embedded.store import EmbeddedStore
from metadata.empty_folders import EmptyFolders
from metadata.partitioned_topics import PartitionedTopicRecord, PartitionedTopicRepository
from metadata.store import child_names
from metadata.topic_generations import TopicGenerations
from metadata.topics import TopicRecord, TopicRepository
from tests.metadata.paused_store import PausedStore

NAME = "persistent://shop/orders/created"


@pytest.fixture
async def store():
    embedded = EmbeddedStore.open(None)
    yield embedded.open_session()
    await embedded.close()


async def delete_folders(store):
    await EmptyFolders(store).delete(["shop/orders", "shop"])


async def create_and_delete(store):
    """Return the version that the topic had."""
    topics = TopicRepository(store)
    await topics.create(TopicRecord(NAME))
    _, version = await topics.get(NAME)
    await topics.delete(NAME, version)
    return version


async def test_no_folder_of_deleted_topics_stays(store):
    topics = PartitionedTopicRepository(store)
    for name in (NAME, f"{NAME}-too"):
        await topics.create(PartitionedTopicRecord(name, 2))
        await topics.mark_deleting(name)
        await topics.delete(name)
    await TopicGenerations(store).advance("shop", "orders")

    await delete_folders(store)

    assert [root for root in paths.NAMESPACE_ROOTS if await child_names(store, root)] == []


async def test_a_former_owner_cannot_write_to_a_topic_in_a_recreated_bucket(open_session):
    store = await open_session()
    topics = TopicRepository(store)
    version = await create_and_delete(store)
    await delete_folders(await open_session())
    await topics.create(TopicRecord(NAME, created_ms=1))

    with pytest.raises(BadVersion):
        await topics.update(TopicRecord(NAME), version)
    with pytest.raises(BadVersion):
        await topics.delete(NAME, version)


async def test_the_topic_of_a_recreated_namespace_stays_writable(open_session):
    topics = TopicRepository(await open_session())
    await topics.create(TopicRecord(NAME))
    record, version = await topics.get(NAME)

    await delete_folders(await open_session())
    await topics.update(replace(record, next_ordinal=5), version)

    assert (await topics.peek(NAME)).next_ordinal == 5


@pytest.mark.parametrize("is_overtaken", [False, True])
async def test_a_slow_deletion_keeps_a_bucket_that_was_used_meanwhile(store, is_overtaken):
    await create_and_delete(store)
    slow = PausedStore(store)
    pause = slow.pause("delete", paths.topic_bucket(NAME))
    deletion = asyncio.create_task(delete_folders(slow))
    await pause.reached.wait()

    if is_overtaken:
        await delete_folders(store)
    await create_and_delete(store)
    pause.release()

    with pytest.raises(BadVersion):
        await deletion
