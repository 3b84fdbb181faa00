"""Waits for bookies to report ledgers that no topic has."""

import asyncio

from broker.service.administration.backups.unclaimed import MESSAGES
from magnetar import Client
from magnetar.admin.values import UnclaimedLedger

LIMIT_S = 60.0


async def with_messages(client: Client, count: int, holds: str = MESSAGES) -> list[UnclaimedLedger]:
    """Once bookies have found so many ledgers with messages."""
    async with asyncio.timeout(LIMIT_S):
        while True:
            found = await client.admin.ledgers.unclaimed()
            wanted = [one for one in found if one.holds == holds]
            if len(wanted) == count:
                return wanted
            await asyncio.sleep(0.1)
