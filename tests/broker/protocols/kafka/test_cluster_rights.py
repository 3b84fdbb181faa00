"""The calls that need a right on the cluster, authorized operations, and client quotas."""

import pytest

from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import acls, cluster, inspection, maintenance, quotas, topics
from broker.protocols.kafka.topics import BROKER, DELETE, SET
from tenants.acl_index import CLUSTER_NAME, OPERATIONS
from tests.broker.access.guarded import client
from tests.broker.protocols.kafka.admin_requests import producers, sizes
from tests.broker.protocols.kafka.secured import grant, logged_in, node
from tests.sim.kafka.wire import batch, produce
from tests.support.waiting import eventually

__all__ = ["node"]

TOPIC, CLUSTER = 2, 4
REFUSED = KafkaCode.CLUSTER_AUTHORIZATION_FAILED
DEFAULT_USER = [quotas.Entity("user", None)]


async def permit(node, operation: str, kind: int = CLUSTER, is_denied: bool = False) -> None:
    name, code = CLUSTER_NAME if kind == CLUSTER else "t", 2 + OPERATIONS.index(operation)
    new = acls.NewAcl(kind, name, 3, "User:tool", "*", code, 3 - is_denied)
    async with logged_in(node, "boss") as boss:
        assert not (await boss.call(acls.CreateAclsRequest([new]))).results[0].error


def names_of(bits: int) -> set[str]:
    return {name for code, name in enumerate(OPERATIONS, 2) if bits >> code & 1}


@pytest.mark.parametrize(
    ("request_", "operation"),
    [
        (inspection.DescribeLogDirsRequest(), "describe"),
        (inspection.ListConfigResourcesRequest(), "describe_configs"),
        (quotas.DescribeClientQuotasRequest(), "describe_configs"),
        (maintenance.ListPartitionReassignmentsRequest(), "describe"),
        (maintenance.ElectLeadersRequest(), "alter"),
        (maintenance.AlterPartitionReassignmentsRequest(), "alter"),
    ],
    ids=lambda one: one if isinstance(one, str) else type(one).__name__,
)
async def test_a_call_needs_its_acl_on_the_cluster(node, request_, operation):
    async def error() -> int:
        return (await tool.call(request_)).error

    await permit(node, "all", TOPIC)
    async with logged_in(node, "tool") as tool:
        assert await error() == REFUSED
        await permit(node, operation)
        await eventually(error, 0)
        await permit(node, operation, is_denied=True)
        await eventually(error, REFUSED)


async def test_a_grant_on_one_topic_allows_only_what_it_did_before(node):
    await grant(node, "tool", ["produce"], topic="persistent://shop/sales/t")

    async with logged_in(node, "tool") as tool:
        assert not (await tool.call(maintenance.ElectLeadersRequest())).error
        assert not (await tool.call(maintenance.ListPartitionReassignmentsRequest())).error
        assert not (await producers(tool)).error
        assert (await tool.call(inspection.DescribeLogDirsRequest())).error == REFUSED
        assert (await tool.call(maintenance.AlterPartitionReassignmentsRequest())).error == REFUSED


async def test_the_sizes_omit_a_topic_that_an_acl_hides(node):
    await permit(node, "describe")
    async with logged_in(node, "tool") as tool:
        await eventually(lambda: sizes(tool), {("t", 0): 0})

        await permit(node, "all", TOPIC, is_denied=True)

        await eventually(lambda: sizes(tool), {})


