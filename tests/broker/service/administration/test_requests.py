"""Administration works only inside a request, which limits, times out, authorizes and audits."""

import asyncio
import logging

import pytest

from broker.access.context import current_principal
from broker.access.rules import Resource
from broker.api.requests import Principal
from broker.service.administration.operations import AdministrationApi, Topics
from broker.service.administration.requests import AuditEntry
from broker.settings import AdministrationLimits
from magnetar import Client
from magnetar.errors import NotOwner, Unauthorized
from magnetar.topic import TopicName
from tests.broker.administered import AdminServed, admin_served
from tests.broker.world import world

CALLER = Principal("console", "ops")


def request(broker: AdminServed, **options):
    return broker.administration.request(
        CALLER, Topics.delete, Resource(), **{"audit": None, **options}
    )


async def ended_api(broker: AdminServed) -> AdministrationApi:
    async with request(broker) as api:
        return api


async def test_a_request_is_the_only_way_to_the_operations() -> None:
    async with world() as made, admin_served(made) as broker:
        assert [name for name in dir(broker.administration) if name[0] != "_"] == ["request"]
        api = await ended_api(broker)
        for group in AdministrationApi.__slots__:
            with pytest.raises(Unauthorized, match="has no principal"):
                getattr(api, group)


async def test_a_policy_change_without_a_principal_is_refused() -> None:
    async with world() as made, admin_served(made) as broker, Client(broker.url) as client:
        before = await client.admin.namespaces.get("public/default")
        async with request(broker) as api:
            tenants = api.tenants

        with pytest.raises(Unauthorized, match="has no principal"):
            await api.tenants.change_cluster_policies({"retention_minutes": 5})
        with pytest.raises(Unauthorized, match="has no principal"):
            await tenants.change_namespace_policies("public", "default", {"retention_minutes": 5})

        assert await client.admin.namespaces.get("public/default") == before
        assert "retention_minutes" not in await client.admin.policies.get()


async def test_a_local_topic_operation_without_a_principal_is_refused() -> None:
    async with world() as made, admin_served(made) as broker, Client(broker.url) as client:
        await broker.node.broker.parts.locator.open_named("orders")
        api = await ended_api(broker)

        with pytest.raises(Unauthorized, match="has no principal"):
            await api.topics.terminate("orders")
        assert not (await client.admin.topics.stats("orders")).terminated

        async with request(broker) as api:
            await api.topics.terminate("orders")
        assert (await client.admin.topics.stats("orders")).terminated


async def test_a_call_without_a_principal_is_not_forwarded() -> None:
    async with (
        world() as made,
        admin_served(made, "b1") as owner,
        admin_served(made, "b2") as other,
        Client(owner.url) as client,
    ):
        await owner.node.broker.parts.locator.open_named("orders")
        async with request(other) as api:
            topics = api.topics

        with pytest.raises(Unauthorized, match="has no principal"):
            await topics.terminate("orders")
        assert not (await client.admin.topics.stats("orders")).terminated

        async with request(other):
            await topics.terminate("orders")
        assert (await client.admin.topics.stats("orders")).terminated


async def test_the_scanner_finishes_a_deletion_at_another_broker() -> None:
    async with (
        world() as made,
        admin_served(made, "b1") as owner,
        admin_served(made, "b2") as other,
        Client(owner.url) as client,
    ):
        name = (await client.admin.topics.create("orders", 2)).name
        await owner.node.broker.parts.locator.open_named("orders-partition-0")
        await other.node.broker.catalog.close_partitions(TopicName.parse(name))

        await other.resume_deletion(name)

        assert not len(owner.node.broker.registry)


async def test_a_request_that_times_out_is_audited_and_frees_its_slot(caplog) -> None:
    caplog.set_level(logging.INFO, "audit")
    one_call = AdministrationLimits(calls=1)
    async with world() as made, admin_served(made, limits=one_call) as broker:
        with pytest.raises(TimeoutError):
            async with request(broker, audit=AuditEntry("Delete", "orders"), timeout_s=0):
                assert current_principal.get() is CALLER
                with pytest.raises(NotOwner, match="limit of administration calls"):
                    await ended_api(broker)
                await asyncio.Event().wait()

        assert current_principal.get(None) is None
        await ended_api(broker)
    (line,) = (one.getMessage() for one in caplog.records if one.name == "audit")
    assert line.startswith("Delete: orders by ops from console: cut off")
