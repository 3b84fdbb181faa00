"""A job, and a run of an app until its backlog is empty."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from magnetar.testing import wait_until_drained


@dataclass
class Job:
    number: int


def drain(app, url, *subscriptions, **options):
    async def run():
        async with app.running(url, **options) as client:
            for topic, subscription in subscriptions:
                await wait_until_drained(client, topic, subscription)

    asyncio.run(run())
