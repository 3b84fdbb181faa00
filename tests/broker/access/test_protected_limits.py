"""What a tenant's administrator meets at the limits that only superusers may change."""

from types import SimpleNamespace

import pytest

from magnetar import AuthenticationBasic
from magnetar.admin.exchange_values import QueuePolicy
from magnetar.errors import Unauthorized
from tests.broker.access.guarded import access, client, prepare

pytestmark = pytest.mark.extended

SALES = "shop/sales"
CAP = QueuePolicy("cap", ".*", {"max-length": 10}, is_operator=True)


@pytest.fixture
async def shop(made):
    async with (
        made.broker("b1", access=access()) as node,
        client(node, "root") as root,
        client(node, "boss") as boss,
    ):
        await prepare(node)
        yield SimpleNamespace(node=node, root=root.admin, boss=boss.admin)


async def test_a_deletion_does_not_remove_an_operator_policy(shop) -> None:
    await shop.root.queues.set_policy(CAP, namespace=SALES)

    with pytest.raises(Unauthorized, match=r"operator policy 'cap'.*superuser"):
        await shop.boss.namespaces.delete(SALES)
    with pytest.raises(Unauthorized, match=r"operator policy 'cap'.*superuser"):
        await shop.boss.topics.delete(f"{SALES}/__exchanges", force=True, allow_internal=True)

    assert [one.name for one in await shop.boss.queues.policies(namespace=SALES)] == ["cap"]
    await shop.root.namespaces.delete(SALES)


async def test_an_ordinary_policy_does_not_keep_a_namespace(shop) -> None:
    await shop.boss.queues.set_policy(QueuePolicy("own", ".*", {"max-length": 9}), namespace=SALES)
    await shop.boss.namespaces.delete(SALES)


async def test_an_import_leaves_out_only_the_operator_policies_that_it_would_change(shop) -> None:
    await shop.root.queues.set_policy(CAP, namespace=SALES)
    await shop.boss.queues.set_policy(QueuePolicy("own", ".*", {"max-length": 9}), namespace=SALES)
    await shop.boss.queues.create("jobs", namespace=SALES)
    document = await shop.boss.exchanges.export_definitions([SALES])

    same = await shop.boss.exchanges.import_definitions(document)
    copy = await shop.boss.exchanges.import_definitions(document, vhosts={SALES: "shop/copy"})

    assert not [one for one in same["left_out"] if "cap" in one]
    assert [one for one in copy["left_out"] if "'cap'" in one and "superuser" in one]
    assert [one.name for one in await shop.boss.queues.policies(namespace="shop/copy")] == ["own"]
    await shop.boss.queues.get("jobs", namespace="shop/copy")


@pytest.mark.parametrize("name", ["max_message_size_bytes", "publish_rate_messages"])
async def test_a_refusal_names_the_policy_and_who_may_change_it(shop, name) -> None:
    await shop.boss.users.create("ann", "a long password", tenant="shop")
    await shop.boss.permissions.grant("ann", ["admin"], tenant="shop")
    login = AuthenticationBasic("shop/ann", "a long password")
    async with client(shop.node, authentication=login) as ann:
        for admin in (shop.boss, ann.admin):
            with pytest.raises(Unauthorized, match=rf"may not change {name}\b.*for superusers"):
                await admin.policies.set({name: 1000, "message_ttl_ms": 5}, namespace=SALES)
        with pytest.raises(Unauthorized, match="ask a superuser"):
            await ann.admin.queues.set_policy(CAP, namespace=SALES)
