"""Brokers that know each other, so that topics can move between them."""

from dataclasses import replace

from broker.cluster.balance.peer import Peer
from broker.node import BrokerNode
from broker.settings import BalanceLimits, BrokerLimits
from magnetar.errors import ConnectionFailed
from metadata.brokers import BrokerRegistration
from tests.broker.world import Node, World
from tests.support.waiting import eventually

LIMITS = BalanceLimits(interval_s=3_600, settle_s=600, call_timeout_s=60, stop_s=0)


async def acquainted(*nodes: BrokerNode) -> None:
    """Wait until all know each other, and know that none is draining."""
    await eventually(
        lambda: all(
            node.broker is not None
            and [one.draining for one in node.broker.directory.all()] == [False] * len(nodes)
            for node in nodes
        )
    )


async def pair(made: World, **changes: float) -> tuple[Node, Node]:
    def connect(broker: BrokerRegistration) -> Peer:
        for node in made.nodes:
            if node.broker.settings.broker_id == broker.broker_id and node.broker.serving:
                return node.broker.balancer
        raise ConnectionFailed("it is down")

    limits = BrokerLimits(balance=replace(LIMITS, **changes))  # type: ignore[arg-type]
    return (
        await made.broker("b1", limits=limits, connect=connect),
        await made.broker("b2", limits=limits, connect=connect),
    )
