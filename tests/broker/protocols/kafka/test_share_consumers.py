"""The share consumer of confluent-kafka, with the ACLs that Kafka asks for."""

import asyncio
import time

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer
from confluent_kafka import admin as kafka

from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import shares
from tests.broker.protocols.kafka.confluent_calls import acl, call, config
from tests.broker.protocols.kafka.secured import logged_in, node
from tests.broker.protocols.kafka.sharing import (
    EARLIEST,
    configure,
    delete_group,
    moving,
    starts,
    take,
)
from tests.sim.kafka.share_member import ACCEPT, ShareMember, partitions_in
from tests.sim.kafka.wire import batch

pytestmark = pytest.mark.extended

__all__ = ["node"]

RIGHTS = acl("svc", "READ", "GROUP", "g"), acl("svc", "READ", "TOPIC", "t")


async def test_confluent_kafka_accepts_releases_and_rejects(node):
    await call(node, "boss", "create_acls", [*RIGHTS])
    entry = kafka.ConfigEntry(
        "share.auto.offset.reset", "earliest", incremental_operation=kafka.AlterConfigOpType.SET
    )
    configs = kafka.ConfigResource("GROUP", "g", incremental_configs=[entry])
    await call(node, "boss", "incremental_alter_configs", [configs])
    outcomes = {(b"b", 1): AcknowledgeType.RELEASE, (b"c", 1): AcknowledgeType.REJECT}

    def work() -> list:
        seen, deadline_s = [], time.monotonic() + 60
        settings = config(node, "svc", group_id="g", share_acknowledgement_mode="explicit")
        with ShareConsumer(settings) as consumer:
            consumer.subscribe(["t"])
            while len(seen) < 4 and time.monotonic() < deadline_s:
                for one in consumer.poll(0.1):
                    seen.append(key := (one.value(), one.delivery_count()))
                    consumer.acknowledge(one, outcomes.get(key, AcknowledgeType.ACCEPT))
                assert not any(consumer.commit_sync(30).values())
        return seen

    async with logged_in(node, "boss") as boss:
        await boss.produce("t", batch(b"a", b"b", b"c"))

        assert await asyncio.to_thread(work) == [(b"a", 1), (b"b", 1), (b"c", 1), (b"b", 2)]

        assert await starts(boss) == [(3, 0)]
        assert not await delete_group(boss)


async def test_each_request_needs_its_rights(node):
    async with logged_in(node, "svc") as raw, logged_in(node, "boss") as boss:
        member = ShareMember(raw.call, "m")
        member.topic_id = (await boss.metadata("t")).topic_id
        assert (await member.heartbeat("t")).error == KafkaCode.GROUP_AUTHORIZATION_FAILED
        assert (await member.fetch()).error == KafkaCode.GROUP_AUTHORIZATION_FAILED
        await call(node, "boss", "create_acls", [RIGHTS[0]])
        assert (await member.heartbeat("t")).error == KafkaCode.TOPIC_AUTHORIZATION_FAILED
        await call(node, "boss", "create_acls", [acl("svc", "DESCRIBE", "TOPIC", "t")])

        [moved] = (await raw.call(moving(0))).topics[0].partitions
        assert moved.error == KafkaCode.TOPIC_AUTHORIZATION_FAILED
        assert not (await member.heartbeat("t")).error
        [result] = partitions_in(await member.fetch())
        assert result.error == KafkaCode.TOPIC_AUTHORIZATION_FAILED
        assert await starts(boss) == []  # it would keep a backlog
        deleted = await raw.call(
            shares.DeleteOffsetsRequest("g", [shares.TopicOfShareOffsets("t")])
        )
        refused = {deleted.error, await delete_group(raw), await configure(raw, EARLIEST)}
        assert refused == {KafkaCode.GROUP_AUTHORIZATION_FAILED}


async def test_a_member_that_loses_its_right_gives_up_its_records(node):
    await call(node, "boss", "create_acls", [*RIGHTS])
    async with logged_in(node, "svc") as raw, logged_in(node, "boss") as boss:
        member, other = ShareMember(raw.call, "m1"), ShareMember(boss.call, "m2")
        for one in (member, other):
            await one.heartbeat("t")
        await boss.produce("t", batch(b"a"))
        await take(member, 1)

        await call(
            node, "boss", "create_acls", [acl("svc", "READ", "TOPIC", "t", "LITERAL", "DENY")]
        )

        assert await member.acknowledge({0: ACCEPT}) == KafkaCode.TOPIC_AUTHORIZATION_FAILED
        assert [*await take(other, 1)] == [0]
