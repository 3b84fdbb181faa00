"""Chooses the owner of all topics in a cluster of two brokers."""

import asyncio
from contextlib import suppress

from magnetar.admin.admin import Admin
from magnetar.errors import ResourceInUse
from tests.broker.protocols.rocketmq.raw import WAIT_S
from tests.support.waiting import eventually


async def serve_at(admin: Admin, owner: str, other: str) -> None:
    """Resume `owner` and drain `other`, which 0.3 refuses until it has noticed the first step."""

    async def is_drained() -> bool:
        with suppress(ResourceInUse):
            await admin.brokers.drain(other)
            return True
        return False

    await admin.brokers.resume(owner)
    await asyncio.wait_for(eventually(is_drained), WAIT_S)
