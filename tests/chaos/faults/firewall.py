"""Partitions and packet loss, as nftables rules in a node's network namespace.

Packets are dropped at the receiver, because the sender's TCP stack would notice a local drop.
"""

import itertools
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

from tests.chaos.cluster import Node
from tests.chaos.site import Site

_numbers = itertools.count()
PacketCount = Callable[[], Awaitable[int]]


def hosts(nodes: Sequence[Node]) -> str:
    return "{ " + ", ".join(node.host for node in nodes) + " }"


@asynccontextmanager
async def rules(node: Node, chains: dict[str, str]) -> AsyncIterator[PacketCount]:
    """Install a table of chains, keyed by type, and yield a function that counts its packets."""
    table = f"table ip chaos{next(_numbers)}"
    body = "".join(
        f"chain c{number} {{ type {kind};\n{text}\n}}\n"
        for number, (kind, text) in enumerate(chains.items())
    )

    async def packets() -> int:
        return sum(map(int, re.findall(r"packets (\d+)", await node.nft(f"list {table}\n"))))

    await node.nft(f"{table} {{\n{body}}}\n")
    yield packets
    await node.nft(f"delete {table}\n")


@asynccontextmanager
async def cut(
    site: Site, node: Node, others: Sequence[Node], *, one_way: bool = False, percent: int = 100
) -> AsyncIterator[None]:
    """Drop packets between `node` and `others`, or with `one_way` only those to `node`."""
    receivers = {node: others} | ({} if one_way else {other: [node] for other in others})
    share = f"numgen random mod 100 < {percent}" if percent < 100 else ""
    with site.fault("packet loss" if share else "partition", node) as fault:
        async with AsyncExitStack() as stack:
            counters = [
                await stack.enter_async_context(
                    rules(
                        receiver,
                        {
                            "filter hook input priority 0": (
                                f"ip saddr {hosts(senders)} {share} counter drop"
                            )
                        },
                    )
                )
                for receiver, senders in receivers.items()
            ]
            yield
            if dropped := sum([await packets() for packets in counters]):
                names = ", ".join(other.name for other in others)
                way = "from" if one_way else "to and from"
                fault.proof = f"{dropped} packets {way} {names} dropped"
