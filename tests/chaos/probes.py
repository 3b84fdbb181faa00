"""Health probes of a node. A node that does not respond gives an empty result."""

import asyncio
import re
from collections.abc import Sequence
from contextlib import closing
from typing import Final

from tests.chaos.cluster import Node, Role
from tests.chaos.waiting import Failure, require_eventually

TIMEOUT_S: Final = 2.0
_NO_METADATA: Final = re.compile("magnetar: (ConnectionFailed|ConnectionLoss|SessionExpired)")


async def _request(host: str, port: int, request: str) -> str:
    try:
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, port)
            with closing(writer):
                writer.write(request.encode())
                return (await reader.read()).decode()
    except OSError:
        return ""


async def page(node: Node, path: str, token: str = "") -> str:
    """Return the HTTP response, with its status line and headers."""
    login = f"Authorization: Bearer {token}\r\n" if token else ""
    request = f"GET {path} HTTP/1.0\r\nHost: {node.host}:{node.http_port}\r\n{login}\r\n"
    return await _request(node.host, node.http_port, request)


async def zookeeper_mode(node: Node) -> str:
    """Return `leader`, `follower` or `standalone`, or an empty string without a quorum."""
    found = re.search(r"Mode: (\w+)", await _request(node.host, node.port, "srvr"))
    return found[1] if found else ""


async def is_ready(node: Node) -> bool:
    if node.role is Role.ZOOKEEPER:
        return bool(await zookeeper_mode(node))
    return (await page(node, "/readyz")).split()[1:2] == ["200"]


async def require_running(node: Node) -> None:
    if (status := await node.exit_status()) is not None:
        raise Failure(f"{node.name} exited with status {status}:\n{(await node.log())[-1_500:]}")


async def until_ready(*nodes: Node, options: Sequence[str] = ()) -> None:
    """Wait until the nodes are ready, and raise Failure if one exits.

    A server of release 0.2 or before exits if ZooKeeper does not respond while it starts. Such a
    node is started again with `options`, as systemd or Docker would do.
    """
    for node in nodes:

        async def ready(node: Node = node) -> bool:
            if await node.exit_status() is not None:
                log = await node.log()
                if " ready on " not in log and _NO_METADATA.search(log):
                    await node.start(*options)
                await require_running(node)
            return await is_ready(node)

        await require_eventually(f"{node.name} is ready", ready, 0.1)
