"""A standalone server's folder grows into a cluster on ZooKeeper, by the documented commands."""

import asyncio
import json
import signal
import time

import pytest

from magnetar import Client
from server.local.process_cluster import ProcessCluster
from tests.server.commands import run
from tests.server.standalone import standalone  # noqa: F401
from tests.zookeeper_server import zookeeper  # noqa: F401

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


def succeed(*arguments):
    status, printed, errors = run(*map(str, arguments))
    assert status == 0, printed + errors
    return printed


async def exchange(url, sent, received):
    async with Client(url) as client:
        await client.admin.policies.set({"retention_minutes": -1}, namespace="public/default")
        consumer, producer = await client.subscribe("t", "s"), await client.create_producer("t")
        ids = [await producer.send(b"%d" % number) for number in sent]
        messages = [await consumer.receive() for _ in range(received)]
        await asyncio.gather(*map(consumer.acknowledge, messages))
        return ids, [(message.message_id, int(message.data)) for message in messages]


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_messages_keep_their_ids_and_outlive_the_first_disk(
    standalone,  # noqa: F811
    zookeeper,  # noqa: F811
    tmp_path,
    end,
):
    url, file = f"zk://{zookeeper.address}/{tmp_path.name}", tmp_path / "metadata.json"
    where, export = ("--metadata", url), ("metadata", "export", file, "--data", standalone.data)
    standalone.start()
    ids, _ = asyncio.run(exchange(standalone.url, range(20), 5))
    assert "in use by another process" in run(*map(str, export))[2]
    standalone.kill(end)

    assert "0 damaged" in succeed("bookie", "scan", "--data", standalone.data, "--ledgers")
    succeed(*export)
    succeed("metadata", "import", file, *where, "--copies", 3)
    cluster = ProcessCluster(
        tmp_path,
        brokers=1,
        metadata_url=url,
        bookie_options=[
            "--set",
            "repair.check_interval_s=0.3",
            "--set",
            "repair.audit_interval_s=1",
        ],
    )
    first = cluster._bookies[0] = (standalone.data / "bookie/bookie-id").read_text().strip()
    (standalone.data / "bookie").rename(tmp_path / first)
    with cluster:
        more, _ = asyncio.run(exchange(cluster.service_url, [20], 0))
        deadline_s = time.monotonic() + 120
        while (found := run("fsck", *where))[0]:
            assert time.monotonic() < deadline_s, found
        ledger = ids[0].ledger_id
        assert "3 of 3 copies intact" in succeed("ledger", "verify", ledger, *where)
        cluster.kill(first)
        cluster.restart("broker-1")

        _, received = asyncio.run(exchange(cluster.service_url, [], 16))

        assert received == list(zip(ids + more, range(21), strict=True))[5:]
        assert more[0] > ids[-1]
        assert "public/default/t" in succeed("ledger", "inspect", ledger, *where)
        lines = succeed("ledger", "read", ledger, *where, "--first", 3, "--last", 4).splitlines()
        assert [json.loads(line)["payload"] for line in lines] == ["3", "4"]
        assert "there is no ledger 999" in run("ledger", "verify", "999", *where)[2]
