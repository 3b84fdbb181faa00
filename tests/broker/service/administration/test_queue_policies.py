"""The policies and defaults of queues, on two brokers with access control."""

import pytest

from broker.features.queues.routing.names import topology_topic
from magnetar import ConsumerType, errors
from magnetar.admin.acl_values import Acl
from magnetar.admin.exchange_values import QueueDefaults, QueuePolicy
from tests.broker.access.conftest import made
from tests.broker.access.guarded import client
from tests.broker.service.administration.secured_exchange import IN, boss, nodes
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

__all__ = ["boss", "made", "nodes"]
TO_DEAD = {"dead-letter-exchange": "", "dead-letter-routing-key": "dead"}


async def fill(boss, queue, count=3):
    await boss.admin.queues.create(queue, **IN)
    for number in range(count):
        await boss.publish("", queue, b"%d" % number, **IN)


async def holds(boss, queue, count):
    async def has_count():
        return (await boss.admin.queues.get(queue, **IN)).messages == count

    await eventually(has_count)


async def test_policies_apply_to_queues_that_are_not_loaded(boss):
    queues = boss.admin.queues
    await queues.create("dead", **IN)
    rules = {"length": {"max-length": 1}, "size": {"max-length-bytes": 2}}
    for name, definition in (rules | {"ttl": {"message-ttl": 1}, "idle": {"expires": 1}}).items():
        await fill(boss, name)
        await boss.admin.topics.unload(f"shop/sales/{name}")
        await queues.set_policy(QueuePolicy(name, f"^{name}$", definition | TO_DEAD), **IN)

    async def has_expired():
        return "idle" not in [one.name for one in await queues.list(**IN)]

    await holds(boss, "dead", 2 + 1)
    assert (await queues.get("ttl", **IN)).messages == 3  # they arrived without a time to live
    await eventually(has_expired)
    found = (await queues.get("length", **IN)).queue
    assert (found.policy, found.policy_definition) == ("length", {"max-length": 1} | TO_DEAD)
    await queues.delete_policy("length", **IN)
    await fill(boss, "length")
    assert (await queues.get("length", **IN)).messages == 4


async def test_a_policy_outlasts_its_coordinator_and_the_owner_of_its_queue(boss):
    await fill(boss, "q", 0)
    await boss.admin.queues.set_policy(QueuePolicy("p", "^q", {"max-length": 3}), **IN)
    await fill(boss, "q", 5)
    await boss.admin.topics.unload(topology_topic("shop/sales").full)
    await boss.admin.topics.unload("shop/sales/q")
    await fill(boss, "q", 1)

    consumer = await boss.subscribe("shop/sales/q", "queue", consumer_type=ConsumerType.Shared)
    assert [(await consumer.receive()).data for _ in range(3)] == [b"3", b"4", b"0"]


async def test_a_policy_gives_an_exchange_its_alternate(boss):
    await boss.admin.exchanges.bind("amq.fanout", "a/b", **IN)
    policy = QueuePolicy("p", "^x$", {"alternate-exchange": "amq.fanout"}, "exchanges")
    assert await boss.admin.exchanges.route("x", "other", **IN) == ()

    await boss.admin.queues.set_policy(policy, **IN)

    assert await boss.admin.exchanges.route("x", "other", **IN) == ("a/b",)
    assert (await boss.admin.exchanges.get("x", **IN)).policy == "p"
    await boss.admin.exchanges.create("x", "topic", **IN)


async def test_a_declaration_without_a_type_gets_the_default_type(boss):
    queues, defaults = boss.admin.queues, QueueDefaults("quorum", 0, 5)
    await queues.create("classic", arguments={"x-queue-type": "classic"}, **IN)
    await queues.set_defaults(defaults, **IN)
    assert await queues.defaults(**IN) == defaults

    for name in ("new", "new", "a/b"):
        await queues.create(name, **IN)
    await queues.create("short", auto_delete=True, **IN)

    types = {one.name: one.arguments.get("x-queue-type") for one in await queues.list(**IN)}
    assert types == {"new": "quorum", "classic": "classic", "a/b": None, "short": None}
    with pytest.raises(errors.ResourceExists, match="x-queue-type"):
        await queues.create("classic", **IN)


async def test_a_refused_call_changes_nothing(nodes, boss):
    queues, valid = boss.admin.queues, QueuePolicy("p", "", {"max-length": 1})
    await queues.set_policy(valid, dry_run=True, **IN)
    with pytest.raises(errors.InvalidArgument, match="'max-len' is not a key"):
        await queues.set_policy(QueuePolicy("p", "", {"max-len": 1}), **IN)
    with pytest.raises(errors.InvalidArgument, match="queue type"):
        await queues.set_defaults(QueueDefaults("stream"), **IN)
    with pytest.raises(errors.ResourceNotFound):
        await queues.delete_policy("p", **IN)
    async with client(nodes[0], "app") as app:
        with pytest.raises(errors.Unauthorized):
            await app.admin.queues.set_policy(valid, **IN)
    await boss.admin.exchanges.create("hash", "x-consistent-hash", **IN)
    for dry_run in (True, False):
        with pytest.raises(errors.InvalidArgument, match="weight"):
            await boss.admin.exchanges.bind("hash", "a/b", "key", dry_run=dry_run, **IN)
    assert (await queues.policies(**IN), await queues.defaults(**IN)) == ((), QueueDefaults())
    async with client(nodes[0], "root") as root:
        denial = Acl("User:boss", "write", "topic", "secret", permission="deny")
        await root.admin.acls.create("shop/sales", [denial])
    with pytest.raises(errors.Unauthorized):
        await queues.set_policy(QueuePolicy("p", "", TO_DEAD), **IN)
