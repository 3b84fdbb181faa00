"""Internal topics in a cluster with a broker of this tree and one of the previous release."""

from functools import partial

import pytest

from magnetar import Client
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK, free_port
from tests.broker.protocols.kafka.raw import connected
from tests.compatibility.mixed import new_broker, old_cluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
GROUPS = [f"group-{number}" for number in range(32)]


@pytest.fixture
def brokers(tmp_path):
    """Return the gRPC URL and the Kafka address of the old broker, and those of the new one."""
    port = free_port()
    with old_cluster(tmp_path, kafka=True) as old, new_broker(old, f"--kafka-port={port}") as url:
        yield (
            (old.service_url, Address(LOOPBACK, int(old.kafka_servers.rpartition(":")[2]))),
            (url, Address(LOOPBACK, port)),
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
        for client in (old, new):
            assert {one.name for one in (await client.admin.groups.list()).groups} == {*GROUPS}
        await old.close()

        page = await new.admin.topics.list("public/default", include_internal=True)
        owners = {(await new.admin.topics.get(one.name)).owner for one in page.topics}
        assert len(copied) == len(GROUPS) and len(owners - {""}) == 2
        await new.admin.topics.delete("t", force=True)
        await new.admin.namespaces.delete("public/default")
