"""Kafka's clients and their transactions after the metadata was restored from a backup."""

import asyncio
import subprocess
import sys
from functools import partial

import pytest

from broker.features.groups.feature import Groups, group_backlogs
from broker.protocols.kafka.errors import KafkaCode
from broker.settings import BrokerLimits
from broker.topic.restore_gap import RE_CREATED_MS
from magnetar import Client
from magnetar.entry import kafka
from tests.broker.protocols.kafka.restorable import BROKER, Cluster, serves
from tests.broker.protocols.kafka.sharing import starts, take
from tests.broker.protocols.kafka.transacting import Producer, committed_values, stable_offset
from tests.broker.service.administration.unclaimed import with_messages
from tests.chaos.traffic import read_log
from tests.sim.kafka import wire
from tests.sim.kafka.share_member import ACCEPT, ShareMember
from tests.support.cluster import COLLECTING_BOOKIE
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.fixture
async def cluster(tmp_path):
    async with Cluster(
        tmp_path,
        bookie=COLLECTING_BOOKIE,
        limits=BrokerLimits(maintenance_interval_s=0.5),
        brokers=[BROKER],
        kafka_port=0,
    ) as running:
        yield running


async def transact(producer: Producer, commits: bool, *values: bytes) -> None:
    await producer.send(*values)
    assert not await producer.end(commits)


async def end_of(raw) -> int:
    return (await raw.offset("t", -1)).offset


async def commit_and_wait_for_copy(cluster, raw, offset: int) -> None:
    async def is_copied() -> bool:
        copy = cluster.loaded().features.open(Groups).positions.get("g")
        return copy is not None and copy.offset == min(offset, cluster.loaded().log.end_ordinal)

    assert not await raw.commit("g", "t", offset)
    await eventually(is_copied)


async def test_ended_transactions_keep_their_outcomes_and_the_open_one_is_aborted(cluster):
    async with cluster.connected() as raw:
        await raw.create("t")
        producer = await Producer.start(raw)
        await producer.send(b"a")
        await producer.commit_offset(1)
        backup = await cluster.backup()
        await producer.end(True)
        await transact(producer, False, b"aborted")
        await producer.send(b"b")
        await producer.commit_offset(3)

    async with cluster.restored(backup) as producer.raw:
        assert await producer.end(True) == KafkaCode.INVALID_PRODUCER_ID_MAPPING
        assert not await producer.end(False)
        await transact(await Producer.start(producer.raw, known=producer.identity[1:]), True, b"c")
        assert await committed_values(producer.raw) == ([b"a", b"c"], await end_of(producer.raw))
        assert await stable_offset(producer.raw) == (0, 1)


async def test_running_producers_go_on_but_commit_no_transaction_that_the_restore_lost(cluster):
    async def produce(raw, sequence: int) -> int:
        batch = wire.batch(
            b"%d" % sequence, producer_id=7, producer_epoch=0, base_sequence=sequence
        )
        return (await raw.produce("t", batch)).error

    async with cluster.connected() as raw:
        await raw.create("t")
        producer = await Producer.start(raw)
        await transact(producer, True, b"a")
        assert not await produce(raw, 0)
        backup = await cluster.backup()

    async with cluster.restored(backup) as producer.raw:
        raw = producer.raw
        assert (
            await producer.end(True)
            == await producer.add()
            == KafkaCode.INVALID_PRODUCER_ID_MAPPING
        )
        assert await producer.produce(b"half") == KafkaCode.UNKNOWN_PRODUCER_ID
        lost_epoch = producer.producer_id, producer.epoch + 2
        await transact(await Producer.start(raw, known=lost_epoch), True, b"b")
        errors = [await produce(raw, sequence) for sequence in (0, 5, 5, 6, 9)]

        assert errors == [0, 0, 0, 0, KafkaCode.OUT_OF_ORDER_SEQUENCE_NUMBER]
        assert (await committed_values(raw))[0] == [b"a", b"0", b"b", b"5", b"6"]


async def test_a_transaction_whose_coordinator_is_newer_than_the_backup_is_aborted(cluster):
    async with cluster.connected() as raw:
        await raw.create("t")
        await transact(await Producer.start(raw, "at-another-coordinator"), True, b"a")
        backup = await cluster.backup()
        producer = await Producer.start(raw)
        await producer.send(b"open")

    async with cluster.restored(backup) as producer.raw:

        async def is_aborted() -> bool:
            return await committed_values(producer.raw) == ([b"a"], await end_of(producer.raw))

        await eventually(is_aborted)
        assert await producer.end(True) == KafkaCode.INVALID_PRODUCER_ID_MAPPING
        await transact(await Producer.start(producer.raw), True, b"b")
        assert await committed_values(producer.raw) == ([b"a", b"b"], await end_of(producer.raw))


