"""What brokers ask of each other to move topics."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

from magnetar.admin.values import BrokerLoad
from magnetar.errors import ConnectionFailed, MagnetarError
from metadata.brokers import BrokerRegistration


class Peer(Protocol):
    """A broker, this one or another. Calls to another have a timeout."""

    async def load(self) -> BrokerLoad: ...

    async def expect(self, topic: str) -> None:
        """Prepare to become the topic's owner. An error refuses the topic."""

    async def hand_off(self, topic: str, target_id: str) -> None:
        """Move one of its topics to another broker."""

    async def drain(self, draining: bool) -> int:
        """Start or stop draining; returns the number of topics that it still has."""


Connect = Callable[[BrokerRegistration], Peer]


def unreachable(broker: BrokerRegistration) -> Peer:
    """The `Connect` of a broker without a transport."""
    raise ConnectionFailed(f"this broker cannot call {broker.broker_id}")


async def loads_of(brokers: Sequence[BrokerRegistration], connect: Connect) -> list[BrokerLoad]:
    """The loads of those that answer."""

    async def load_of(broker: BrokerRegistration) -> BrokerLoad | None:
        try:
            return await connect(broker).load()
        except MagnetarError:
            return None

    return [load for load in await asyncio.gather(*map(load_of, brokers)) if load is not None]
