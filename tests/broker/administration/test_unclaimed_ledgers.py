"""After a metadata restore, an operator finds the ledgers written since the backup (R19)."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from broker.administration.unclaimed import MESSAGES
from magnetar import Client
from magnetar.admin.values import UnclaimedLedger
from magnetar.errors import InvalidArgument, ResourceExists, ResourceNotFound
from tests.chaos.traffic import read_log
from tests.features.embedded_cluster import BOOKIES, BROKERS, EmbeddedCluster
from tests.metadata.backups import copy_of, restored

LIMIT_S = 60.0


async def publish(client: Client, topic: str, count: int) -> list[bytes]:
    sent = [f"{topic} {number}".encode() for number in range(count)]
    producer = await client.create_producer(topic, f"{topic}-app")
    await (await producer.send_many(sent))
    await producer.close()
    return sent


async def with_messages(client: Client, count: int) -> list[UnclaimedLedger]:
    """Once bookies have found so many ledgers with messages."""
    async with asyncio.timeout(LIMIT_S):
        while True:
            found = await client.admin.ledgers.unclaimed()
            wanted = [one for one in found if one.holds == MESSAGES]
            if len(wanted) == count:
                return wanted
            await asyncio.sleep(0.1)


async def restore(cluster: EmbeddedCluster, backup: dict[str, bytes]) -> None:
    """Stop everything, put the backup in place, start everything."""
    for name in (*BROKERS, *BOOKIES):
        await cluster._stop(name)
    assert cluster.metadata is not None
    await cluster.metadata.close()
    cluster.metadata = await restored(backup)
    for name in (*BOOKIES, *BROKERS):
        await cluster.restart(name)


async def test_topics_newer_than_a_backup_are_adopted_or_dropped(tmp_path: Path) -> None:
    async with EmbeddedCluster(tmp_path) as cluster:
        assert cluster.metadata is not None
        async with Client(cluster.service_url) as client:
            old = await publish(client, "old", 10)
            backup = await copy_of(cluster.metadata.open_session())
            salaries = await publish(client, "salaries", 20)
            await publish(client, "patients", 30)

        await restore(cluster, backup)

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
