"""A topic or namespace inherits nothing from a deleted one of the same name."""

import pytest

from broker.service.administration.assembly import administration_of
from magnetar import InitialPosition
from magnetar.errors import ConnectionLoss, MagnetarError, Unauthorized
from magnetar.topic import TopicName
from metadata.tenants import NamespaceRepository, PolicyRepository
from tenants.administration import TenantAdministration
from tenants.topic_settings import delete_topic_settings
from tests.broker.access.guarded import ORDERS, WAIT_MS, access, client, prepare
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

SALES = "shop/sales"
TICKS = f"non-persistent://{SALES}/ticks"


@pytest.fixture
async def node(made):
    async with made.broker("b1", access=access()) as one:
        await prepare(one)
        yield one


@pytest.fixture
async def root(node):
    async with client(node, "root") as one:
        yield one


async def granted_topics(root):
    return [one.topic for one in await root.admin.permissions.list(namespace=SALES)]


@pytest.mark.parametrize("interrupted", [False, True], ids=["whole", "interrupted"])
@pytest.mark.parametrize("partitions", [0, 2])
async def test_grants_end_with_their_topic(node, root, partitions, interrupted, monkeypatch):
    await root.admin.topics.create(ORDERS, partitions)
    for topic in (ORDERS, f"{ORDERS}-2"):
        await root.admin.permissions.grant("contractor", ["consume"], topic=topic)
    if interrupted:

        async def lost(*_):
            raise ConnectionLoss("the metadata store is away")

        broker = node.broker
        _, resume_deletion = administration_of(broker, node._store, broker.clock, node._peers)
        delete = resume_deletion if partitions else broker.lifecycle.delete
        with monkeypatch.context() as patch, pytest.raises(ConnectionLoss):
            patch.setattr(NamespaceRepository, "update", lost)
            if partitions:
                await broker.catalog.close_partitions(TopicName.parse(ORDERS))
            await delete(ORDERS)
        if partitions:
            await delete(ORDERS)
    else:
        await root.admin.topics.delete(ORDERS)
    await (await root.create_producer(ORDERS)).send(b"new")
    assert await granted_topics(root) == ["", f"{ORDERS}-2"]
    async with client(node, "contractor") as former:
        with pytest.raises(Unauthorized):
            await former.subscribe(ORDERS, "s")


async def test_a_late_deletion_leaves_the_successors_settings(made, root):
    async def no():
        return False

    store, name = made.store.open_session(), TopicName.parse(ORDERS)
    await root.admin.permissions.grant("new", ["consume"], topic=ORDERS)
    await TenantAdministration(store).change_topic_policies(name, {"retention_minutes": 1})
    await delete_topic_settings(store, name, no)
    assert ORDERS in await granted_topics(root)
    assert await PolicyRepository(store).topics("shop", "sales") == [ORDERS]


async def test_topic_policies_of_a_half_deleted_namespace_do_not_reach_the_next(made, root):
    store = made.store.open_session()
    tenants, policies = TenantAdministration(store), PolicyRepository(store)
    await tenants.change_topic_policies(TopicName.parse(ORDERS), {"message_ttl_ms": 1})
    with pytest.raises(MagnetarError, match="already exists"):
        await root.admin.namespaces.create(SALES)
    assert await policies.topics("shop", "sales") == [ORDERS]
    await NamespaceRepository(store).delete("shop", "sales")
    await root.admin.namespaces.create(SALES)
    assert await policies.topics("shop", "sales") == []


@pytest.mark.parametrize("noticed", [True, False], ids=["noticed", "re-created at once"])
async def test_a_non_persistent_topic_ends_with_its_namespace(node, root, noticed, monkeypatch):
    if not noticed:
        monkeypatch.setattr(node.broker.parts.maintenance, "follow_policies", lambda: None)
    async with client(node, "boss") as first:
        await first.subscribe(TICKS, "s")
        await (await first.create_producer(TICKS)).send(b"old")
        assert node.broker.registry.get(TICKS) is not None
    await root.admin.namespaces.delete(SALES)
    if noticed:
        await eventually(lambda: node.broker.registry.get(TICKS) is None)
    await root.admin.namespaces.create(SALES)
    consumer = await root.subscribe(TICKS, "new", initial_position=InitialPosition.Earliest)
    await root.admin.permissions.grant("other", ["consume"], namespace=SALES)
    await (await root.create_producer(TICKS)).send(b"new")
    assert (await consumer.receive(WAIT_MS)).data == b"new"
