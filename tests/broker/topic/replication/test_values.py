"""The values of a compacted topic reach every site."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from broker.topic.replication.link import TopicShape
from broker.topic.replication.value_sender import ValueSender
from ledger.position import BEFORE_FIRST
from magnetar import TOMBSTONE, InitialPosition
from magnetar.entry import parse_header
from magnetar.errors import ConnectionFailed
from metadata.layouts import Layout
from tests.broker.topic.replication.backups import (
    NAMESPACE,
    Restorable,
    introduce,
    settle,
    two_sites,
)
from tests.broker.topic.replication.clusters import LIMITS, TOPIC, WAIT_MS
from tests.client.entry.pulsar_batches import batch, foreign, single
from tests.support.waiting import eventually

SHORT = {"retention_minutes": 0, "max_ledger_entries": 1, "tombstone_retention_ms": 0}
PRICES = "persistent://public/default/prices"
TEN = {f"k{number}": "1" for number in range(10)}
HOUR_MS = 3_600_000
DUE_HOURS = {"delayed": 700_000, "other": 700_001}
"""The payloads of delayed messages, and their due times in hours since the epoch."""


async def put(site, topic=TOPIC, /, *, together=False, options=None, **values) -> None:
    async with await site.client.create_producer(topic) as producer:
        for key, value in values.items():
            data = TOMBSTONE if value is None else value.encode()
            sent = producer.send(data, partition_key=key, **options or {})
            if not together:
                await sent


async def table(site, topic=TOPIC) -> dict[str, str]:
    async with await site.client.create_table_view(topic) as view:
        return {key: value.decode() for key, value in view.items()}


async def compact(site, topic=TOPIC) -> None:
    async def is_done() -> bool:
        return (await site.admin.topics.stats(topic)).compaction.status == "SUCCESS"

    await site.admin.topics.compact(topic)
    await eventually(is_done)


async def trim(site, topic=TOPIC) -> None:
    """Let retention delete the whole log, which must be consumed and replicated."""
    stats = await site.admin.topics.stats(topic)
    for part in stats.partitions or (stats,):
        loaded = await site.node.broker.existing_topic(part.topic)
        await loaded.log.managed.roll()

        async def is_empty(loaded=loaded) -> bool:
            await loaded.maintain()
            return not loaded.log.managed.entries

        await eventually(is_empty)


async def consume_all(site, topic=TOPIC) -> None:
    await site.admin.subscriptions.clear_backlog(topic, "s")


async def compact_and_trim(site, *others, topic=TOPIC) -> None:
    await consume_all(site, topic)
    await settle(site, *others, topic=topic)
    await compact(site, topic)
    await trim(site, topic)


async def backlog(site, name="s") -> int:
    return (await site.admin.subscriptions.stats(TOPIC, name)).backlog_messages


@asynccontextmanager
async def added(name, folder, *everyone):
    site = Restorable(name, folder)
    await site.start()
    try:
        await introduce(site, *everyone)
        names = ",".join(one.name for one in (*everyone, site))
        await everyone[0].set(replication_clusters=names)
        for one in (*everyone, site):

            async def is_listed(one=one) -> bool:
                found = await one.admin.policies.get(namespace=NAMESPACE)
                return found.get("replication_clusters") == names

            await eventually(is_listed)
        await everyone[-1].until_link(lambda link: link.cluster == name and link.connected)
        await eventually(site.links)
        yield site
    finally:
        await site.stop()


@pytest.mark.extended
async def test_a_compaction_at_one_site_makes_the_other_keep_the_values(tmp_path):
    async with two_sites(tmp_path, **SHORT) as (east, west):
        await put(east, **TEN)
        await compact(east)
        await settle(east, west)
        await put(east, k0="2", k1=None)
        await compact_and_trim(east, west)
        await (await west.topic()).maintain()

        assert not (await west.fail_over()).gaps
        assert await table(west) == await table(east) != TEN
        assert (await west.topic()).log.end_ordinal == 12


@pytest.mark.parametrize("compacts_first", [False, True])
@pytest.mark.extended
async def test_both_sites_keep_the_values_when_a_policy_is_removed(tmp_path, compacts_first):
    async with two_sites(tmp_path, compaction_threshold_bytes=1 << 40, **SHORT) as (east, west):
        await east.admin.policies.set({"replicate_subscriptions": False}, topic=TOPIC)
        await east.admin.subscriptions.create(TOPIC, "slow")
        await put(east, **TEN)
        await consume_all(east)
        await settle(east, west)
        if compacts_first:
            await compact(east)
            await settle(east, west)

        await east.set(compaction_threshold_bytes=0)
        for site in (east, west):
            loaded = await site.topic()
            await eventually(lambda loaded=loaded: not loaded.compactor.has_policy)
        await west.admin.subscriptions.create(TOPIC, "local", InitialPosition.Latest)
        await trim(west)
        if not compacts_first:
            await compact(east)
            await settle(east, west)

        assert await table(west) == TEN


@pytest.mark.parametrize("compaction_keys", [8, 1_000])
@pytest.mark.extended
async def test_values_that_a_site_has_deleted_return_without_duplicates(tmp_path, compaction_keys):
    limits = replace(LIMITS, compaction_keys=compaction_keys)
    async with two_sites(tmp_path, limits, **SHORT) as (east, west):
        await east.admin.policies.set({"replicate_subscriptions": False}, topic=TOPIC)
        await eventually(lambda: west.admin.policies.get(topic=TOPIC))
        await east.admin.subscriptions.create(TOPIC, "slow", InitialPosition.Earliest)
        await west.admin.subscriptions.create(TOPIC, "local", InitialPosition.Earliest)
        await put(east, **TEN)
        await consume_all(east)
        await settle(east, west)
        await west.admin.subscriptions.clear_backlog(TOPIC, "local")
        await trim(west)
        assert await table(west) == {}

        await compact(east)
        await settle(east, west)

        assert await table(west) == TEN
        assert await backlog(west) == await backlog(west, "local") == 0
        assert (await east.topic()).log.end_ordinal == 10


@pytest.mark.parametrize("together", [False, True])
@pytest.mark.extended
async def test_a_rebuilt_site_gets_the_latest_values_of_both_sites(tmp_path, together):
    async with two_sites(tmp_path, **SHORT) as (east, west):
        await put(west, w="1", both="1")
        await settle(east, west)
        await put(east, together=together, a="1", gone="1", b="1", both="2", later="1", c="1")
        await put(east, options={"replication_clusters": []}, secret="1")
        await put(east, gone=None, b="2")
        await compact_and_trim(east, west)
        await put(east, a="3", later=None)
        await settle(east, west)

        await west.restore()
        await settle(east, west)

        assert await table(west) == {"a": "3", "b": "2", "both": "2", "c": "1", "w": "1"}
        assert await backlog(west) == await backlog(east) == 2
        await east.admin.subscriptions.create(TOPIC, "new", InitialPosition.Latest)
        await settle(east, west)
        assert await backlog(west, "new") == 0


@pytest.mark.extended
async def test_a_subscription_that_has_not_read_the_values_gets_them_at_the_new_site(tmp_path):
    async with two_sites(tmp_path, **SHORT) as (east, west):
        await put(east, **TEN)
        await compact_and_trim(east, west)
        options = {"read_compacted": True, "initial_position": InitialPosition.Earliest}
        async with await east.client.subscribe(TOPIC, "cache", **options) as consumer:
            await consumer.acknowledge_many([await consumer.receive(WAIT_MS) for _ in range(4)])

        await west.restore()
        await settle(east, west)

        assert not (await west.fail_over()).gaps
        async with await west.client.subscribe(TOPIC, "cache", **options) as consumer:
            keys = [(await consumer.receive(WAIT_MS)).partition_key for _ in range(6)]
        assert keys == [*TEN][4:]


@pytest.mark.extended
async def test_chunked_keyless_and_delayed_messages_reach_a_rebuilt_site(tmp_path):
    def chunk(number: int, time_ms: int) -> bytes:
        fields = {"chunks": 2, "chunk_index": number, "chunked_message_id": b"%d" % time_ms}
        data = b"%d-%d" % (time_ms, number)
        return foreign(*single(data, partition_key=b"big", publish_time_ms=time_ms, **fields))

    pair = [(b"1", {"partition_key": b"a"}), (b"1", {"partition_key": b"b"})]
    async with two_sites(tmp_path, **SHORT) as (east, west):
        await put(east, big="small")
        topic = await east.topic()
        for stored in (chunk(0, 1), chunk(1, 1), chunk(0, 2), chunk(1, 2), foreign(*batch(pair))):
            topic.log.append(stored, parse_header(stored).count, lambda _: topic.messages_stored())
        await east.publish("keyless", "keyless")
        await put(east, a="2")
        await put(east, options={"deliver_after": 0.01}, delayed="1")
        await eventually(lambda: topic.log.end_ordinal, 11)
        await compact_and_trim(east, west)

        await west.restore()
        await settle(east, west)

        entries = await (await west.topic()).log.read(BEFORE_FIRST, 100, 1 << 20)
        payloads = [data for entry in entries for data in entry.view().payloads()]
        assert payloads == [b"2-0", b"2-1", b"1", b"keyless", b"keyless", b"2", b"1"]
        assert not (await west.fail_over()).gaps
        assert (await west.topic()).log.end_ordinal == 7


@pytest.mark.extended
async def test_a_restored_site_deletes_a_key_whose_tombstone_is_gone(tmp_path):
    async with two_sites(tmp_path, **SHORT) as (east, west):
        await put(east, gone="1", changed="1", same="1")
        await compact_and_trim(east, west)
        await settle(east, west)
        backup = await west.back_up()
        await put(east, gone=None, changed="2")
        await compact_and_trim(east, west)
        await put(east, last="1")
        await compact_and_trim(east, west)

        await west.restore(backup)
        await settle(east, west)

        expected = {"changed": "2", "same": "1", "last": "1"}
        assert await table(east) == await table(west) == expected
        assert (await east.topic()).log.end_ordinal == 6


@pytest.mark.extended
async def test_a_lost_value_that_returns_does_not_replace_a_newer_one(tmp_path):
    async with two_sites(tmp_path) as (east, west):
        await put(east, first="1")
        await compact(east)
        backup = await east.back_up()
        await put(east, k="lost")
        await settle(east, west)

        await east.restore(backup)
        await put(east, k="new")
        await settle(east, west)

        assert not (await west.fail_over()).gaps
        assert await table(east) == await table(west) == {"first": "1", "k": "new"}
        assert await backlog(east) == await backlog(west) == 3


async def release(site, value: str) -> None:
    """Make the delayed message with this payload due, and wait until it is in the log."""
    topic = await site.topic()
    end = topic.log.end_ordinal
    listed = (await site.admin.schedule.list(TOPIC)).messages
    (found,) = [one for one in listed if one.deliver_at_ms // HOUR_MS == DUE_HOURS[value]]
    await site.admin.schedule.move(TOPIC, found.scheduled_id, site.node.broker.clock.wall_ms())
    await eventually(lambda: topic.log.end_ordinal > end)


async def put_delayed(site, value: str) -> None:
    await put(site, options={"deliver_at": DUE_HOURS[value] * HOUR_MS}, k=value)


async def agreed(east, west) -> str:
    """Fail over, which compares the values, and return that of the key `k` at both sites."""
    await settle(east, west)
    assert not (await west.fail_over()).gaps
    await settle(east, west)
    values = await table(east)
    assert values == await table(west)
    return values["k"]


@pytest.mark.parametrize("writer", ["east", "west"])
@pytest.mark.extended
async def test_a_delayed_message_that_a_restored_site_stores_late_replaces_no_newer_value(
    tmp_path, writer
):
    async with two_sites(tmp_path) as (east, west):
        await put(east, first="1")
        await compact(east)
        await put_delayed(east, "delayed")
        await settle(east, west)
        backup = await east.back_up()
        await settle(east, west)
        await release(east, "delayed")
        await settle(east, west)
        await put(east if writer == "east" else west, k="newer")
        await settle(east, west)

        await east.restore(backup)
        await settle(east, west)
        if await east.admin.schedule.count(TOPIC):
            await release(east, "delayed")

        assert await agreed(east, west) == "newer"
        assert await backlog(east) == await backlog(west) == 3


@pytest.mark.extended
async def test_a_delayed_message_replaces_an_older_value_that_arrives_late(tmp_path, monkeypatch):
    monkeypatch.setattr("broker.topic.replication.value_table.LATE_MS", 0)
    async with two_sites(tmp_path) as (east, west):
        await put(east, first="1")
        await compact(east)
        await put_delayed(east, "delayed")
        await settle(east, west)
        await east.cut_off(west)
        await west.cut_off(east)
        await put(east, k="older")
        await release(east, "delayed")
        await release(west, "delayed")

        assert await agreed(east, west) == "delayed"


@pytest.mark.extended
async def test_sites_that_stored_delayed_messages_in_opposite_orders_agree(tmp_path):
    async with two_sites(tmp_path) as (east, west):
        await put(east, first="1")
        await compact(east)
        await put_delayed(east, "delayed")
        await put_delayed(east, "other")
        await settle(east, west)
        await east.cut_off(west)
        await west.cut_off(east)
        for site, order in ((east, ("delayed", "other")), (west, ("other", "delayed"))):
            for value in order:
                await release(site, value)

        assert await agreed(east, west) in DUE_HOURS
        assert await backlog(east) == await backlog(west) == 3


@pytest.mark.extended
async def test_sites_that_wrote_a_key_at_once_agree_after_a_failover(tmp_path):
    async with two_sites(tmp_path) as (east, west):
        await put(east, first="1")
        await compact(east)
        await settle(east, west)
        await east.cut_off(west)
        await west.cut_off(east)
        await put(east, k="earlier", gone="1")
        await put(west, k="later", gone=None)
        await introduce(east, west)

        assert not (await east.fail_over()).gaps
        assert await table(east) == await table(west) == {"first": "1", "k": "later"}


@pytest.mark.parametrize("topology", ["mesh", "ring"])
@pytest.mark.extended
async def test_a_third_site_gets_each_value_once(tmp_path, topology):
    async with two_sites(tmp_path, **SHORT, replication_topology=topology) as (east, west):
        await put(east, a="1", b="1")
        await settle(east, west)
        await put(west, b="2", c="1")
        await compact_and_trim(west, east)
        await compact_and_trim(east, west)

        async with added("north", tmp_path, east, west) as north:
            await settle(east, west, north)

            assert await table(north) == {"a": "1", "b": "2", "c": "1"}
            assert (await north.topic()).log.end_ordinal == 3
            assert (await east.topic()).log.end_ordinal == 4
            assert not (await north.fail_over()).gaps


@pytest.mark.extended
async def test_an_interrupted_transfer_continues(tmp_path, monkeypatch):
    limits = replace(LIMITS, replication=replace(LIMITS.replication, frame_bytes=1))
    async with two_sites(tmp_path, limits, **SHORT) as (east, west):
        await put(east, **TEN)
        await compact_and_trim(east, west)
        send, frames = ValueSender._send, []

        async def failing(self, *arguments) -> None:
            await send(self, *arguments)
            frames.append(arguments)
            if len(frames) in (3, 6):
                raise ConnectionFailed("interrupted")

        monkeypatch.setattr(ValueSender, "_send", failing)
        await west.restore()
        await settle(east, west)

        assert await table(west) == TEN
        assert len(frames) == (await west.topic()).log.end_ordinal == 10


@pytest.mark.extended
async def test_a_truncated_site_stays_empty_and_the_failover_says_so(tmp_path):
    async with two_sites(tmp_path, **SHORT) as (east, west):
        await put(east, **TEN)
        await compact_and_trim(east, west)
        await settle(east, west)

        await west.admin.topics.truncate(TOPIC)

        [gap] = (await west.fail_over()).gaps
        assert "compacted values that west lacks: 10" in gap
        assert (await table(east), await table(west)) == (TEN, {})


@pytest.mark.extended
async def test_values_that_have_expired_at_one_site_are_neither_sent_nor_missed(
    tmp_path, monkeypatch
):
    policies = {**SHORT, "retention_minutes": 1, "retention_deletes_compacted": True}
    async with two_sites(tmp_path, **policies) as (east, west):
        await put(east, **TEN)
        await consume_all(east)
        await compact(east)
        await settle(east, west)
        await compact(west)
        await (await west.topic()).log.managed.roll()
        clock = west.node.broker.clock
        with monkeypatch.context() as ahead:
            ahead.setattr(clock, "wall_ms", lambda now=clock.wall_ms: now() + 600_000)

            async def has_expired() -> bool:
                topic = await west.topic()
                await topic.maintain()
                return not (topic.log.compacted_run or topic.log.managed.entries)

            await eventually(has_expired)

        assert not (await west.fail_over()).gaps
        assert (await table(east), await table(west)) == (TEN, {})


@pytest.mark.extended
async def test_a_site_that_starts_at_the_latest_message_gets_no_values(tmp_path):
    async with two_sites(tmp_path, **SHORT, replication_start="latest") as (east, west):
        await put(east, **TEN)
        await compact_and_trim(east, west)

        async with added("north", tmp_path, east, west) as north:
            await settle(east, west, north)

            assert {link.cluster: link.missing_values for link in await east.links()} == {
                "west": 0,
                "north": 10,
            }
            assert await table(north) == {}


@pytest.mark.extended
@pytest.mark.parametrize("sizes", [(4, 2), (1, 3, 2)])
async def test_rebuilt_sites_get_the_values_of_a_resized_topic_in_order(tmp_path, sizes):
    async with two_sites(tmp_path, **SHORT) as (east, west):
        await east.admin.topics.create(PRICES, sizes[0])
        await east.admin.subscriptions.create(PRICES, "s", InitialPosition.Earliest)
        await put(east, PRICES, together=True, **TEN)
        for size in sizes[1:]:
            await east.admin.topics.resize(PRICES, size)
            changes = {key: str(size) if key < "k5" else None for key in [*TEN][1:]}
            await put(east, PRICES, together=True, **changes)
        await compact(east, PRICES)
        await compact_and_trim(east, west, topic=PRICES)
        expected = {"k0": "1", "k1": "2", "k2": "2", "k3": "2", "k4": "2"}

        for site in (west, east):
            await site.restore()
            await settle(east, west, topic=PRICES)

            assert await table(site, PRICES) == expected
            assert not (await site.fail_over()).gaps


@pytest.mark.extended
async def test_a_terminated_topic_accepts_a_peers_resize_without_a_change(tmp_path):
    async with two_sites(tmp_path, **SHORT) as (east, west):
        await west.admin.topics.create(PRICES, 2)
        await west.admin.topics.terminate(PRICES)
        shape = TopicShape(PRICES, 0, {}, Layout(3, 1, versions=(("east", 1),)))

        await east.node.broker.parts.site.dialer.share_layout("west", shape)

        assert (await west.admin.topics.get(PRICES)).partitions == 2


@pytest.mark.extended
async def test_aborted_messages_are_neither_values_nor_a_missing_backlog(tmp_path):
    async with two_sites(tmp_path) as (east, west):
        await put(east, k="kept")
        async with await east.client.create_producer(TOPIC) as producer:
            transaction = east.client.transaction()
            await producer.send(b"aborted", partition_key="k", transaction=transaction)
            await transaction.abort()
        await compact(east)

        status = await west.fail_over()

        assert (status.gaps, status.incomplete_subscriptions) == ((), 0)
        assert await table(west) == {"k": "kept"}
