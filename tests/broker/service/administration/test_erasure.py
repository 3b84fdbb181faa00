"""After an erasure, no file of a bookie and no object has the bytes of a deleted topic (R28)."""

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path

import pytest
from typer.testing import CliRunner

from bookie.settings import BookieSettings
from broker.node import BrokerNode
from broker.settings import BrokerLimits
from ledger import handshake
from magnetar import Client, ConsumerType, DeadLetterPolicy, InitialPosition, MessageId
from magnetar.admin.erasure_values import Erasure
from magnetar.cli.app import app
from magnetar.errors import InvalidArgument, StorageError, Unauthorized
from magnetar.ids import BookieId
from metadata.backups import Backups
from metadata.partitioned_topics import PartitionedTopicRepository
from metadata.restorations import Restorations
from metadata.topics import TopicRepository
from serverlib.runtime.folder_store import FolderStore
from tenants.policies import TopicPolicies
from tests.broker.access import guarded
from tests.support.cluster import BOOKIES, InProcessCluster
from tests.support.waiting import eventually

SECRET = b"my account number is 4711"
TOPIC = "persistent://public/default/erased"
KEPT = [b"kept %d" % number + bytes(20_000) for number in range(5)]
BOOKIE = BookieSettings(BookieId("any"), absent_for_s=0.05)


@dataclass
class Site:
    cluster: InProcessCluster
    node: BrokerNode
    client: Client
    folder: Path

    def with_secret(self) -> list[str]:
        """Return the files of the bookies, their indexes and the object store that have it."""
        files = (path for path in self.folder.rglob("*") if path.is_file())
        return [str(x.relative_to(self.folder)) for x in files if SECRET in x.read_bytes()]

    async def send(self, topic: str, *payloads: bytes, **options: object) -> None:
        async with await self.client.create_producer(topic) as producer:
            for payload in payloads:
                await producer.send(payload, **options)

    async def read(self, topic: str, count: int) -> list[bytes]:
        async with await self.client.create_reader(topic, MessageId.earliest) as reader:
            return [(await reader.read_next(30_000)).data for _ in range(count)]

    async def delete(self, topic: str = TOPIC) -> None:
        await self.client.admin.topics.delete(topic, force=True)

    async def erase(self, topic: str | None = None) -> Erasure:
        return await self.client.admin.ledgers.erase(topic)

    async def erase_secret(self) -> Erasure:
        assert self.with_secret()
        done = await self.erase()
        assert self.with_secret() == []
        assert await self.read("kept", len(KEPT)) == KEPT
        return done

    async def copies(self, topic: str | None = TOPIC) -> list[tuple[str, str]]:
        return [(one.kind, one.name) for one in (await self.erase(topic)).copies]

    async def offload(self, topic: str = TOPIC) -> None:
        await self.client.admin.topics.offload(topic)

        async def is_done() -> bool:
            return not (await self.client.admin.topics.stats(topic)).offload.requested

        await eventually(is_done)

    async def back_up(self) -> str:
        backups = self.client.admin.backups
        backup_id = (await backups.start()).backup_id

        async def is_done() -> bool:
            complete = (await backups.status()).complete
            return complete is not None and complete.backup_id == backup_id

        await eventually(is_done)
        return backup_id

    @property
    def store(self):
        return self.cluster.sessions["b1"]


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    """Three bookies whose files are mostly live, and a broker with an object store."""
    (tmp_path / "objects").mkdir()
    async with (
        InProcessCluster(
            bookies=BOOKIES,
            brokers=["b1"],
            directory=tmp_path,
            bookie=BOOKIE,
            policies=TopicPolicies(retention_minutes=-1),
            limits=BrokerLimits(maintenance_interval_s=0.1),
            object_store=FolderStore(tmp_path / "objects"),
        ) as cluster,
        Client(f"magnetar://{cluster.brokers['b1'].address}") as client,
    ):
        made = Site(cluster, cluster.brokers["b1"], client, tmp_path)
        await made.send("kept", *KEPT)
        yield made


async def test_R28_a_deleted_topic_leaves_every_file_and_a_second_run_rewrites_none(site) -> None:
    await site.send(TOPIC, SECRET)
    await site.delete()

    done = await site.erase_secret()

    assert (done.bookies, done.rewritten_files, done.copies) == (3, 3, ())
    assert await site.erase() == Erasure(3, 0, 0, 0)


