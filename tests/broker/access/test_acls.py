"""ACLs are evaluated as in Kafka, stored within limits, and shared with peer clusters."""

import json
import sys
from dataclasses import replace

import pytest

from broker.access.control import AccessControl
from broker.access.rules import CONSUME, LOOKUP, PRODUCE, STATS, Resource
from broker.api.requests import NotPermitted, Principal
from magnetar.admin.acl_values import Acl, AclFilter
from magnetar.enums import AccessControlMode
from magnetar.errors import InvalidArgument
from metadata.embedded.store import EmbeddedStore
from metadata.tenants import (
    Grant,
    NamespaceRecord,
    NamespaceRepository,
    TenantRecord,
    TenantRepository,
)
from tenants.acl_index import AclIndex
from tenants.acls import MAX_ACLS, AclAdministration
from tenants.grants import GrantCache
from tests.tenants.clusters import clusters

__all__ = ["clusters"]

SALES, NAMESPACE = "shop/sales", Resource("shop", "sales")
SECRET = Acl("User:*", "all", "topic", "secret", permission="deny")
STORED = (
    SECRET,
    Acl("User:svc", "read", "topic", "orders"),
    Acl("User:svc", "read", "group", "bill-", "prefixed"),
    Acl("User:svc", "write", "transactional_id", "tx"),
    Acl("User:svc", "alter_configs", "topic", "orders"),
    Acl("User:fleet", "write", "topic", "*"),
    Acl("User:fleet", "write", "topic", "ro-", "prefixed", "deny"),
    Acl("User:near", "write", "topic", "orders", host="::ffff:10.0.0.1"),
    Acl("User:far", "write", "topic", "orders", host="10.0.0.2"),
    Acl("User:maker", "create", "cluster", "kafka-cluster"),
    Acl("User:wide", "read", "group", "theirs", permission="deny"),
)


def topic(local: str, subscription: str = "") -> Resource:
    return Resource.named(topic=f"{SALES}/{local}", subscription=subscription)


@pytest.fixture
async def session():
    store = EmbeddedStore.open(None)
    opened = store.open_session()
    await TenantRepository(opened).create(TenantRecord("shop", ("boss",)))
    grants = (Grant("wide", ("produce", "consume")),)
    await NamespaceRepository(opened).create(NamespaceRecord("shop", "sales", {}, grants))
    yield opened
    await opened.close()
    await store.close()


@pytest.fixture
async def acls(session):
    await (made := AclAdministration(session)).create(SALES, STORED)
    return made


@pytest.fixture
async def control(session, acls):
    yield (made := AccessControl(AccessControlMode.ENFORCE, ["root"], None, GrantCache(session)))
    made.stop()


@pytest.mark.parametrize(
    "role, operation, resource, allowed",
    [
        ("svc", CONSUME, topic("orders-partition-1", "bill-1"), True),
        ("tenant:shop/svc", CONSUME, topic("orders"), True),
        ("tenant:other/svc", CONSUME, topic("orders"), False),
        ("svc", CONSUME, topic("orders", "ship"), False),
        ("svc", CONSUME, topic("orders", "mqtt"), False),
        ("svc", CONSUME, replace(topic("orders", "mqtt"), is_fixed_subscription=True), True),
        ("svc", CONSUME, topic("orders2", "bill-1"), False),
        ("svc", CONSUME, NAMESPACE.with_group("bill-1"), True),
        ("svc", CONSUME, NAMESPACE.with_group(""), False),
        ("svc", "subscriptions.clear_backlog", topic("orders"), False),
        ("svc", "subscriptions.delete", topic("orders", "bill-1"), False),
        ("svc", LOOKUP, topic("orders"), True),
        ("svc", PRODUCE, topic("orders"), False),
        ("svc", PRODUCE, NAMESPACE.with_transactional_id("tx"), True),
        ("svc", PRODUCE, NAMESPACE.with_transactional_id("tx2"), False),
        ("svc", "topics.list", NAMESPACE, False),
        ("svc", "policies.get", topic("orders"), True),
        ("svc", "policies.set", topic("orders"), False),
        ("svc", "acls.set", NAMESPACE, False),
        ("fleet", PRODUCE, topic("any"), True),
        ("fleet", PRODUCE, topic("ro-1"), False),
        ("fleet", LOOKUP, topic("ro-1"), True),
        ("near", PRODUCE, topic("orders"), True),
        ("far", PRODUCE, topic("orders"), False),
        ("maker", "topics.create", topic("new"), True),
        ("maker", "topics.create", topic("secret"), False),
        ("wide", CONSUME, topic("orders", "own"), True),
        ("wide", CONSUME, topic("orders", "theirs"), False),
        ("wide", CONSUME, NAMESPACE.with_group("theirs"), False),
        ("wide", CONSUME, NAMESPACE.with_group("own"), True),
        ("wide", CONSUME, topic("secret", "own"), False),
        ("wide", PRODUCE, NAMESPACE, False),
        ("wide", STATS, NAMESPACE, False),
        ("wide", "topics.list", NAMESPACE, True),
        ("boss", "topics.delete", topic("secret"), False),
        ("boss", "acls.set", NAMESPACE, True),
        ("boss", "policies.set", NAMESPACE, True),
        ("root", CONSUME, topic("secret"), True),
    ],
)
async def test_acls_allow_and_deny(control, role, operation, resource, allowed):
    assert await control.allows(Principal("ipv4:10.0.0.1:5", role), operation, resource) == allowed


