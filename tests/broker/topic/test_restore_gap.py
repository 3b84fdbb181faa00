"""Everything that counts a topic's messages or walks over them passes the gap of a restore."""

from contextlib import asynccontextmanager
from random import Random

import pytest

from ledger.compacted_store import CompactedStore
from magnetar import Client, InitialPosition, ProducerAccessMode
from magnetar.errors import InvalidArgument, LedgerNotFound, TopicNotFound
from metadata.restorations import Restorations
from tests.broker.protocols.amqp import raw as amqp
from tests.lifecycle.sites import ROOT_TOKEN, Site, client_options
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

WAIT_MS = 30_000
FAR = 1 << 32


class Restorable(Site):
    def loaded(self, name="t"):
        return self.broker.registry.get(f"persistent://public/default/{name}")

    @property
    def broker(self):
        return self.cluster.brokers["b0"].broker

    async def note_restore(self) -> None:
        now_ms = self.broker.clock.wall_ms()
        await Restorations(self.cluster.store.open_session()).note_whole(now_ms)

    @asynccontextmanager
    async def losing(self):
        """Undo the block with a restore, which is noticed as a standalone notices it."""
        await self.stop()
        backup = self.data.copy()
        await self.start()
        yield
        await self.stop()
        self.data = backup
        await self.start()
        await self.note_restore()

    async def publish(self, *texts: str, topic="t"):
        async with await self.operator.create_producer(topic) as producer:
            return [await producer.send(one.encode(), partition_key=one[0]) for one in texts]

    async def backlog(self, topic="t") -> int:
        return (await self.admin.subscriptions.stats(topic, "s")).backlog_messages

    async def consume(self, count: int, topic="t", **options) -> list[str]:
        async with await self.operator.subscribe(topic, "s", **options) as consumer:
            texts = []
            for _ in range(count):
                await consumer.acknowledge(message := await consumer.receive(WAIT_MS))
                texts.append(message.data.decode())
            return texts

    async def read(self, topic="t", **options) -> list[str]:
        async with await self.operator.create_reader(topic, **options) as reader:
            texts = []
            while await reader.has_message_available():
                texts.append((await reader.read_next(WAIT_MS)).data.decode())
            return texts

    async def compact(self, topic="t") -> None:
        async def is_done() -> bool:
            return (await self.admin.topics.stats(topic)).compaction.status == "SUCCESS"

        await self.admin.topics.compact(topic)
        await eventually(is_done)


def connect_amqp(site):
    return amqp.connected(site.amqp_addresses[0], "root", f"token:{ROOT_TOKEN}")


@pytest.fixture
async def site():
    made = Restorable("east", 1, Random(1))
    await made.start()
    await made.admin.topics.create("t")
    await made.admin.subscriptions.create("t", "s", InitialPosition.Earliest)
    yield made
    await made.close()


@pytest.fixture
async def restored(site):
    """A topic with two messages before its gap."""
    await site.publish("a1", "b1")
    async with site.losing():
        await site.publish("lost")
    return site


async def test_counts_omit_the_gap_also_after_a_crash(restored):
    assert await restored.backlog() == 2
    await restored.stop(crash=True)
    await restored.start()
    await restored.publish("c1", "d1")

    stats, log = await restored.admin.topics.stats("t"), restored.loaded().log
    assert (stats.messages, await restored.backlog()) == (4, 4)
    assert log.gaps.ranges == ((2, log.end_ordinal - 2),) and log.end_ordinal > FAR
    assert log.index.bytes_from(2) == log.index.bytes_from(log.gaps.end) > 0
    assert await restored.admin.subscriptions.skip("t", "s", 3) == 3
    assert await restored.consume(1) == ["d1"]
    assert await restored.admin.topics.truncate("t") == 4


async def test_the_ledger_before_the_gap_is_deleted_once_it_is_consumed(restored):
    assert await restored.consume(2) == ["a1", "b1"]
    assert await restored.backlog() == 0

    await eventually(lambda: not restored.loaded().log.managed.record.ledgers)


async def test_messages_on_both_sides_expire_while_the_first_is_in_flight(site):
    await site.publish("a1", "b1", "c1")
    async with site.losing():
        pass
    await site.publish("d1")
    async with await site.operator.subscribe("t", "s", receiver_queue_size=1) as consumer:
        await consumer.receive(WAIT_MS)

        expired = await site.admin.subscriptions.expire("t", "s", 0)

        assert expired in (2, 3)  # the second message may be prefetched
        assert await site.backlog() == 4 - expired


async def test_a_reader_ends_at_a_gap_that_follows_an_aborted_message(site):
    await site.publish("a1")
    async with await site.operator.create_producer("t") as producer:
        transaction = site.operator.transaction()
        await producer.send(b"aborted", transaction=transaction)
        await transaction.abort()
    async with site.losing():
        pass

    assert await site.read() == ["a1"]