@pytest.mark.parametrize("last", ["abort", "checkpoint", "deletion", "commit"])
async def test_the_offsets_of_a_lost_ledger_hide_no_new_record(cluster, last):
    async with cluster.connected() as raw:
        await raw.create("t")
        producer = await Producer.start(raw)
        await transact(producer, True, b"a")
        backup = await cluster.backup()
        await cluster.loaded().log.managed.roll()
        await transact(producer, last != "abort", b"lost", b"lost")
        if last == "checkpoint":
            await cluster.loaded().write_checkpoint()
        elif last == "deletion":
            await raw.trim("t", 3)
        elif last == "commit":
            await commit_and_wait_for_copy(cluster, raw, 3)

    async with cluster.restored(backup) as raw:
        start, end = max((await raw.offset("t", -2)).offset, 1), await end_of(raw)
        assert end > 1 << 32
        assert kafka.header_of((await raw.fetch("t", start)).records).base_offset == end - 1
        await transact(await Producer.start(raw), True, b"b")

        assert await committed_values(raw, start) == ([b"b"], end + 1)


async def commit_in_lost_ledgers(cluster, raw):
    """Return a backup that has the coordinator's ledger, but not the partition's last ledgers."""
    await raw.create("t")
    await raw.produce("t", wire.batch(b"a"))
    assert not await raw.commit("g", "t", 0)
    backup = await cluster.backup()
    await cluster.brokers[BROKER].broker.unload(cluster.loaded())
    await eventually(lambda: serves(raw))
    await raw.produce("t", wire.batch(b"lost", b"lost"))
    await commit_and_wait_for_copy(cluster, raw, 3)
    return backup


async def test_a_group_that_had_read_lost_records_continues_at_the_first_new_one(cluster):
    async with cluster.connected() as raw:
        backup = await commit_in_lost_ledgers(cluster, raw)

    async with cluster.restored(backup) as raw:
        await raw.produce("t", wire.batch(b"b", b"c", b"d"))

        assert (await raw.committed("g", "t")).offset == 3
        assert (await committed_values(raw, 3))[0] == [b"b", b"c", b"d"]
        await commit_and_wait_for_copy(cluster, raw, 2)
        assert group_backlogs(cluster.loaded()) == {"g": 3}


async def test_no_offset_is_given_twice_if_one_backup_is_restored_twice(cluster):
    async def produce(raw) -> int:
        await cluster.loaded().log.managed.roll()
        return (await raw.produce("t", wire.batch(b"x"))).base_offset

    async with cluster.connected() as raw:
        await raw.create("t")
        await raw.produce("t", wire.batch(b"a"))
        backup = await cluster.backup()
        offsets = [await produce(raw)]
    for _ in range(2):
        async with cluster.restored(backup) as raw:
            offsets.append(await produce(raw))

    async with cluster.connected() as raw:
        await cluster.brokers[BROKER].broker.unload(cluster.loaded())
        await eventually(lambda: serves(raw))
        assert offsets[0] < offsets[1] < offsets[2] == await end_of(raw) - 1
        for lost in offsets[:2]:
            assert await raw.values("t", lost) == {offsets[2]: b"x"}


async def test_a_topic_that_the_backup_lacks_is_created_again_above_its_old_offsets(cluster):
    backup = await cluster.backup()
    async with cluster.connected() as raw:
        await raw.create("t")
        await raw.produce("t", wire.batch(b"lost", b"lost"))

    async with cluster.restored(backup) as raw:
        await raw.create("t")
        await raw.produce("t", wire.batch(b"a", b"b", b"c"))
        assert (await committed_values(raw, 2))[0] == [b"a", b"b", b"c"]

        cluster.clock.wall_offset_ms += RE_CREATED_MS
        await raw.create("later")
        assert (await raw.produce("later", wire.batch(b"a"))).base_offset == 0


async def test_a_transactional_id_gets_no_epoch_twice(cluster):
    async with cluster.connected() as raw:
        await raw.create("t")
        await transact(await Producer.start(raw), True, b"a")
        backup = await cluster.backup()
        broker = cluster.brokers[BROKER].broker
        for topic in broker.registry.all():
            await broker.unload(topic)
        await eventually(lambda: serves(raw))
        lost = await Producer.start(raw)

    async with cluster.restored(backup) as lost.raw:
        successor = await Producer.start(lost.raw)

        assert await lost.add()
        await transact(successor, True, b"b")