async def test_an_acl_matches_a_group_and_a_refusal_names_the_remedy(control):
    await control.check(Principal("peer", "device", groups=("fleet",)), PRODUCE, topic("any"))
    with pytest.raises(NotPermitted, match=r"acls create shop/sales User:svc read group ship$"):
        await control.check(Principal("peer", "svc"), CONSUME, topic("orders", "ship"))
    with pytest.raises(NotPermitted, match=r"'secret'.*acls list shop/sales --permission deny"):
        await control.check(Principal("peer", "boss"), LOOKUP, topic("secret"))


def test_a_check_takes_as_many_calls_with_10_000_acls_as_with_ten():
    def calls(count: int) -> int:
        kinds, events = ("literal", "prefixed"), []
        index = AclIndex(
            Acl("User:a", "read", "topic", f"t{x:05}", kinds[x % 2]) for x in range(count)
        )
        caller = index.of(["a"], "10.0.0.1")
        sys.setprofile(lambda *event: events.append(event))
        try:
            assert not caller.allow("topic", "read", "t99999-other")
        finally:
            sys.setprofile(None)
        return len(events)

    assert calls(10_000) == calls(10)


@pytest.mark.parametrize(
    "wrong",
    [
        {"principal": "app"},
        {"operation": "eat"},
        {"pattern_type": "match"},
        {"name": ""},
        {"name": "x" * 1_025},
        {"name": "shop/sales/secret"},
        {"host": "example.org"},
        {"resource_type": "cluster"},
    ],
)
async def test_an_invalid_acl_stores_nothing(acls, wrong):
    with pytest.raises(InvalidArgument, match="; use "):
        await acls.create(SALES, [replace(SECRET, name="valid"), replace(SECRET, **wrong)])
    assert await acls.list(SALES, AclFilter()) == tuple(sorted(STORED))


async def test_acls_are_limited(acls):
    for count, width in ((MAX_ACLS, 1), (1_200, 250)):
        with pytest.raises(InvalidArgument, match="the limits are"):
            await acls.create(SALES, [replace(SECRET, name=f"{x:{width}}") for x in range(count)])


async def test_peers_share_each_acl_and_an_older_release_deletes_none(clusters, caplog):
    first, second, _ = clusters
    here, there = (AclAdministration(one.session) for one in (first, second))
    await here.create("public/default", [SECRET])
    await there.create("public/default", [STORED[1]])
    await first.exchange(second)
    for one in (here, there):
        assert await one.list("public/default", AclFilter()) == STORED[:2]

    await there.delete("public/default", AclFilter(permission="allow"))
    await first.exchange(second)
    of_acls = [one for one in await first.merge() if one.key.startswith("acl ")]
    await first.merge([one._replace(time_ms=10**12, value=json.dumps(None)) for one in of_acls])

    assert await here.list("public/default", AclFilter()) == (SECRET,)
    assert "ignores the ACLs" in caplog.text