@pytest.mark.extended
async def test_state_delayed_and_compacted_messages_of_all_partitions_are_erased(site) -> None:
    topics = site.client.admin.topics
    await topics.create(TOPIC, partitions=2)
    await site.client.admin.subscriptions.create(TOPIC, f"of {SECRET.decode()}")
    await site.send(TOPIC, SECRET, deliver_after=timedelta(days=1))
    for number in range(2):
        partition = f"{TOPIC}-partition-{number}"
        await site.send(partition, SECRET, partition_key="key")
    await topics.compact(TOPIC)

    async def is_compacted() -> bool:
        return bool((await TopicRepository(site.store).peek(partition)).compaction.run)

    await eventually(is_compacted)
    await site.delete()

    await site.erase_secret()


@pytest.mark.extended
async def test_a_recreated_topic_keeps_its_messages_and_is_named(site) -> None:
    await site.client.admin.topics.create(TOPIC, partitions=2)
    await site.send(TOPIC, SECRET)
    await site.delete()
    await site.send(TOPIC, b"new")

    assert await site.copies() == [("topic", TOPIC)]

    assert site.with_secret() == []
    assert await site.read(TOPIC, 1) == [b"new"]


@pytest.mark.extended
@pytest.mark.parametrize("pending", ["topic", "partitioned topic", "ledger"])
async def test_R28_an_interrupted_deletion_is_finished(site, pending) -> None:
    await site.client.admin.topics.create(TOPIC, partitions=2 * (pending == "partitioned topic"))
    await site.send(TOPIC, SECRET)
    await site.client.admin.topics.unload(TOPIC)
    if pending == "partitioned topic":
        await PartitionedTopicRepository(site.store).change(
            TOPIC, lambda record: replace(record, deleting=True)
        )
    else:
        record, version = await TopicRepository(site.store).get(TOPIC)
        doomed = tuple(one.ledger_id for one in record.ledgers)
        trimmed = replace(record, ledgers=(), doomed_ledgers=doomed)
        changed = trimmed if pending == "ledger" else replace(record, deleting=True)
        await TopicRepository(site.store).update(changed, version)

    await site.erase_secret()


@pytest.mark.extended
async def test_R28_orphaned_and_unfinished_objects_are_deleted(site, monkeypatch) -> None:
    await site.send(TOPIC, SECRET)
    await site.offload()
    (stored,) = site.folder.glob("objects/*/ledgers/*/*")
    stored.with_name(f"{stored.name}0.unfinished").write_bytes(SECRET)
    await site.offload("kept")
    monkeypatch.setattr(site.node.broker.parts.offloading.cleaner, "removed", lambda _: None)
    await site.delete()

    assert (await site.erase_secret()).deleted_objects == 2

    assert len([*site.folder.glob("objects/*/ledgers/*/*")]) == 1


@pytest.mark.extended
async def test_objects_from_before_a_restore_fail_the_erasure_until_a_takeover(site) -> None:
    await site.send(TOPIC, SECRET)
    await site.offload()
    await site.client.admin.topics.unload(TOPIC)
    await Restorations(site.store).note_whole(site.cluster.clock.wall_ms())
    await site.delete()

    with pytest.raises(StorageError, match=r"from before a restore.*take-over"):
        await site.erase()

    assert {path.split("/")[0] for path in site.with_secret()} == {"objects"}
    await site.client.admin.ledgers.take_over()
    await site.erase_secret()


@pytest.mark.extended
async def test_an_erasure_fails_without_the_clusters_object_store(site) -> None:
    await site.offload("kept")
    async with (
        site.cluster.broker("b2", object_store=None) as other,
        Client(f"magnetar://{other.address}") as client,
    ):
        with pytest.raises(StorageError, match="broker b2 has no object store"):
            await client.admin.ledgers.erase()
    next(site.folder.glob("objects/*/marker-*")).unlink()
    with pytest.raises(StorageError, match="not the store that this cluster offloads to"):
        await site.erase()


@pytest.mark.extended
@pytest.mark.parametrize("is_registered", [False, True])
async def test_R28_an_erasure_fails_while_a_bookie_is_away(site, is_registered) -> None:
    await site.send(TOPIC, SECRET)
    await site.delete()
    if is_registered:
        await site.cluster.bookies["bookie-2"].server.stop()
    else:
        await site.cluster.stop("bookie-2")

    with pytest.raises(StorageError, match=r"not complete: .*bookie-2"):
        await site.erase()

    if is_registered:
        await site.cluster.stop("bookie-2")
    node = await site.cluster.start_bookie("bookie-2")
    await eventually(lambda: site.node.broker.ledgers.bookies.address("bookie-2"), node.address)
    await site.erase_secret()


@pytest.mark.extended
async def test_an_erasure_names_the_bookies_of_an_older_release(site, monkeypatch) -> None:
    monkeypatch.setattr(handshake, "FEATURES", handshake.FEATURES & ~handshake.ERASURE)

    with pytest.raises(StorageError, match=r"bookie bookie-1: its release is 0\.7\.0 or older"):
        await site.erase()


