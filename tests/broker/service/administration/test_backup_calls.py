"""Backups through the SDK, on brokers that reach each other over gRPC with access control."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from ledger.backup.participant import CutRequest, CutResponse, CutStep
from magnetar.admin.methods import METHODS
from magnetar.admin.transport import invoke
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    NotSupported,
    ResourceInUse,
    ResourceNotFound,
    Unauthorized,
)
from magnetar.wire import admin_pb2 as pb
from tests.broker.access.guarded import SECRET, access, client
from tests.broker.backing_up import BACKUP_LIMITS, ended
from tests.memory_objects import MemoryObjects
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually


@pytest.fixture
async def nodes(monkeypatch):
    """Yield a broker with a store, one without, and the store."""
    monkeypatch.setenv("CLUSTER_KEY", SECRET)
    monkeypatch.setattr("ledger.backup.runner.PROGRESS_INTERVAL_S", 0.005)
    store = MemoryObjects()
    async with InProcessCluster() as made, AsyncExitStack() as stack:
        first, second = [
            await stack.enter_async_context(
                made.broker(name, access=access(), object_store=objects, backup=BACKUP_LIMITS)
            )
            for name, objects in (("b1", store), ("b2", None))
        ]
        yield first, second, store


async def test_a_backup_is_started_at_one_broker_and_shown_and_cancelled_at_another(nodes):
    first, second, store = nodes
    async with client(first, "root") as here, client(second, "root") as there:
        await here.admin.topics.create("t", partitions=4)
        producer = await here.create_producer("t")
        await asyncio.gather(*(producer.send(b"x", partition_key=str(n)) for n in range(20)))
        assert (await there.admin.backups.status()).latest is None
        for refused in (there.admin.backups.start, there.admin.backups.list):
            with pytest.raises(NotSupported, match="--backup-store"):
                await refused()
        with pytest.raises(InvalidArgument, match="cannot keep -1"):
            await here.admin.backups.start(keep=-1)

        begun = await here.admin.backups.start()
        await ended(first)
        done = (await there.admin.backups.status()).complete
        assert (done.backup_id, done.state, done.error) == (begun.backup_id, "complete", "")
        assert done.topics == 4 and done.size_bytes > 0

        store.responding.clear()
        stuck = await here.admin.backups.start(full=True, keep=1)
        with pytest.raises(ResourceInUse, match="magnetar backup cancel"):
            await here.admin.backups.start()
        with pytest.raises(ResourceNotFound, match=done.backup_id):
            await there.admin.backups.cancel(done.backup_id)
        await there.admin.backups.cancel(stuck.backup_id)
        await ended(first)
        status = await there.admin.backups.status()
        assert (status.latest.state, status.complete) == ("cancelled", done)
        with pytest.raises(ResourceNotFound, match="no backup is running"):
            await there.admin.backups.cancel()

        store.responding.set()
        (listed,) = (await here.admin.backups.list()).backups
        assert (listed.backup_id, listed.moment_ms) == (done.backup_id, done.moment_ms)

        store.on_put = lambda key, data: store.responding.clear() or data
        await here.admin.backups.start(full=True)
        await eventually(lambda: not store.responding.is_set())
        await here.admin.backups.cancel()
        assert (await ended(first)).state == "cancelled"


@pytest.mark.extended
async def test_only_brokers_send_steps_and_large_responses_fit_or_are_refused(nodes, monkeypatch):
    first, second, _ = nodes
    assert not METHODS["StepBackup"].is_repeatable
    async with client(second, "root") as root:
        request = pb.StepBackupRequest(cut_id="c", step=CutStep.TRACK)
        with pytest.raises(Unauthorized, match="only brokers"):
            await invoke(root.admin._transport, "StepBackup", request, pb.StepBackupReply)

    large = CutResponse(
        [f"/topics/{n:0100}" for n in range(50_000)], {(1 << 60) + n: n for n in range(200_000)}
    )

    async def respond(_):
        return large

    monkeypatch.setattr(second.broker.parts.cut_participant, "handle", respond)
    parts = first.broker.parts
    await eventually(lambda: len(parts.directory.all()) == 2)
    (other,) = (one for one in parts.directory.all() if one.broker_id == "b2")
    assert await parts._send_cut(other, CutRequest("c", CutStep.PAUSE)) == large

    monkeypatch.setattr("broker.protocols.rpc.administration.backup_calls.MAX_FRAME_BYTES", 1 << 20)
    with pytest.raises(ConnectionFailed, match="more than the limit of 1,048,576"):
        await parts._send_cut(other, CutRequest("c", CutStep.PAUSE))
