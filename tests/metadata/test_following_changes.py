"""Registrations, reports and polled folders are read when they change."""

import asyncio

import pytest

from metadata.directory import Directory
from metadata.embedded.store import EmbeddedStore
from metadata.polled_nodes import PolledFolders
from metadata.registration import Registrations
from metadata.tenant_usage import BrokerUsage, UsageReports
from tests.metadata.faulty_store import Fault, FaultyStore
from tests.metadata.recorded_reads import record_reads
from tests.metadata.waiting import Signal


@pytest.fixture
async def store():
    embedded = EmbeddedStore.open(None)
    yield FaultyStore(embedded)
    await embedded.close()


@pytest.fixture
async def directory(store):
    for name in "ac":
        await store.create(f"/members/{name}", name.encode())
    started = Directory(Registrations(store), "/members", bytes.decode)
    await started.start()
    yield started
    await started.stop()


async def test_a_join_reads_only_the_new_registration(store, directory):
    directory.on_change(changed := Signal())
    reads = record_reads(store)

    await store.create("/members/b", b"b")
    await changed.fired()

    assert directory.all() == ("a", "b", "c")
    assert reads == ["/members", "/members/b"]


async def test_a_new_registration_is_read_again_after_a_failure(store, directory, monkeypatch):
    monkeypatch.setattr("metadata.directory.RETRY_DELAY_S", 0)
    directory.on_change(changed := Signal())
    store.read_faults = [Fault.NONE, Fault.REQUEST_LOST]

    await store.create("/members/b", b"b")
    await changed.fired()

    assert directory.all() == ("a", "b", "c")


async def test_only_the_changed_reports_of_usage_are_read(store):
    reports = UsageReports(store)
    others = UsageReports(store.session)
    for name in "abc":
        await others.write(name, {})
    for _ in range(3):
        await reports.write("a", {})
        await reports.of_others("a")
    reads = record_reads(store)

    await others.write("b", {"shop": BrokerUsage(storage_bytes=5)})
    await asyncio.sleep(0)
    await reports.write("a", {})

    assert await reports.of_others("a") == [{"shop": BrokerUsage(storage_bytes=5)}, {}]
    assert reads == ["/tenant-usage/b"]


async def test_a_quiet_folder_is_not_read_until_it_changes(open_session):
    store = await open_session()
    await store.create("/folder/a", b"")
    folders = PolledFolders(store)
    for _ in range(4):
        await folders.children("/folder")
    reads = record_reads(store)
    assert (await folders.children("/folder"), reads) == (["a"], [])
    store.watch("/folder", changed := Signal())

    await store.create("/folder/b", b"")
    await changed.fired()

    assert await folders.children("/folder") == ["a", "b"]