async def test_a_commit_beyond_the_end_does_not_move_the_end(cluster):
    async with cluster.connected() as raw:
        await raw.create("t")
        await raw.produce("t", wire.batch(b"a"))
        await commit_and_wait_for_copy(cluster, raw, 10**12)

        await cluster.brokers[BROKER].broker.unload(cluster.loaded())

        await eventually(lambda: serves(raw))
        assert (await raw.offset("t", -1)).offset == 1
        assert (await raw.committed("g", "t")).offset == 10**12


async def test_the_acknowledgements_of_a_lost_ledger_hide_no_new_message(cluster):
    async def deliver(data: bytes, roll: bool = False) -> None:
        async with Client(cluster.service_url) as client:
            consumer = await client.subscribe("t", "s")
            if roll:
                await cluster.loaded("t").log.managed.roll()
            await (await client.create_producer("t")).send(data)
            message = await asyncio.wait_for(consumer.receive(), 10)
            assert message.data == data
            await consumer.acknowledge(message)
            await eventually(lambda: has_no_backlog(client))

    async def has_no_backlog(client) -> bool:
        return not (await client.admin.topics.stats("t")).subscriptions[0].backlog_messages

    await deliver(b"a")
    backup = await cluster.backup()
    await deliver(b"lost", roll=True)
    async with cluster.restored(backup):
        await deliver(b"b")


async def test_an_operator_adopts_transactional_messages_only_by_agreeing_to_skip_them(cluster):
    backup = await cluster.backup()
    async with cluster.connected() as raw:
        await raw.create("t")
        producer = await Producer.start(raw)
        await transact(producer, True, b"committed", b"committed")
        await raw.produce("t", wire.batch(b"plain"))
        await transact(producer, False, b"aborted")
        await producer.send(b"open")

    async with cluster.restored(backup) as raw, Client(cluster.service_url) as client:
        [ledger] = await with_messages(client, 1)
        command = f"admin ledgers adopt {ledger.ledger_id} --topic t --url {cluster.service_url}"
        arguments = [sys.executable, "-m", "magnetar", *command.split()]
        run = partial(asyncio.to_thread, subprocess.run, capture_output=True, text=True, timeout=60)

        refused = await run(arguments)
        assert refused.returncode and "4 messages" in refused.stderr
        assert (await raw.metadata("t")).error == KafkaCode.UNKNOWN_TOPIC_OR_PARTITION
        done = await run([*arguments, "--skip-transactional"])
        assert done.stdout == "t has 5 messages, including those that are skipped\n"
        await transact(await Producer.start(raw), True, b"new")
        for _ in range(2):
            assert await committed_values(raw) == ([b"plain", b"new"], await end_of(raw))
            await cluster.brokers[BROKER].broker.unload(cluster.loaded("t"))
        assert await read_log(cluster.service_url, "t") == [b"plain", b"new"]


@pytest.mark.parametrize("accepted", [(2, 3), (0, 1, 2, 3)], ids=["only_lost", "all"])
async def test_a_share_group_passes_the_gap_and_skips_no_record(cluster, accepted):
    async def joined(raw) -> ShareMember:
        member = ShareMember(raw.call, "m")
        assert not (await member.heartbeat("t")).error
        return member

    async with cluster.connected() as raw:
        await raw.create("t")
        member = await joined(raw)
        await raw.produce("t", wire.batch(b"a", b"b"))
        backup = await cluster.backup()
        await cluster.loaded().log.managed.roll()
        await raw.produce("t", wire.batch(b"lost", b"lost"))
        await take(member, 4)
        assert not await member.acknowledge(dict.fromkeys(accepted, ACCEPT))

    async with cluster.restored(backup) as raw:
        first = (await raw.produce("t", wire.batch(b"c", b"d", b"e"))).base_offset
        assert first > 1 << 32
        owed = {0: b"a", 1: b"b", first: b"c", first + 1: b"d", first + 2: b"e"}
        owed = {at: value for at, value in owed.items() if at not in accepted}
        assert await starts(raw) == [(min(owed), len(owed))]
        member = await joined(raw)

        assert {at: value for at, (value, _) in (await take(member, len(owed))).items()} == owed
        assert not await member.acknowledge(dict.fromkeys(owed, ACCEPT))
        assert await starts(raw) == [(first + 3, 0)]
