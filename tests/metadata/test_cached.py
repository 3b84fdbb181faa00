"""The cache of the metadata, on each kind of store."""

import asyncio

import pytest

from magnetar.errors import NotFound, NotSupported
from metadata.cached import CachedStore
from metadata.embedded.store import EmbeddedStore
from metadata.store import child_names
from tests.metadata.reads import recorded_reads


async def test_a_node_is_read_once_and_an_absent_one_never(open_session):
    store = await open_session()
    await store.create("/a/b", b"1")
    cache = CachedStore(store)
    reads = recorded_reads(store)

    for _ in range(3):
        await asyncio.gather(cache.get("/a/b"), cache.get("/a/b"), child_names(cache, "/a/c/d"))

    assert reads == ["/a", "/a/b"]


async def test_catching_up_shows_each_earlier_change(open_session):
    cache = CachedStore(await open_session())
    writer = await open_session()
    for name in "bcdefg":
        assert await child_names(cache, f"/a/{name}") == []
        await writer.create(f"/a/{name}/x", b"1")
        await cache.catch_up()
        assert await cache.decoded(f"/a/{name}/x", int) == 1
        await writer.put(f"/a/{name}/x", b"2", 0)
        await cache.catch_up()
        assert await cache.decoded(f"/a/{name}/x", int) == 2


async def test_a_deleted_node_is_not_kept(open_session):
    store = await open_session()
    await store.create("/a/b", b"1")
    cache = CachedStore(store)
    await cache.get("/a/b")

    await store.delete("/a/b")
    await store.delete("/a")
    await cache.catch_up()

    assert len(cache) == 0
    with pytest.raises(NotFound):
        await cache.get("/a/b")


async def test_a_value_that_changes_during_its_read_is_not_kept(open_session):
    store = await open_session()
    await store.create("/a", b"1")
    cache = CachedStore(store)
    get = store.get

    async def overtaken(path):
        record = await get(path)
        if record.value == b"1":
            await store.put(path, b"2", 0)
            await cache.catch_up()
        return record

    store.get = overtaken

    assert [await cache.decoded("/a", int) for _ in range(2)] == [1, 2]


async def test_a_full_cache_reads_the_store_and_reports_a_possible_change(open_session):
    store = await open_session()
    await store.create("/a/b/c", b"1")
    cache = CachedStore(store, max_nodes=2)

    assert await cache.decoded("/a/b/c", int) == 1

    assert len(cache) == 2
    assert cache.changes("/a") > 0
    with pytest.raises(NotSupported):
        await cache.put("/a/b/c", b"2", 0)


async def test_values_outlast_an_outage_but_not_the_reconnect():
    store = EmbeddedStore.open(None).open_session()
    await store.create("/a", b"1")
    cache = CachedStore(store)
    await cache.get("/a")

    store.suspend()
    assert await cache.decoded("/a", int) == 1
    store.resume()

    assert len(cache) == 0
