"""Nodes that are killed, paused and restarted."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from tests.chaos.cluster import Node, Role
from tests.chaos.probes import is_ready, require_running, until_ready
from tests.chaos.site import Site
from tests.chaos.waiting import require


@asynccontextmanager
async def killed(site: Site, *nodes: Node, options: Sequence[str] = ()) -> AsyncIterator[None]:
    """Kill the nodes, and after the block start them in random order with `options`."""
    for node in nodes:
        await require_running(node)
    with site.fault("kill", *nodes) as fault:
        await asyncio.gather(*(node.kill() for node in nodes))
        if all(statuses := {await node.exit_status() for node in nodes}):
            fault.proof = f"exit status {', '.join(map(str, statuses))}"
        yield
        for node in site.shuffled(list(nodes)):
            await node.start(*options)
        await until_ready(*nodes, options=options)


@asynccontextmanager
async def paused(site: Site, node: Node) -> AsyncIterator[None]:
    with site.fault("pause", node) as fault:
        await node.pause()
        if not await is_ready(node):
            fault.proof = "its health check got no response"
        yield
        await node.resume()


async def restart(site: Site, node: Node) -> None:
    await require_running(node)
    with site.fault("restart", node) as fault:
        await node.terminate()
        status = await node.exit_status()
        fault.proof = f"exit status {status}"
        require(
            status == 0 or node.role is Role.ZOOKEEPER,
            f"{node.name} exited on SIGTERM with status {status}:\n{(await node.log())[-1_500:]}",
        )
        await node.start()
        await until_ready(node)
