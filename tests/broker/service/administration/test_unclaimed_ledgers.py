"""After a metadata restore, an operator finds the ledgers written since the backup (R19)."""

from pathlib import Path

import pytest

from broker.service.administration.backups.unclaimed import COMPACTED
from magnetar import Client
from magnetar.errors import InvalidArgument, ResourceExists, ResourceNotFound
from tests.broker.service.administration.unclaimed import LIMIT_S, with_messages
from tests.chaos.traffic import read_log
from tests.support.cluster import COLLECTING_BOOKIE, ClusterOnDisk
from tests.support.waiting import eventually


async def publish(client: Client, topic: str, count: int) -> list[bytes]:
    sent = [f"{topic} {number}".encode() for number in range(count)]
    producer = await client.create_producer(topic, f"{topic}-app")
    await (await producer.send_many(sent))
    await producer.close()
    return sent


@pytest.mark.extended
async def test_topics_newer_than_a_backup_are_adopted_or_dropped(tmp_path: Path) -> None:
    async with ClusterOnDisk(tmp_path, bookie=COLLECTING_BOOKIE) as cluster:
        async with Client(cluster.service_url) as client:
            old = await publish(client, "old", 10)
            backup = await cluster.backup()
            salaries = await publish(client, "salaries", 20)
            await publish(client, "patients", 30)

        await cluster.restore(backup, crash=False)

        async with Client(cluster.service_url) as client:
            ledgers = client.admin.ledgers
            news = await publish(client, "news", 10)
            first, second = await with_messages(client, 2)
            assert (first.producer, second.producer) == ("salaries-app", "patients-app")
            with pytest.raises(ResourceExists):
                await ledgers.adopt([first.ledger_id], "news")
            with pytest.raises(InvalidArgument, match=r"not consecutive.*into separate topics"):
                await ledgers.adopt([first.ledger_id, second.ledger_id], "both")
            await with_messages(client, 2)
            assert await ledgers.adopt([first.ledger_id], "salaries") == 20
            assert await ledgers.drop([second.ledger_id]) == 1
            with pytest.raises(ResourceNotFound):
                await ledgers.drop([second.ledger_id])
            salaries += await publish(client, "salaries", 5)
        assert await read_log(cluster.service_url, "salaries") == salaries
        assert await read_log(cluster.service_url, "news") == news
        assert await read_log(cluster.service_url, "old") == old


@pytest.mark.extended
@pytest.mark.parametrize("with_log", [False, True])
async def test_compacted_messages_are_adopted(tmp_path: Path, with_log: bool) -> None:
    async with ClusterOnDisk(tmp_path, bookie=COLLECTING_BOOKIE) as cluster:
        backup = await cluster.backup()
        async with Client(cluster.service_url) as client, client.create_producer("t") as producer:
            for key, value in ("a1", "b1", "a2"):
                await producer.send(value.encode(), partition_key=key)
            await client.admin.topics.compact("t")

            async def is_compacted() -> bool:
                return (await client.admin.topics.stats("t")).compaction.status == "SUCCESS"

            await eventually(is_compacted, timeout_s=LIMIT_S)
            await producer.send(b"2", partition_key="b")

        await cluster.restore(backup, crash=False)

        async with Client(cluster.service_url) as client:
            found = await with_messages(client, 1, COMPACTED)
            found += await with_messages(client, 1) if with_log else []
            adopted = await client.admin.ledgers.adopt([one.ledger_id for one in found], "t")
            await (await client.create_producer("t")).send(b"1", partition_key="c")
            view = await client.create_table_view("t")

            assert adopted == 2 + with_log
            assert dict(view) == {"a": b"2", "b": b"2" if with_log else b"1", "c": b"1"}
