"""Compacted topics, groups, users and ACLs at a site of this tree and one of release 0.3.0."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from contextlib import ExitStack
from random import Random

import pytest

from magnetar import Client
from magnetar.admin.acl_values import Acl, AclFilter
from magnetar.runtime.network import Address
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.processes import start, stop
from tests.broker.protocols.kafka.raw import connected
from tests.compatibility.mixed import NAMESPACE, join
from tests.releases import unpack
from tests.sim.kafka import wire
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
OLDER_READER = """
import sys, magnetar.sync
with magnetar.sync.Client(sys.argv[1]) as client:
    reader = client.create_reader("images", magnetar.InitialPosition.Earliest)
    print(*(len(reader.read_next(30_000).data) for _ in range(2)))
"""


@pytest.fixture
def kafka_ports():
    return {"old": free_port(), "new": free_port()}


@pytest.fixture
def urls(tmp_path, kafka_ports):
    older = unpack("0.3.0", tmp_path)
    found = {}
    with ExitStack() as stack:
        for name, more in (("old", older), ("new", {})):
            port = free_port()
            command = magnetar("standalone", f"--data={tmp_path / name}", f"--port={port}")
            command += f"--http-port={free_port()}", f"--kafka-port={kafka_ports[name]}"
            child = start(name, command, tmp_path / f"{name}.log", {**tree_environment(), **more})
            stack.callback(stop, [child])
            child.wait_until_ready(READY)
            found[name] = f"magnetar://{LOOPBACK}:{port}"
        yield found


async def fail_over(client, target):
    found = []

    async def is_done() -> bool:
        found.append(await client.admin.clusters.failover(NAMESPACE, target))
        return not found[-1].waiting

    await eventually(is_done, timeout_s=90)
    return found[-1]


@pytest.mark.parametrize(
    ("source", "target", "asked"),
    [("new", "old", "old"), ("new", "old", "new"), ("old", "new", "new")],
)
async def test_a_failover_says_that_values_may_be_missing(urls, source, target, asked):
    async with Client(urls[source]) as active, Client(urls[target]) as standby:
        clients = {source: active, target: standby}
        await join(clients, urls, source)
        async with await active.create_producer("prices") as producer:
            await producer.send(b"1", partition_key="apple")
        await active.admin.topics.compact("prices")
        await eventually(lambda: standby.admin.policies.get(namespace=NAMESPACE), timeout_s=90)

        [gap] = (await fail_over(clients[asked], target)).gaps

        assert f"{target} may lack compacted values" in gap
        async with await standby.create_table_view("prices") as prices:
            assert dict(prices) == {"apple": b"1"}


async def test_a_failover_says_that_the_older_site_lacks_the_offsets_of_groups(urls, kafka_ports):
    async with (
        Client(urls["new"]) as new,
        Client(urls["old"]) as old,
        connected(Address(LOOPBACK, kafka_ports["new"])) as raw,
    ):
        await join({"new": new, "old": old}, urls, "new")
        await new.admin.policies.set({"replicate_subscriptions": True}, namespace=NAMESPACE)
        await new.admin.topics.create("t")
        await raw.produce("t", wire.batch(b"a", b"b"))
        assert not await raw.commit("g", "t", 1)

        async def is_reported() -> bool:
            return any(
                "groups" in x.waiting for x in (await new.admin.topics.stats("t")).replication
            )

        await eventually(is_reported, timeout_s=90)

        [gap] = (await fail_over(new, "old")).gaps

        assert "the offsets of consumer groups are not replicated" in gap
        stats = await old.admin.topics.stats("t")
        assert (stats.messages, stats.subscriptions) == (2, ())


async def test_a_failover_says_that_the_older_site_lacks_users_and_acls(urls):
    async with Client(urls["new"]) as new, Client(urls["old"]) as old:
        await join({"new": new, "old": old}, urls, "new")
        denial = Acl("User:alice", "all", "topic", "salaries", permission="deny")
        await new.admin.acls.create(NAMESPACE, [denial])
        await new.admin.users.create("alice", "a password", tenant="public")

        acls, users = (await fail_over(new, "old")).warnings

        assert "old ignores the ACLs of public/default" in acls
        assert "old lacks 1 of the users that public has in new, such as 'alice'" in users
        assert (await fail_over(new, "new")).warnings == ()
        assert await new.admin.acls.list(NAMESPACE) == (denial,)

        await new.admin.acls.delete(NAMESPACE, AclFilter(principal="User:alice"))
        await new.admin.users.delete("alice", tenant="public")
        assert (await fail_over(new, "old")).warnings == ()


async def test_the_older_site_gets_a_large_message_and_keeps_sharing_policies(urls, tmp_path):
    name, large = "max_message_size_bytes", Random(1).randbytes(23 << 20)
    async with Client(urls["new"]) as new, Client(urls["old"]) as old:
        await new.admin.policies.set({name: 24 << 20, "retention_minutes": -1}, namespace=NAMESPACE)
        await join({"new": new, "old": old}, urls, "new")
        async with await new.create_producer("images") as producer:
            await producer.send(large)
            await producer.send(b"last")
        await eventually(lambda: old.admin.policies.get(namespace=NAMESPACE), timeout_s=90)

        assert not (await fail_over(new, "old")).gaps

        assert (await old.admin.policies.get(namespace=NAMESPACE))[name] == 8 << 20
        assert (await new.admin.policies.get(namespace=NAMESPACE))[name] == 24 << 20
    older = {"PYTHONPATH": f"{tmp_path}:{tmp_path / 'client'}", "PYTHONSAFEPATH": "1"}
    for url in urls.values():
        command = [sys.executable, "-c", OLDER_READER, url]
        sizes = await asyncio.to_thread(subprocess.check_output, command, env=older, timeout=60)
        assert sizes.split() == [b"%d" % len(large), b"4"]
