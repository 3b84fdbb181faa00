"""The calls that brokers make to each other to move topics."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

from broker.access.context import acting_as
from broker.api.requests import SYSTEM
from magnetar.admin.values import BrokerLoad
from magnetar.errors import ConnectionFailed, MagnetarError
from metadata.brokers import BrokerRegistration


class Peer(Protocol):
    """The load balancing interface of a broker. Calls to a remote broker have a timeout."""

    async def load(self) -> BrokerLoad: ...

    async def expect(self, topic: str) -> None:
        """Prepare to become the topic's owner. Raise an error to refuse the topic."""

    async def hand_off(self, topic: str, target_id: str) -> None:
        """Move one of this broker's topics to the broker `target_id`."""

    async def take_over(self, topics: Sequence[str], owner_address: str) -> list[str]:
        """Start to take topics from their unreachable owner, and return the accepted ones."""

    async def drain(self, draining: bool) -> int:
        """Start or stop draining, and return the number of topics that the broker still has."""


Connect = Callable[[BrokerRegistration], Peer]


async def delegate_takeover(
    connect: Connect, broker: BrokerRegistration, topics: Sequence[str], owner_address: str
) -> list[str]:
    """Call `take_over` with the cluster's identity, because clients lack the permission."""
    with acting_as(SYSTEM):
        return await connect(broker).take_over(topics, owner_address)


def unreachable(broker: BrokerRegistration) -> Peer:
    """Always raise ConnectionFailed.

    A broker without a network uses this function in place of connecting to another broker.
    """
    raise ConnectionFailed(f"this broker cannot call {broker.broker_id}")


async def loads_of(brokers: Sequence[BrokerRegistration], connect: Connect) -> list[BrokerLoad]:
    """Return the loads of the brokers, leaving out the brokers that do not respond."""

    async def load_of(broker: BrokerRegistration) -> BrokerLoad | None:
        try:
            return await connect(broker).load()
        except MagnetarError:
            return None

    return [load for load in await asyncio.gather(*map(load_of, brokers)) if load is not None]
