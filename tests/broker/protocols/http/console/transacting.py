"""Clients and commands for tests of the console's transactions."""

import asyncio
from pathlib import Path

from typer.testing import CliRunner, Result

from magnetar import AuthenticationToken, Client
from magnetar.cli.app import app
from tests.broker.protocols.http.console.world import World, namespace_of, tenant_of
from tests.broker.protocols.http.rest.world import token_of

DIALOG = "//dialog[@open]"


def client_of(world: World, role: str) -> Client:
    token = AuthenticationToken(token_of(role))
    return Client(f"magnetar://{world.nodes[1].address}", authentication=token)


def kafka_login(world: World, topic: str) -> dict[str, object]:
    return {
        "bootstrap.servers": str(world.nodes[0].kafka_address),
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": f"{namespace_of(topic)}/{tenant_of(topic)}",
        "sasl.password": f"token:{token_of(tenant_of(topic))}",
    }


async def command(world: World, role: str, folder: Path, *words: str) -> Result:
    (folder / "token").write_text(token_of(role))
    url = f"magnetar://{world.nodes[0].address}"
    arguments = ["--token-file", str(folder / "token"), *words, "--url", url]
    return await asyncio.to_thread(CliRunner().invoke, app, arguments)


def loaded(world: World) -> set[str]:
    return {one.name for node in world.nodes for one in node.broker.registry.all()}
