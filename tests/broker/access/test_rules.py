"""Every call of a broker has an authorization rule, and the rules admit the right roles."""

from __future__ import annotations

from dataclasses import replace

import pytest

from broker.access.control import AccessControl
from broker.access.operations import RULES, by_operation
from broker.access.rules import CONSUME, PRODUCE, Resource
from broker.api.requests import SYSTEM, NotPermitted, Principal
from broker.protocols.http.credentials import OPERATIONS as PAGES
from broker.protocols.http.rest.routes import ROUTES
from broker.protocols.rpc.operations import OPERATIONS
from magnetar.admin.methods import METHODS
from magnetar.enums import AccessControlMode
from magnetar.errors import Unauthorized
from magnetar.wire import admin_pb2, broker_pb2, messaging_pb2
from metadata.embedded.store import EmbeddedStore
from metadata.tenants import (
    Grant,
    NamespaceRecord,
    NamespaceRepository,
    TenantRecord,
    TenantRepository,
)
from tenants.grants import GrantCache

ORDERS = "persistent://shop/sales/orders"


def test_every_call_and_route_has_a_rule() -> None:
    services = [
        *broker_pb2.DESCRIPTOR.services_by_name.values(),
        *admin_pb2.DESCRIPTOR.services_by_name.values(),
        *messaging_pb2.DESCRIPTOR.services_by_name.values(),
    ]
    methods = {method.name for service in services for method in service.methods}
    routes = {route.operation for routes in ROUTES.values() for route in routes}
    assert len(methods) > 40
    assert len(routes) > 30

    assert sorted(methods) == sorted([*OPERATIONS, *METHODS])
    assert {method.operation for method in METHODS.values()} <= {*RULES}
    assert {*OPERATIONS.values(), *routes, *PAGES.values()} <= {*RULES}


def test_an_operation_cannot_be_declared_twice() -> None:
    with pytest.raises(ValueError, match=f"'{PRODUCE}' is declared twice"):
        by_operation([RULES[PRODUCE], replace(RULES[CONSUME], operations=[CONSUME, PRODUCE])])


def test_a_route_cannot_name_an_unknown_operation() -> None:
    route = next(route for routes in ROUTES.values() for route in routes)
    with pytest.raises(ValueError, match="unknown operation 'misspelled'"):
        replace(route, operation="misspelled")


@pytest.mark.parametrize(
    "role, operation, resource, allowed",
    [
        ("root", "tenants.create", {"tenant": "new"}, True),
        ("root", PRODUCE, {"topic": ORDERS}, True),
        ("boss", "tenants.create", {"tenant": "new"}, False),
        ("boss", "namespaces.create", {"namespace": "shop/new"}, True),
        ("boss", "namespaces.create", {"namespace": "other/new"}, False),
        ("boss", "policies.set", {}, False),
        ("boss", CONSUME, {"topic": ORDERS}, True),
        ("app", PRODUCE, {"topic": ORDERS}, True),
        ("app", PRODUCE, {"topic": f"{ORDERS}-partition-3"}, True),
        ("app", CONSUME, {"topic": ORDERS}, False),
        ("app", PRODUCE, {"topic": "persistent://shop/other/orders"}, False),
        ("app", PRODUCE, {"topic": "persistent://other/sales/orders"}, False),
        ("app", "namespaces.get", {"namespace": "shop/sales"}, False),
        ("app", "of.a.later.version", {"topic": ORDERS}, False),
        ("reader", CONSUME, {"topic": ORDERS, "subscription": "bill-1"}, True),
        ("reader", CONSUME, {"topic": ORDERS, "subscription": "ship"}, False),
        ("reader", CONSUME, {"topic": ORDERS}, False),
        ("reader", CONSUME, {"topic": f"{ORDERS}2", "subscription": "bill-1"}, False),
        ("reader", "topics.lookup", {"topic": ORDERS}, True),
        ("reader", "topics.watch", {"namespace": "shop/sales"}, False),
        ("stranger", "topics.lookup", {"topic": ORDERS}, False),
        ("stranger", "cluster.get", {}, True),
    ],
)
async def test_a_role_may_do_what_it_was_granted(
    role: str, operation: str, resource: dict[str, str], allowed: bool
) -> None:
    store = EmbeddedStore.open(None)
    session = store.open_session()
    await TenantRepository(session).create(TenantRecord("shop", ("boss",)))
    await NamespaceRepository(session).create(
        NamespaceRecord(
            "shop",
            "sales",
            {},
            (Grant("app", ("produce",)), Grant("reader", ("consume",), ORDERS, "bill-")),
        )
    )
    book = GrantCache(session)
    access = AccessControl(AccessControlMode.ENFORCE, ["root"], None, book)
    what = Resource.named(**resource)
    try:
        if allowed:
            await access.check(Principal("peer", role), operation, what)
        else:
            with pytest.raises(NotPermitted, match=f"role '{role}' .*(grant|--superuser)"):
                await access.check(Principal("peer", role), operation, what)
        await access.check(SYSTEM, operation, what)
        with pytest.raises(Unauthorized, match="who are you"):
            await access.check(Principal("peer", problem="who are you"), operation, what)
    finally:
        book.stop()
        await session.close()
        await store.close()