async def test_authorized_operations_follow_acls_and_grants(node):
    async def operations(role: str) -> tuple[set[str], set[str]]:
        async with logged_in(node, role) as raw:
            request = cluster.MetadataRequest([cluster.WantedTopic(name="t")], False, True, True)
            found = await raw.call(request, 10)
            described = await raw.call(cluster.DescribeClusterRequest(True))
        assert described.operations == found.operations
        return names_of(found.topics[0].operations), names_of(found.operations)

    await permit(node, "write", TOPIC)
    await permit(node, "create")
    await eventually(lambda: operations("tool"), ({"write", "describe", "create"}, set()))
    async with logged_in(node, "tool") as tool:
        assert (await producers(tool)).error == KafkaCode.TOPIC_AUTHORIZATION_FAILED
    await permit(node, "alter")

    await eventually(
        lambda: operations("tool"),
        ({"write", "describe", "create"}, {"alter", "describe", "create"}),
    )
    assert await operations("app") == (
        {"write", "describe", "describe_configs"},
        {"describe", "idempotent_write"},
    )
    assert [*map(len, await operations("boss"))] == [8, 7]


async def alter(raw, changes: dict, entity=DEFAULT_USER, only_check: bool = False) -> int:
    listed = [quotas.QuotaChange(key, value or 0, value is None) for key, value in changes.items()]
    request = quotas.AlterClientQuotasRequest([quotas.QuotaChanges(entity, listed)], only_check)
    return (await raw.call(request)).entries[0].error


async def described(raw, *filters: tuple) -> dict[str, float]:
    request = quotas.DescribeClientQuotasRequest([quotas.QuotaFilter(*one) for one in filters])
    found = (await raw.call(request)).quotas
    assert all(one.entity == DEFAULT_USER for one in found)
    return {x.key: x.value for one in found for x in one.values}


async def test_the_quotas_of_the_default_user_are_the_rates_of_the_tenant(node):
    rates = {"producer_byte_rate": 1_000, "consumer_byte_rate": 2_000}
    async with logged_in(node, "root") as root, logged_in(node, "boss") as boss:
        assert await alter(boss, rates) == REFUSED
        assert not await alter(root, rates, only_check=True) and not await described(boss)

        assert not await alter(root, rates)

        assert await described(boss) == await described(boss, ("user", 1)) == rates
        assert not await described(boss, ("user", 0, "app"))
        assert not await described(boss, ("client-id", 2))
        async with client(node, "root") as sdk:
            limits = await sdk.admin.tenants.get_limits("shop")
        assert (limits.publish_rate_bytes, limits.dispatch_rate_bytes) == (1_000, 2_000)
        response = await boss.call(produce("t", batch(bytes(9_000))))
        assert response.throttle_ms > 5_000
        assert not await alter(root, {"producer_byte_rate": None, "request_percentage": None})
        assert await described(root) == {"consumer_byte_rate": 2_000}


async def test_a_quota_that_no_rate_can_honour_is_refused_with_the_rest_of_its_entity(node):
    valid, user = {"consumer_byte_rate": 5}, quotas.Entity("user", "app")
    async with logged_in(node, "root") as root:
        for changes, entity in (
            ({}, [user]),
            ({}, [quotas.Entity("client-id", None)]),
            ({}, [*DEFAULT_USER, quotas.Entity("client-id", "c")]),
            ({}, []),
            ({"request_percentage": 50}, DEFAULT_USER),
            *(({"producer_byte_rate": x}, DEFAULT_USER) for x in (0, -1, 1.5, 1e30, float("nan"))),
        ):
            assert await alter(root, valid | changes, entity) == KafkaCode.INVALID_REQUEST

        assert not await described(root)
        assert not await alter(root, {"producer_byte_rate": None}, [user])


async def test_the_throttles_of_a_broker_can_be_cleared_but_not_set(node):
    """kafka-reassign-partitions clears them whenever it verifies a reassignment."""

    async def error(operation: int = DELETE) -> int:
        change = topics.ConfigChange("leader.replication.throttled.rate", operation, "1")
        resource = topics.ConfigChanges(BROKER, "1", [change])
        response = await tool.call(topics.IncrementalAlterConfigsRequest([resource]))
        return response.resources[0].error

    async with logged_in(node, "tool") as tool:
        assert await error() == REFUSED
        await permit(node, "alter_configs")
        await eventually(error, 0)
        assert await error(SET) == KafkaCode.INVALID_REQUEST
