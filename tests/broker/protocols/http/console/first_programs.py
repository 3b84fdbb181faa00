"""Takes a program from the page `connect`, and runs it as its reader would."""

import asyncio
import os
import re
import ssl
import sys
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from html import unescape
from pathlib import Path
from typing import NamedTuple

import aiohttp

from broker.protocols.http.console.pages.connect_pages import FAMILIES
from magnetar import AuthenticationToken, Client
from magnetar.enums import TlsMode
from tests.broker.protocols.http.rest.world import enforced, token_of
from tests.certificates import Authority
from tests.support.cluster import InProcessCluster

PORTS = {f"{one.protocol}_port": 0 for one in FAMILIES.values() if one.usual_port}
PASSWORD = "open sesame"
LIMIT_S = 60


class SetUp(NamedTuple):
    namespace: str
    login: str = ""
    tls: TlsMode | None = None

    def __str__(self) -> str:
        return "-".join(filter(None, self))


SET_UPS = (
    SetUp("public/default"),
    SetUp("public/default", tls=TlsMode.PERMISSIVE),
    SetUp("shop/sales"),
    SetUp("shop/sales", "token"),
    SetUp("shop/sales", "password", TlsMode.REQUIRED),
)


def program_in(html: str) -> str:
    (found,) = re.findall(r'<pre [^>]*id="program"[^>]*>(.*?)</pre>', html, re.S)
    return unescape(found)


@dataclass
class Reader:
    """Reads the page as `root`, and runs programs with a role that has only the page's grant."""

    set_up: SetUp
    folder: Path
    console: str
    trust: str
    client: Client

    async def run(self, family: str, **more_variables: str) -> None:
        """Check that the program prints its message, and sends it in the chosen namespace."""
        query = {"client": family, "namespace": self.set_up.namespace, "login": self.set_up.login}
        async with (
            aiohttp.ClientSession(raise_for_status=True) as http,
            http.get(
                f"{self.console}/connect",
                params=query,
                headers={"Authorization": f"Bearer {token_of('root')}"},
                ssl=ssl.create_default_context(cafile=self.trust),
            ) as reply,
        ):
            html = await reply.text()
        assert token_of("root") not in html
        known = {
            "MAGNETAR_TOKEN": token_of("app"),
            "MAGNETAR_USERNAME": "shop/app",
            "MAGNETAR_PASSWORD": PASSWORD,
            "MAGNETAR_TLS_TRUST_CERTS": self.trust,
        }
        variables = {name: known[name] for name in re.findall(r"<code>(MAGNETAR_\w+)</code>", html)}
        variables |= {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        command = (sys.executable, "-c") if FAMILIES[family].package else ("sh", "-ec")
        process = await asyncio.create_subprocess_exec(
            *command,
            program_in(html),
            env={"HOME": str(self.folder), **variables, **more_variables},
            cwd=self.folder,
            stdout=PIPE,
            stderr=PIPE,
        )
        try:
            printed, errors = await asyncio.wait_for(process.communicate(), LIMIT_S)
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()

        assert process.returncode == 0, (family, printed, errors.decode())
        assert "hello" in printed.decode().splitlines(), (family, printed, errors.decode())
        topic = "mqtt" if family == "mqtt" else f"hello-{family}"
        stats = await self.client.admin.topics.stats(f"{self.set_up.namespace}/{topic}")
        assert stats.incoming.messages == 1, family
        assert not any(one.backlog_messages for one in stats.subscriptions), family


@asynccontextmanager
async def reader_of(set_up: SetUp, folder: Path) -> AsyncIterator[Reader]:
    """Run two brokers with all ports."""
    authority = Authority(folder)
    tls = set_up.tls and authority.issue("broker", mode=set_up.tls)
    settings = {"access": enforced(folder) if set_up.login else None, "tls": tls, **PORTS}
    async with (
        InProcessCluster() as made,
        made.broker("b1", **settings) as node,
        made.broker("b2", **settings),
        Client(
            f"magnetar+tls://{node.tls_address}" if tls else f"magnetar://{node.address}",
            authentication=AuthenticationToken(token_of("root")),
            tls_trust_certs_file_path=authority.path if tls else None,
        ) as client,
    ):
        await client.admin.tenants.create("shop")
        await client.admin.namespaces.create("shop/sales")
        await client.admin.users.create("app", PASSWORD, tenant="shop")
        await client.admin.permissions.grant("app", ["produce", "consume"], namespace="shop/sales")
        console = f"http{'s' * bool(tls)}://{node.admin_address}/console"
        yield Reader(set_up, folder, console, authority.path, client)
