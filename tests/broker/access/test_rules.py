"""Every call of a broker has an authorization rule, and the rules admit the right roles."""

import inspect
from dataclasses import replace
from typing import get_type_hints

import pytest

import broker.protocols.rpc.administration.service  # noqa: F401 (it declares all calls)
from broker.access.control import AccessControl
from broker.access.operations import RULES, by_operation
from broker.access.rules import CONSUME, PRODUCE, Resource
from broker.api.requests import SYSTEM, NotPermitted, Principal
from broker.protocols.http.console import serving as console
from broker.protocols.http.credentials import OPERATIONS as PAGES
from broker.protocols.http.rabbitmq.routes import ROUTES as RABBITMQ
from broker.protocols.http.registry.routes import ROUTES as REGISTRY
from broker.protocols.http.rest.route import RouteTable
from broker.protocols.http.rest.routes import ROUTES
from broker.protocols.rpc.administration.serves import OPERATIONS as ADMIN_CALLS
from broker.protocols.rpc.operations import OPERATIONS
from broker.service.administration.operation import Operation, operation_of
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.methods import METHODS, Effect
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
    routes = {route.operation.name for routes in ROUTES.values() for route in routes}
    assert len(methods) > 40
    assert len(routes) > 30

    assert sorted(methods) == sorted([*OPERATIONS, *METHODS])
    assert sorted(ADMIN_CALLS) == sorted(METHODS)
    assert {*OPERATIONS.values(), *routes, *PAGES.values()} <= {*RULES}


def test_an_operation_cannot_be_declared_twice() -> None:
    with pytest.raises(ValueError, match=f"'{PRODUCE}' is declared twice"):
        by_operation([RULES[PRODUCE], replace(RULES[CONSUME], operations=[CONSUME, PRODUCE])])


@pytest.mark.parametrize(
    "named", ["topics.unload", Operation("misspelled"), GrantCache.permissions]
)
def test_a_route_must_name_a_declared_method(named) -> None:
    async def handler(call) -> None: ...

    with pytest.raises(TypeError, match="is no operation"):
        RouteTable().add("POST", "/admin/v2/new", named)(handler)


def test_every_page_and_route_of_the_other_ports_names_a_declared_method() -> None:
    for one in (*console.PAGES.values(), *console.ACTIONS.values(), *RABBITMQ, *REGISTRY):
        assert operation_of(one.operation).name in RULES


def test_every_method_that_ports_can_call_is_declared() -> None:
    undeclared = {
        f"{group}.{name}"
        for group, kind in get_type_hints(AdministrationApi).items()
        for name, method in inspect.getmembers(kind, inspect.iscoroutinefunction)
        if name[0] != "_" and not hasattr(method, "operation")
    }

    assert undeclared == set()


def test_a_call_that_changes_nothing_is_not_audited() -> None:
    reads = {name for name, method in METHODS.items() if method.effect is Effect.READ}

    assert not any(ADMIN_CALLS[name].is_audited for name in reads)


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