async def test_compaction_passes_the_gap(restored):
    await restored.compact()
    await restored.publish("a2", "c2")
    async with restored.losing():
        pass
    await restored.publish("c3")
    await restored.compact()

    assert await restored.read(read_compacted=True) == ["b1", "a2", "c3"]
    assert await restored.consume(3, read_compacted=True) == ["b1", "a2", "c3"]
    assert await restored.backlog() == 0


async def test_a_topic_loads_although_the_restore_has_lost_the_run_of_its_erasure(
    site, monkeypatch
):
    async def lost(_store, ledger_id, _block):
        raise LedgerNotFound(f"ledger {ledger_id} does not exist")

    async def is_held_up() -> bool:
        blocked = (await site.admin.subscriptions.stats("t", "s")).blocked
        return any("are lost" in one.text for one in blocked)

    policies = {"compaction_max_lag_ms": 3_600_000, "retention_minutes": -1}
    await site.admin.policies.set(policies, topic="t")
    await site.publish("a1", "a2")
    await eventually(lambda: site.loaded().policies.compaction_max_lag_ms > 0)
    await site.compact()
    async with site.losing():
        monkeypatch.setattr(CompactedStore, "read", lost)

    assert (await site.admin.subscriptions.stats("t", "s")).oldest_backlog_ms
    await site.publish("b1")
    async with await site.operator.subscribe("t", "s") as consumer:
        await eventually(is_held_up)
        assert await site.admin.subscriptions.skip("t", "s", 2) == 2
        assert (await consumer.receive(WAIT_MS)).data == b"b1"
    assert await site.admin.topics.truncate("t")


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_subscription_passes_a_resize_that_directly_follows_the_gap(site, is_compacted):
    await site.admin.topics.create("p", 2)
    await site.admin.subscriptions.create("p", "s", InitialPosition.Earliest)
    await site.publish(*(before := [f"{key}1" for key in "abcdef"]), topic="p")
    async with site.losing():
        pass
    await site.admin.topics.resize("p", 3)
    await site.publish(*(after := [f"{key}2" for key in "abcdef"]), topic="p")
    if is_compacted:
        await site.compact("p")

    texts = []
    async with await site.operator.subscribe("p", "s", read_compacted=is_compacted) as consumer:
        while not {*after} <= {*texts}:
            await consumer.acknowledge(message := await consumer.receive(WAIT_MS))
            texts.append(message.data.decode())

    assert sorted(texts[-6:]) == after and (is_compacted or sorted(texts[:-6]) == before)
    await eventually(lambda: site.backlog("p"), 0)


async def test_a_search_neither_counts_the_gap_nor_warns_of_it(restored):
    await restored.publish("c1")

    (page,) = [one async for one in restored.admin.messages.search("t")]

    assert [one.data for one in page.messages] == [b"a1", b"b1", b"c1"]
    assert (page.total_messages, page.scanned_messages, page.warnings) == (3, 3, ())


async def test_a_queue_keeps_its_limit_in_bytes_across_the_gap(site):
    async with connect_amqp(site) as raw:
        await raw.declare("q", max_length_bytes=7)
        await raw.publish("q", b"11", b"22")
    async with site.losing():
        pass

    async with connect_amqp(site) as raw:
        await raw.publish("q", b"33", b"44", b"55", b"66")
        assert await raw.drained("q") == [b"44", b"55", b"66"]


async def test_a_queue_that_is_declared_after_a_restore_is_deleted_with_its_topic(restored):
    async with connect_amqp(restored) as raw:
        await raw.declare("q")
        assert restored.loaded("q").log.gaps.ranges
        await raw.delete("q")

    with pytest.raises(TopicNotFound):
        await restored.admin.topics.get("q")


async def test_a_topic_that_was_loaded_before_the_restore_was_noticed_is_loaded_again(site):
    await site.publish("a1")
    await site.loaded().log.managed.roll()
    await site.note_restore()

    await site.publish("b1")

    assert site.loaded().log.end_ordinal > FAR
    assert await site.consume(2) == ["a1", "b1"]


async def test_ids_names_and_epochs_are_new_even_if_no_server_notices_the_restore(site):
    async def given():
        mode = ProducerAccessMode.Exclusive
        async with await site.operator.create_producer("t", access_mode=mode) as producer:
            return await producer.send(b"x"), producer.producer_name, producer.topic_epoch

    await site.stop()
    backup, found = site.data.copy(), []
    for _ in range(2):
        await site.stop()
        site.data = backup.copy()
        await site.start()
        found.append(await given())

    (first_id, first_name, first_epoch), (second_id, second_name, second_epoch) = found
    assert first_id < second_id and first_name != second_name and first_epoch < second_epoch


async def test_a_reader_that_was_at_a_lost_message_gets_an_error(site):
    async with Client(site.url, **client_options()) as client:
        await site.publish("a1")
        async with site.losing():
            (lost,) = await site.publish("lost")
        await site.publish("b1", "c1")

        with pytest.raises(InvalidArgument, match="restore"):
            await client.create_reader("t", lost)
