"""The commits of a bookie on real files: what they cost, and what a stalled sync delays."""

import asyncio
import os
import random
import threading
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from bookie.node import BookieNode
from ledger.wire import ReadReply, ReadRequest, Status, encode_read
from magnetar.ids import EntryId
from magnetar.runtime.clock import SystemClock
from metadata.cluster import initialize_cluster
from metadata.ledgers import LedgerRepository
from serverlib.runtime.file_disk import FileDisk
from tests.bookie.harness import LEDGER, LIMITS, harness, request
from tests.bookie.place import SETTINGS, Place
from tests.bookie.served import BOOKIE, Client, connect, encode_adds
from tests.support.waiting import eventually

QUIET = replace(LIMITS, idle_mark_s=60, index_pause_s=10, space_check_interval_s=60)


class Bookie:
    """A running bookie, and a client that is connected to it."""

    def __init__(self, place: Place, node: BookieNode, client: Client) -> None:
        self.place, self.node, self.client = place, node, client

    def send_add(self, entry: int) -> None:
        self.client.sender.send(*encode_adds(entry, request(entry)))

    async def reply(self, request_id: int) -> object:
        while request_id not in self.client.replies:
            self.client.changed.clear()
            await self.client.changed.wait()
        return self.client.replies[request_id]


@pytest.fixture
async def bookie(tmp_path: Path) -> AsyncIterator[Bookie]:
    place = Place()
    await initialize_cluster(
        place.session, random_bytes=random.Random(1).randbytes, clock=SystemClock()
    )
    await LedgerRepository(place.session).skip_to(LEDGER + 1)
    with closing(FileDisk(tmp_path)) as place.disk:
        settings = replace(SETTINGS, bookie_id=BOOKIE, limits=QUIET, runs_repair=False)
        node = await place.node(settings)
        client = await connect(node.server, node.keys.accepted[0])
        yield Bookie(place, node, client)
        client.sender.close()
        await node.stop()
    await place.store.close()


async def test_a_sync_that_stalls_without_warning_delays_only_the_adds(
    bookie: Bookie, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop, real_write = asyncio.get_running_loop(), os.pwrite
    stalled, released, gave_up = asyncio.Event(), threading.Event(), threading.Event()

    def held_write(*arguments: Any) -> int:
        loop.call_soon_threadsafe(stalled.set)
        if not released.wait(20):
            gave_up.set()
        return real_write(*arguments)

    async with asyncio.timeout(60), aiohttp.ClientSession() as http:
        for entry in range(20):
            bookie.send_add(entry)
            await bookie.reply(entry)
        monkeypatch.setattr(os, "pwrite", held_write)
        try:
            bookie.send_add(20)
            await stalled.wait()
            bookie.send_add(21)
            bookie.client.sender.send(encode_read(99, ReadRequest(LEDGER, EntryId(0), 50, 1 << 20)))
            read = await bookie.reply(99)
            base = f"http://{bookie.node.admin_address}"
            health = [(await http.get(base + path)).status for path in ("/healthz", "/readyz")]
            registered = [one.bookie_id for one in await bookie.place.bookies.list()]
            answered = set(bookie.client.replies)
        finally:
            released.set()
        late = [await bookie.reply(entry) for entry in (20, 21)]

    assert not gave_up.is_set(), "the event loop waited for the sync"
    assert isinstance(read, ReadReply)
    assert [one.body for one in read.entries] == [request(entry).body for entry in range(20)]
    assert (health, registered) == ([200, 200], [BOOKIE])
    assert not answered & {20, 21}
    assert late == [[Status.OK]] * 2


async def test_a_commit_takes_two_callbacks_and_no_task_or_timer(
    bookie: Bookie, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop, commits = asyncio.get_running_loop(), 100
    calls: Counter[str] = Counter()
    finished = asyncio.Event()

    def counted(name: str) -> Callable[..., Any]:
        real = getattr(loop, name)

        def call(*arguments: Any, **options: Any) -> Any:
            calls[name] += 1
            return real(*arguments, **options)

        return call

    def send_next(_: object = None) -> None:
        if (entry := calls["adds"]) == commits:
            finished.set()
            return
        calls["adds"] += 1
        bookie.client.sender.send_now(b"".join(encode_adds(entry, request(entry))))

    bookie.client.sender.on_frame = send_next
    async with asyncio.timeout(60):
        with monkeypatch.context() as patched:
            for name in ("call_soon", "call_soon_threadsafe", "call_later", "create_task"):
                patched.setattr(loop, name, counted(name))
            send_next()
            await finished.wait()

    assert bookie.node.storage.counters.adds == commits
    assert calls["call_soon"] + calls["call_soon_threadsafe"] <= 2.3 * commits
    assert calls["call_later"] + calls["create_task"] <= 0.15 * commits


async def test_the_idle_mark_follows_the_last_of_several_commits() -> None:
    async with harness(replace(LIMITS, idle_mark_s=0.01)) as it:
        for entry in range(5):
            await it.add(request(entry))
        committed = it.storage.log.durable

        await eventually(lambda: it.storage.log.durable != committed)

        await it.crash()
        assert it.storage.outcome.carried == []


async def test_a_failing_callback_after_a_commit_does_not_stop_the_log() -> None:
    def fail() -> None:
        raise RuntimeError("the connection is closed")

    async with harness() as it:
        it.storage.add(request(0), lambda _: it.storage.pending.after_outcomes(fail))

        assert [await it.add(request(entry)) for entry in (1, 2)] == [Status.OK] * 2
        assert it.fatal == []
