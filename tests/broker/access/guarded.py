"""A broker with access control, and its clients."""

from dataclasses import replace
from typing import Any

import aiohttp

from broker.access.rules import Resource
from broker.api.requests import Principal
from broker.node import BrokerNode
from broker.settings import AccessSettings, AuthenticationLimits
from magnetar import AuthenticationToken, Client
from magnetar.enums import AccessControlMode
from magnetar.tokens import Key
from tests.support.waiting import eventually

SECRET = "a secret of thirty-two bytes or more"
KEY = Key("HS256", SECRET.encode())
ORDERS = "persistent://shop/sales/orders"
TENANTS = "/admin/v2/tenants"
WAIT_MS = 30_000
QUICK = AuthenticationLimits(cache_s=0.05, timeout_s=60)


def access(mode: AccessControlMode = AccessControlMode.ENFORCE, **more: Any) -> AccessSettings:
    return replace(AccessSettings(mode, "env:CLUSTER_KEY", superusers=("root",)), **more)


def client(node: BrokerNode, role: str = "", **more: Any) -> Client:
    given = AuthenticationToken(KEY.sign({"sub": role})) if role else None
    return Client(f"magnetar://{node.address}", **{"authentication": given, **more})


async def prepare(node: BrokerNode) -> None:
    """Create a tenant and a namespace, and allow the role `app` only to produce there."""
    async with client(node, "root") as root:
        await root.admin.tenants.create("shop", admin_roles=["boss"])
    async with client(node, "boss") as boss:
        await boss.admin.namespaces.create("shop/sales")
        await boss.admin.permissions.grant("app", ["produce"], namespace="shop/sales")


def bearer(role: str) -> str:
    return f"Bearer {KEY.sign({'sub': role})}"


async def get(node: BrokerNode, path: str, authorization: str = "") -> tuple[int, str]:
    headers = {"Authorization": authorization} if authorization else {}
    async with aiohttp.request("GET", f"http://{node.admin_address}{path}", headers=headers) as got:
        assert ("WWW-Authenticate" in got.headers) == (got.status == 401)
        return got.status, await got.text(errors="replace")


async def until_allowed(node, role: str, operation: str, topic: str) -> None:
    """Wait until a broker has seen a new permission."""
    caller, resource = Principal("peer", role), Resource.named(topic=topic)
    await eventually(lambda: node.broker.access.allows(caller, operation, resource))