@pytest.mark.extended
async def test_R28_an_erasure_fails_while_a_backup_keeps_the_ledgers(site) -> None:
    await site.send(TOPIC, SECRET)
    await Backups(site.store).lock("running")
    await site.delete()

    with pytest.raises(StorageError, match="a running backup keeps"):
        await site.erase()

    await Backups(site.store).unlock("running")
    await site.erase_secret()


@pytest.mark.extended
async def test_the_backups_with_the_topic_and_the_peers_are_named(site) -> None:
    await site.send("other", b"other")
    before = await site.back_up()
    await site.send(TOPIC, SECRET)
    during = await site.back_up()
    await site.delete()
    await site.delete("other")
    await site.back_up()
    async with (
        InProcessCluster(brokers=["w1"], seed=2) as west,
        Client(url := f"magnetar://{west.brokers['w1'].address}") as peer,
    ):
        await peer.admin.clusters.rename("west")
        await site.client.admin.clusters.create("west", url)

        assert await site.copies() == [("backup", during), ("peer", "west")]
        assert {*await site.copies(None)} >= {("backup", before), ("backup", during)}
    assert {path.split("/")[1] for path in site.with_secret()} == {"backups"}


@pytest.mark.extended
@pytest.mark.parametrize("is_offloaded", [False, True])
async def test_dead_letter_topics_are_named_whatever_their_names(site, is_offloaded) -> None:
    async def fail(topic: str, subscription: str, target: str, **options: object) -> None:
        async with await site.client.subscribe(
            topic,
            subscription,
            consumer_type=ConsumerType.Shared,
            initial_position=InitialPosition.Earliest,
            **options,
        ) as consumer:
            consumer.reject(await consumer.receive(30_000))
            await eventually(lambda: site.client.admin.topics.stats(target))
            await site.read(target, 1)

    await site.send(TOPIC, SECRET)
    await fail(TOPIC, "a", "erased-a-dead")
    await fail(TOPIC, "b", "failures", dead_letter_policy=DeadLetterPolicy(1, "failures"))
    await fail("kept", "c", "kept-c-dead")
    if is_offloaded:
        await site.client.admin.policies.set({"offload_deletion_lag_ms": 0}, topic="failures")
        await site.offload("failures")

        async def stored_only() -> int:
            return (await site.client.admin.topics.stats("failures")).offload.store_only_bytes

        await eventually(stored_only)
    await site.delete()

    names = [name.rpartition("/")[2] for _, name in await site.copies()]

    assert names == ["erased-a-dead", "failures"]
    for name in names:
        await site.delete(name)
    await site.erase_secret()


@pytest.mark.extended
async def test_a_ledger_that_no_topic_lists_is_named(site) -> None:
    await site.send(TOPIC, SECRET)
    await site.client.admin.topics.unload(TOPIC)
    record, version = await TopicRepository(site.store).get(TOPIC)
    await TopicRepository(site.store).update(replace(record, ledgers=()), version)
    await site.delete()

    assert await site.copies() == [("orphaned ledger", str(record.ledgers[0].ledger_id))]


@pytest.mark.extended
async def test_the_command_reports_its_work_and_fails_with_the_bookies_name(site) -> None:
    async def run(*options: str):
        words = ["admin", "ledgers", "erase", f"--url=magnetar://{site.node.address}", *options]
        return await asyncio.to_thread(CliRunner().invoke, app, words)

    await site.send(TOPIC, SECRET)
    backup_id = await site.back_up()
    await site.delete()

    done = await run("--topic", "erased")

    assert done.exit_code == 0, done.output
    assert "3 bookies rewrote 3 files" in done.stdout
    assert backup_id in done.stdout
    assert json.loads((await run("--json")).stdout)["copies"][0]["name"] == backup_id
    await site.cluster.stop("bookie-3")
    failed = await run()
    assert failed.exit_code != 0
    assert "1 of 3 bookies are not running: bookie-3" in str(failed.exception)


async def test_only_a_superuser_erases(monkeypatch) -> None:
    monkeypatch.setenv("CLUSTER_KEY", guarded.SECRET)
    async with InProcessCluster() as cluster, cluster.broker("b1", access=guarded.access()) as node:
        await guarded.prepare(node)
        async with guarded.client(node, "boss") as boss, guarded.client(node, "root") as root:
            with pytest.raises(Unauthorized):
                await boss.admin.ledgers.erase(guarded.ORDERS)
            with pytest.raises(InvalidArgument, match="is a partition"):
                await root.admin.ledgers.erase(f"{guarded.ORDERS}-partition-0")

            assert (await root.admin.ledgers.erase(guarded.ORDERS)).bookies == 1
