"""A client for a broker's REST API on loopback."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
from yarl import URL

from broker.node import BrokerNode
from broker.settings import AccessSettings
from magnetar.enums import AccessControlMode
from magnetar.tokens import Key
from tests.support.cluster import InProcessCluster

SECRET = b"a secret of thirty-two bytes or more"


def enforced(folder: Path) -> AccessSettings:
    """Return access settings with the superuser `root`, and save their key in `folder`."""
    (folder / "key").write_bytes(SECRET)
    return AccessSettings(AccessControlMode.ENFORCE, str(folder / "key"), superusers=("root",))


def token_of(role: str) -> str:
    return Key("HS256", SECRET).sign({"sub": role})


class Rest:
    """Calls the REST API of one broker."""

    def __init__(self, node: BrokerNode, http: aiohttp.ClientSession) -> None:
        self.node = node
        self.http = http
        self.base = f"http://{node.admin_address}"

    async def __call__(self, method: str, path: str, body=None, **more):
        """Send `body` as JSON to the unescaped `path`, and return the status and decoded body."""
        if body is not None:
            more["json"] = body
        prefix = "" if path.startswith("/") else "/admin/v2/"
        url = URL(f"{self.base}{prefix}{path}", encoded=True)
        async with self.http.request(method, url, **more) as reply:
            if reply.content_type == "application/json":
                return reply.status, await reply.json()
            return reply.status, await reply.text()


@asynccontextmanager
async def rest(access: AccessSettings | None = None, **settings) -> AsyncIterator[Rest]:
    async with (
        InProcessCluster() as made,
        made.broker("b1", access=access, **settings) as node,
        aiohttp.ClientSession() as http,
    ):
        yield Rest(node, http)
