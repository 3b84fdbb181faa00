"""The cost of the rounds in which clusters share their settings, and what goes first."""

import asyncio
from functools import partial

import pytest

from broker.peers import links, settings_calls, settings_sync
from magnetar.admin.acl_values import Acl
from metadata.tenants import PolicyRepository
from tests.broker.peers.calls import PeerCalls
from tests.broker.peers.sites import sites
from tests.metadata.reads import recorded_reads
from tests.support.long_link import MBIT, LongLink
from tests.support.waiting import eventually

BOTH = {"replication_clusters": "east,west"}
SHOP = {"namespace": "public/shop"}
TTL = {"message_ttl_ms": 5}


@pytest.fixture
def calls(monkeypatch):
    return PeerCalls(monkeypatch)


async def create_shop(site, topics: int) -> list[str]:
    """Give topics their own policies, and only then replicate their namespace."""
    names = [f"persistent://public/shop/t{number}" for number in range(topics)]
    await site.admin.namespaces.create("public/shop")
    for name in names:
        await site.admin.policies.set(TTL, topic=name)
    await site.admin.policies.set(BOTH, **SHOP)
    return names


async def has_policies(site, names) -> bool:
    return await PolicyRepository(site.node._store).topics("public", "shop") == sorted(names)


async def until_idle(calls) -> None:
    """Wait until the last two calls of each site have carried no settings."""
    calls.made.clear()
    await eventually(lambda: len(calls.made) >= 4 and not any(x.names for x in calls.made[-4:]))


@pytest.mark.extended
async def test_idle_rounds_read_no_settings_and_send_one_digest(calls):
    async with sites("east", "west") as (east, west):
        names = await create_shop(east, topics=40)
        await east.admin.namespaces.create("public/single", TTL)
        await east.admin.policies.set(BOTH, topic="public/single/t")
        await eventually(lambda: has_policies(west, names))
        await until_idle(calls)
        for site in (east, west):
            await site.node.broker.inventory.settle()
            await site.node.broker.parts.replication_scanner.scan()
        reads = [recorded_reads(site.node._store) for site in (east, west)]

        await until_idle(calls)

        folders = ("/tenants", "/policies", "/deleted")
        assert [path for some in reads for path in some if path.startswith(folders)] == []
        assert max(call.request.ByteSize() for call in calls.made) < 32


@pytest.mark.extended
async def test_the_settings_of_many_topics_cross_in_few_calls(calls):
    async with sites("east", "west") as (east, west):
        names = await create_shop(east, topics=100)
        await eventually(lambda: has_policies(west, names))

    sent = [call for call in calls.made if call.names and call.request.from_cluster == "east"]
    assert 1 <= len(sent) <= 3


@pytest.mark.extended
async def test_a_revocation_passes_a_repair_that_is_stuck_in_its_first_batch(calls, monkeypatch):
    monkeypatch.setattr(settings_calls, "FIRST_BATCH_BYTES", 1_000)
    monkeypatch.setattr(settings_calls, "MAX_BATCH_BYTES", 1_000)
    is_stuck = asyncio.Event()
    goes_on = asyncio.Event()

    async def hold_topics(call):
        if any("://" in name for name in call.names):
            is_stuck.set()
            await goes_on.wait()

    async with sites("east", "west") as (east, west):
        names = await create_shop(east, topics=40)
        grants = await east.admin.permissions.grant("leaver", ["produce"], **SHOP)
        await eventually(lambda: west.admin.permissions.list(**SHOP), grants)
        await eventually(lambda: has_policies(west, names))
        calls.before = hold_topics
        for name in names:
            await PolicyRepository(west.node._store).delete_topic(name)
        await eventually(is_stuck.is_set)
        settings_sync.INTERVAL_S = 3_600  # `sites` restores it
        await east.admin.policies.set(TTL, **SHOP)  # ends the wait with the former interval
        await eventually(lambda: west.admin.policies.get(**SHOP), BOTH | TTL)

        await east.admin.permissions.revoke("leaver", **SHOP)

        await eventually(lambda: west.admin.permissions.list(**SHOP), ())
        goes_on.set()
        await eventually(lambda: has_policies(west, names))
        assert max(call.request.ByteSize() for call in calls.made) < 1_100


@pytest.mark.extended
async def test_a_peer_that_loses_the_same_settings_twice_is_repaired(calls):
    async with sites("east", "west") as (east, west):
        names = await create_shop(east, topics=40)
        for _ in range(2):
            await eventually(partial(has_policies, west, names))
            await PolicyRepository(west.node._store).delete_topic(names[-1])
        await eventually(lambda: west.admin.policies.get(topic=names[-1]), TTL)


@pytest.mark.extended
async def test_a_large_namespace_crosses_a_slow_link_in_parts_with_its_denial_first(
    calls, monkeypatch
):
    monkeypatch.setattr(links, "CALL_S", 0.2)  # less than a part needs
    monkeypatch.setattr(settings_calls, "MAX_BATCH_BYTES", settings_calls.FIRST_BATCH_BYTES)
    denial = Acl("User:*", "read", "topic", "salaries", permission="deny")
    acls = [Acl(f"User:{number:0100}", "read", "topic", "orders") for number in range(600)]
    link = LongLink(round_trip_s=0.02, rate_bytes=MBIT)

    async def count_acls(site) -> int:
        return len(await site.admin.acls.list("public/shop"))

    async with (
        sites("east", "west", joined=False) as (east, west),
        link.port_to(west.node.address.port) as port,
    ):
        await west.admin.clusters.create("east", east.url)
        await east.admin.clusters.create("west", f"magnetar://127.0.0.1:{port}")
        await east.admin.namespaces.create("public/shop")
        await east.admin.acls.create("public/shop", [*acls, denial])

        await east.admin.policies.set(BOTH, **SHOP)

        await eventually(lambda: count_acls(west), 601)
        assert await count_acls(east) == 601
    sent = [call.request for call in calls.made if "public/shop" in call.names]
    assert "salaries" in str(sent[0])
    assert max(request.ByteSize() for request in sent) < 40_000
