"""Internal topics in a cluster with a broker of this tree and a real one of release 0.3.0."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

import pytest

from magnetar import Client
from magnetar.errors import NotSupported
from magnetar.runtime.network import Address
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from tests.broker.protocols.kafka.raw import connected
from tests.releases import unpack
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
GROUPS = [f"group-{number}" for number in range(32)]


@pytest.fixture
def brokers(tmp_path):
    """Return the gRPC URL and the Kafka address of the old broker, and those of the new one."""
    environment = unpack("0.3.0", tmp_path)
    with ExitStack() as stack:
        old = stack.enter_context(
            ProcessCluster(tmp_path / "cluster", brokers=1, environment=environment, kafka=True)
        )
        port, kafka_port = free_port(), free_port()
        command = magnetar("broker", "--metadata", old.metadata_url, f"--port={port}")
        command += [f"--admin-port={free_port()}", f"--kafka-port={kafka_port}"]
        child = start("new", command, old.directory / "new.log", tree_environment())
        stack.callback(stop, [child])
        child.wait_until_ready(READY)
        yield (
            (old.service_url, Address(LOOPBACK, int(old.kafka_servers.rpartition(":")[2]))),
            (f"magnetar://{LOOPBACK}:{port}", Address(LOOPBACK, kafka_port)),
        )


async def test_both_releases_copy_commits_and_the_namespace_is_deleted(brokers):
    (old_url, old_kafka), (new_url, new_kafka) = brokers
    async with (
        Client(old_url) as old,
        Client(new_url) as new,
        connected(old_kafka) as at_old,
        connected(new_kafka) as at_new,
    ):
        await new.admin.topics.create("t")
        await at_new.metadata("__consumer_offsets")
        await old.admin.exchanges.create("events", "fanout")
        await old.subscribe(pattern="persistent://public/default/.*", subscription_name="all")

        async def commit(group: str) -> bool:
            return 0 in [await raw.commit(group, "t", 0) for raw in (at_old, at_new)]

        for group in GROUPS:
            await eventually(partial(commit, group), timeout_s=90)
        reader, copied = await new.create_reader("__consumer_offsets"), set()
        for _ in range(10 * len(GROUPS)):
            copied.add((await reader.read_next(30_000)).key_bytes)
            if len(copied) == len(GROUPS):
                break
        await old.close()

        page = await new.admin.topics.list("public/default", include_internal=True)
        owners = {(await new.admin.topics.get(one.name)).owner for one in page.topics}
        assert len(copied) == len(GROUPS) and len(owners - {""}) == 2
        await new.admin.topics.delete("t", force=True)
        await new.admin.namespaces.delete("public/default")


async def test_groups_at_the_old_broker_are_reported_as_missing(brokers):
    (_, old_kafka), (new_url, new_kafka) = brokers
    async with (
        Client(new_url) as new,
        connected(old_kafka) as at_old,
        connected(new_kafka) as at_new,
    ):
        await new.admin.topics.create("t")
        coordinators = {}

        async def commit(group: str) -> bool:
            for raw in (at_old, at_new):
                if not await raw.commit(group, "t", 0):
                    coordinators[group] = raw
            return group in coordinators

        async def states() -> dict[str, str]:
            return {one.name: one.state for one in (await new.admin.topics.stats("t")).groups}

        for group in GROUPS:
            await eventually(partial(commit, group), timeout_s=90)
        own = {group for group in GROUPS if coordinators[group] is at_new}
        await eventually(
            states, {group: "empty" * (group in own) for group in GROUPS}, timeout_s=90
        )

        listed = await new.admin.groups.list()
        assert {one.name for one in listed.groups} == own
        assert ["0.3" in reason for reason in listed.page.unanswered.values()] == [True]
        with pytest.raises(NotSupported, match="upgrade it"):
            await new.admin.groups.delete(min({*GROUPS} - own))
